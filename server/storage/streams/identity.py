"""Keeps nats-server from starting on a JetStream directory under an identity that would make it delete the streams.

The *identity* is the NATS server name and cluster name. JetStream's cluster metadata assigns streams and consumers to a
hash of the server name, and a server deletes those that are not assigned to it. The identity of the last start is
recorded in a NATS configuration file, which has only the settings that the streams themselves need.
"""

import json
import struct
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Final

from server.config.embedded.nats_jetstream import Identity
from server.config.syntax.render import EnvironmentName, Renderable, render
from server.config.units import quote
from server.errors import DataError
from stan_common.file_checks import exists, glob
from store.files.durable import create_durably

from .layout import CONFIG_FILE, RAFT_DIRECTORY, SUBDIRECTORY, streams

_PEER_DIGITS: Final = digits + ascii_uppercase + ascii_lowercase
_PEER_ID_BYTES: Final = 8
_PEERS_HEADER: Final = struct.Struct("<II")
"""The start of `peers.idx`: the expected size of the Raft group, and the number of peer IDs that follow."""

_RECORD: Final = "# Identity: "
_COMMENT: Final = """\
# The settings that a NATS server needs for the streams in this directory. Each start of the streaming server rewrites
# this file. In a cluster, A NATS SERVER WITH ANOTHER server_name DELETES THE STREAMS.
# This file has no addresses, routes, passwords, accounts, TLS settings or limits, so with it alone NATS admits anyone.
# For a complete configuration, run nats-streaming-server with this node's options and --print_nats_config.
"""
_KEY_COMMENT: Final = "# JS_KEY is the key in your NATS settings, or else the output of `stan-admin jetstream key`.\n"

MOVE_MANUAL: Final = "`stan-admin manual jetstream/storage move-streams-to-another-server-or-cluster`"


def check_identity(directory: Path, identity: Identity) -> None:
    """Raise DataError if nats-server would delete or abandon streams in `directory` when it runs as `identity`."""
    if (count := len(streams(directory))) and (conflict := _conflict(directory, identity)):
        raise DataError(
            f"JetStream directory {quote(str(directory))} has streams ({count}) {conflict}. To keep the streams and"
            f" consumers under the new settings, see {MOVE_MANUAL}. To start without them, move the directory away"
        )


def _conflict(directory: Path, identity: Identity) -> str:
    groups = f"{SUBDIRECTORY}/*/{RAFT_DIRECTORY}"
    if not identity.cluster_name:
        # Only a replicated stream has a Raft group. NATS 2.10 keeps the "R1" in its name when it adds replicas.
        is_replicated = any(glob(directory, f"{groups}/S-R?F-*"))
        return "with replicas, which a standalone NATS server cannot open: add the routes" if is_replicated else ""
    if not (peer_files := list(glob(directory, f"{groups}/_meta_/peers.idx"))):
        return "of a standalone NATS server, which a clustered one would delete: start without -cluster and -routes"
    if (recorded := recorded_identity(directory)) is not None:
        return _difference(recorded, identity)
    if all(_lacks_peer(file.read_bytes(), identity.server_name) for file in peer_files):  # no identity is recorded
        return (
            f"of a NATS cluster that has no server {quote(identity.server_name)}, so NATS would delete them:"
            " start with the previous node ID or server_name"
        )
    return ""


def _difference(recorded: Identity, identity: Identity) -> str:
    if not recorded.cluster_name:
        return (
            "that a standalone NATS server has used since they were in a cluster. A clustered one would delete the"
            f" streams and consumers created since then: if there are none, delete {CONFIG_FILE} in that directory"
        )
    if recorded.server_name != identity.server_name:
        return (
            f"of the NATS server {quote(recorded.server_name)}, which a server named {quote(identity.server_name)}"
            " would delete: start with the previous node ID or server_name"
        )
    if recorded.cluster_name != identity.cluster_name:
        return (
            f"of the NATS cluster {quote(recorded.cluster_name)}, for which NATS could not place new replicas in the"
            f" cluster {quote(identity.cluster_name)}: start with the previous cluster name"
        )
    return ""


def _lacks_peer(content: bytes, server_name: str) -> bool:
    """Return whether a Raft group's `peers.idx` lists peers, but not this server."""
    if len(content) < _PEERS_HEADER.size:
        return False
    _, count = _PEERS_HEADER.unpack_from(content)
    listed = content[_PEERS_HEADER.size :][: count * _PEER_ID_BYTES]
    digest = sha256(server_name.encode(errors="surrogateescape")).digest()[:_PEER_ID_BYTES]
    return bool(listed) and "".join(_PEER_DIGITS[byte % len(_PEER_DIGITS)] for byte in digest).encode() not in listed


def recorded_identity(directory: Path) -> Identity | None:
    with suppress(FileNotFoundError, ValueError, TypeError):
        return Identity(*json.loads((directory / CONFIG_FILE).read_text("utf-8").rpartition(_RECORD)[2]))
    return None


def record_identity(directory: Path, identity: Identity, domain: str, *, is_encrypted: bool) -> None:
    """Write a NATS configuration file to `directory` with `identity` and the streams' settings, but not their key."""
    section: dict[str, Renderable] = {"store_dir": str(directory.absolute())}
    if domain:
        section["domain"] = domain
    if is_encrypted:
        section["key"] = EnvironmentName("JS_KEY")
    settings: dict[str, Renderable] = {"jetstream": section}
    if identity.cluster_name:
        settings |= {"server_name": identity.server_name, "cluster": {"name": identity.cluster_name}}
    record = _RECORD + json.dumps([identity.server_name, identity.cluster_name])
    text = f"{_COMMENT}{_KEY_COMMENT if is_encrypted else ''}{render(settings).rstrip()}\n{record}\n"
    file, content = directory / CONFIG_FILE, text.encode(errors="surrogateescape")
    with suppress(OSError):  # a server must be able to start on a full disk
        if not (exists(file) and file.read_bytes() == content):
            create_durably(directory.parent)
            create_durably(directory)
            file.with_suffix(".new").write_bytes(content)
            file.with_suffix(".new").replace(file)
