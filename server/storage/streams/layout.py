"""Finds the files in a JetStream directory (nats-server's `store_dir`), and records its location and version.

jetstream/ACCOUNT/streams/STREAM/   a stream, with its consumers in obs/
jetstream/ACCOUNT/_js_/GROUP/       the Raft log of a clustered JetStream, in the format of a stream
key/                                this server's key for the streams, if it has encrypted them
stan-streams.conf                   the NATS settings with which the streams were last used
stan-accounts.json                  the NATS accounts that were configured when the streams were last used
nats-server.version                 the version of nats-server that this server last started on the streams
conversion/                         the old and the new copy of a stream whose encryption is being changed
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from server.config.units import quote
from server.errors import DataError
from stan_common.file_checks import exists, glob
from store.encryption.key_file import KEY_FILE
from store.files.directory import own_directory

SUBDIRECTORY: Final = "jetstream"
"""The name of the JetStream directory within a data directory, and of nats-server's own directory within that."""

LOCATION_FILE: Final = "jetstream.path"
"""The file in a data directory that names the JetStream directory, if that is somewhere else."""

CONFIG_FILE: Final = "stan-streams.conf"
ACCOUNTS_FILE: Final = "stan-accounts.json"
VERSION_FILE: Final = "nats-server.version"
KEY_DIRECTORY: Final = "key"
CONVERSION_DIRECTORY: Final = "conversion"
CONSUMERS_DIRECTORY: Final = "obs"
RAFT_DIRECTORY: Final = "_js_"
META_FILE: Final = "meta.inf"


NEWEST_TESTED: Final = (2, 15)
"""The newest nats-server version whose streams this server can re-encrypt. Decision record 8 says how to raise it."""


def streams(directory: Path) -> list[Path]:
    """Return the directory of each stream. Names that start with a dot are skipped: nats-server is deleting those."""
    return sorted(file.parent for file in glob(directory, f"{SUBDIRECTORY}/*/streams/[!.]*/{META_FILE}"))


def file_stores(directory: Path) -> list[Path]:
    """Return the directories that contain messages: those of the streams, and of JetStream's Raft logs."""
    logs = glob(directory, f"{SUBDIRECTORY}/*/{RAFT_DIRECTORY}/*/{META_FILE}")
    return streams(directory) + sorted(file.parent for file in logs)


def consumers_of(stream: Path) -> list[Path]:
    return [file.parent for file in glob(stream, f"{CONSUMERS_DIRECTORY}/*/{META_FILE}")]


def account_of(stream: Path) -> str:
    return stream.parent.parent.name


def is_clustered(directory: Path) -> bool:
    """Return whether the streams belong to a JetStream cluster, whose other nodes may have further ones."""
    return any(glob(directory, f"{SUBDIRECTORY}/*/{RAFT_DIRECTORY}/_meta_"))


def has_key(directory: Path) -> bool:
    return exists(directory / KEY_DIRECTORY / KEY_FILE)


def record_location(data_directory: Path, directory: Path) -> None:
    """Note in a node's data directory where its streams are, so that `stan-admin` can tell the operator about them."""
    file = data_directory / LOCATION_FILE
    with suppress(OSError):  # a server must be able to start on a full disk
        if directory == data_directory / SUBDIRECTORY:
            file.unlink(missing_ok=True)
        elif location_of(data_directory) != directory.absolute():
            file.write_bytes(os.fsencode(directory.absolute()))


def location_of(data_directory: Path) -> Path:
    """Return the directory in which the node's embedded JetStream last kept its streams. It may not exist."""
    data_directory = own_directory(data_directory)
    file = data_directory / LOCATION_FILE
    return Path(os.fsdecode(file.read_bytes())) if exists(file) else data_directory / SUBDIRECTORY


def is_located(data_directory: Path) -> bool:
    """Return whether a node has, or names, a JetStream directory. It need not be accessible to this process."""
    return any(os.path.lexists(own_directory(data_directory) / name) for name in (LOCATION_FILE, SUBDIRECTORY))


def record_version(directory: Path, version: str) -> None:
    """Record the version of the nats-server that uses the streams, so that `stan-admin` can tell their file format."""
    with suppress(OSError):  # a server must be able to start on a full disk
        if version and _recorded_version(directory) != version:
            (directory / VERSION_FILE).write_text(version, "utf-8")


def check_version(directory: Path, starting: str = "") -> None:
    """Raise DataError if there are streams, and nats-server is too new for this server to re-encrypt them (O757).

    Their file format is private and may change. Both the last version used and the one that is `starting` are checked.
    """
    known = ".".join(map(str, NEWEST_TESTED))
    for version, advice in (
        (_recorded_version(directory), "move the streams with nats stream backup and restore"),
        (starting, f"start once with NATS_SERVER_BINARY set to a nats-server {known}"),
    ):
        if tuple(map(int, re.findall(r"\d+", version)[:2])) > NEWEST_TESTED and file_stores(directory):
            raise DataError(
                f"cannot change the encryption of the streams in {quote(str(directory))} for nats-server {version}:"
                f" the newest known file format is that of {known}. Keep the current encryption settings, upgrade this"
                f" server, or {advice}"
            )


def _recorded_version(directory: Path) -> str:
    file = directory / VERSION_FILE
    return file.read_text("utf-8", "replace") if exists(file) else ""
