"""Finds the streams and consumers in a JetStream directory, which nats-server calls `store_dir`.

jetstream/ACCOUNT/streams/STREAM/   a stream, with its consumers in obs/
jetstream/ACCOUNT/_js_/GROUP/       the Raft log of a clustered JetStream, in the format of a stream
key/                                this server's key for the streams, if it has encrypted them
stan-streams.conf                   the NATS settings with which the streams were last used
nats-server.version                 the version of nats-server that this server last started on the streams
conversion/                         the old and the new copy of a stream whose encryption is being changed
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from store.encryption.key_file import KEY_FILE

SUBDIRECTORY: Final = "jetstream"
"""The name of the JetStream directory within a data directory, and of nats-server's own directory within that."""

LOCATION_FILE: Final = "jetstream.path"
"""The file in a data directory that names the JetStream directory, if that is somewhere else."""

CONFIG_FILE: Final = "stan-streams.conf"
VERSION_FILE: Final = "nats-server.version"
KEY_DIRECTORY: Final = "key"
CONVERSION_DIRECTORY: Final = "conversion"
CONSUMERS_DIRECTORY: Final = "obs"
RAFT_DIRECTORY: Final = "_js_"
META_FILE: Final = "meta.inf"


def streams(directory: Path) -> list[Path]:
    """Return the directory of each stream, except those that nats-server has marked for deletion with a dot."""
    return sorted(file.parent for file in directory.glob(f"{SUBDIRECTORY}/*/streams/[!.]*/{META_FILE}"))


def file_stores(directory: Path) -> list[Path]:
    """Return the directories that contain messages: those of the streams, and of JetStream's Raft logs."""
    logs = directory.glob(f"{SUBDIRECTORY}/*/{RAFT_DIRECTORY}/*/{META_FILE}")
    return streams(directory) + sorted(file.parent for file in logs)


def consumers(directory: Path) -> list[Path]:
    return [file.parent for one in streams(directory) for file in one.glob(f"{CONSUMERS_DIRECTORY}/*/{META_FILE}")]


def has_key(directory: Path) -> bool:
    return (directory / KEY_DIRECTORY / KEY_FILE).exists()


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
    file = data_directory / LOCATION_FILE
    return Path(os.fsdecode(file.read_bytes())) if file.exists() else data_directory / SUBDIRECTORY
