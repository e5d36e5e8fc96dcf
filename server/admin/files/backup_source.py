"""Completes `--dir` and `--server` of `stan-admin backup`, each of which can select the other (O1193).

Any user can listen on a name like a server's, and a backup writes to the lock files of the directory that it reads.
The directory that a process names therefore counts only if that process is root's, this user's, or its owner's.
The owner can change the directory after that check, so root writes there only with the owner's rights.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from server.admin.access import local
from server.admin.access.monitoring_client import LocalMonitor, Peer
from server.admin.access.monitors import SERVER_VARIABLE, require_local
from server.admin.terminal.arguments import USAGE_STATUS
from server.admin.terminal.output import fail
from server.config.units import quote
from server.errors import ServerError
from server.monitoring.routes import DIRECTORY
from server.protocol import local_socket
from server.storage.directory.location import find_data_paths
from store.files import directory as data_directory
from store.files.ownership import Owner
from store.lmdb.environment import DATA_FILE, LOCK_FILE


class SourceDirectory(NamedTuple):
    """A data directory, and its owner if another user's process has named it."""

    path: Path
    user: Owner | None = None


def find_source(directory: Path | None, server: str | None, *, has_urls: bool) -> tuple[SourceDirectory, str | None]:
    """Return the data directory, and the server through which the leader is asked, if any.

    The variable counts only without `--dir`. Otherwise, it would fail the backups of a cluster without a quorum.
    Raises ServerError, StoreError, OSError.
    """
    if directory is not None:
        return SourceDirectory(directory), server and _server_of(directory, server)

    if server is not None:
        require_local(server)
        return _find_directory(server), server

    variable = os.environ.get(SERVER_VARIABLE, "")
    if not variable.startswith(local_socket.URL):
        fail("pass --server local:// to back up the running server, or its data directory in --dir", USAGE_STATUS)
    return _find_directory(variable), None if has_urls else variable


def _find_directory(server: str) -> SourceDirectory:
    """Return the directory of the running server. Of several nodes of one cluster, every run takes the same."""
    local.find_sockets(server)  # fails unless there is exactly one cluster
    directories = []
    errors = []
    for url, name in local.all_monitoring_sockets(server):
        try:
            directories.append(_ask_directory(url, name))
        except ServerError as error:
            errors.append(str(error))
    if not directories:
        raise ServerError("; ".join(errors) or f"the server at {server} has just stopped")
    return min(directories, key=lambda directory: directory.path)


def _server_of(directory: Path, server: str) -> str:
    """Return `server`, unless it matches several clusters or copies. Then return the one that runs on `directory`."""
    with suppress(ServerError):
        local.find_sockets(server)
        return server
    for url, name in local.all_monitoring_sockets(server):
        with suppress(ServerError, OSError):
            if directory.samefile(_ask_directory(url, name).path):
                return url
    return server


def _ask_directory(url: str, name: str | None) -> SourceDirectory:
    """Return the directory of the server with the monitoring socket `name`, after checking its answer."""
    monitor = LocalMonitor(url, name)
    answer = None if name is None else monitor.get_optional_json(DIRECTORY)
    if answer is None:
        raise ServerError(f"the server at {url} runs release 0.14.0 or earlier: pass its data directory in --dir")
    if not answer.get("directory"):
        raise ServerError(f"the server at {url} has no file store to back up: for SQL, use the database's tools")

    directory = Path(os.path.realpath(str(answer["directory"])))
    paths = find_data_paths(directory)
    peer = monitor.peer
    assert peer is not None
    files = (paths.store / DATA_FILE, paths.store / LOCK_FILE, paths.path / data_directory.LOCK_FILE)
    is_trusted = sys.platform != "win32" and peer.uid in (0, os.geteuid())
    users = [_as_owner(peer, file) for file in files]
    if not is_trusted and None in users:
        raise ServerError(
            f"the process at {url} names {quote(str(directory))}, but its user (ID {peer.uid}) does not own the store"
            " there: if that is the right directory, pass it in --dir"
        )
    if not data_directory.is_in_use(paths.path):  # it was replaced, or the path means another place in this container
        raise ServerError(f"the server at {url} is not using the directory that is now at {quote(str(directory))}")
    return SourceDirectory(directory, None if is_trusted else users[0])


def _as_owner(peer: Peer, file: Path) -> Owner | None:
    """Return the IDs with which the peer's user owns `file`, or None if it does not, or if they are root's."""
    with suppress(OSError):
        status = file.stat()
        if status.st_uid == peer.uid:
            return Owner(peer.uid, peer.gid)

        # With an ID-mapped mount, which systemd can give a dynamic user, only the service sees itself as the owner.
        seen = Path(f"/proc/{peer.pid}/root{file}").stat()
        if os.path.samestat(status, seen) and seen.st_uid == peer.uid and status.st_uid != 0:
            return Owner(status.st_uid, status.st_gid)
    return None
