"""Records in the data directory that it belongs to a clustered node, and where that node's Raft log is.

A standalone start has no log path option, but must still find the log of a former one-node cluster (O257). The file is
one line of JSON. It is replaced atomically: written under a temporary name, fsynced and renamed, and then the directory
is fsynced.
"""

import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from server.errors import DataError
from store.files.system import sync_directory

RECORD_FILE: Final = "cluster.json"
RECORD_FORMAT_VERSION: Final = 1

_VERSION_KEY: Final = "format_version"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterRecord:
    """The cluster and node that own a data directory, and the absolute path of the node's Raft log."""

    cluster_id: str
    node_id: str
    log_path: Path
    has_joined: bool = True
    """Whether the node has ever joined its cluster with this journal.

    If it has joined but is not a member now, the operator has removed it, and it does not request to join again.
    """

    @property
    def journal_directory(self) -> Path:
        """The directory that holds the journal's files (O416)."""
        return self.log_path / self.cluster_id


def read_record(directory: Path) -> ClusterRecord | None:
    """Return the cluster record in `directory`, or None if there is none. Raises DataError."""
    file = directory / RECORD_FILE
    try:
        fields = json.loads(file.read_bytes())
    except FileNotFoundError:
        return None
    except ValueError as error:
        raise DataError(f'"{file}" is damaged: {error}; restore it from a copy') from error
    names = (_VERSION_KEY, "cluster_id", "node_id", "log_path")
    if not isinstance(fields, dict) or not set(names) <= set(fields):
        raise DataError(f'"{file}" is damaged: expected an object with {", ".join(names)}; restore it from a copy')
    version = fields[_VERSION_KEY]
    if version != RECORD_FORMAT_VERSION:
        raise DataError(f'"{file}" has format version {version}, this program supports {RECORD_FORMAT_VERSION} only')
    return ClusterRecord(
        cluster_id=str(fields["cluster_id"]),
        node_id=str(fields["node_id"]),
        log_path=Path(str(fields["log_path"])),
        has_joined=bool(fields.get("has_joined", True)),
    )


def write_record(directory: Path, record: ClusterRecord) -> None:
    """Durably write `record` to `directory`, replacing any existing record. Raises OSError."""
    assert record.log_path.is_absolute()
    fields = {
        _VERSION_KEY: RECORD_FORMAT_VERSION,
        "cluster_id": record.cluster_id,
        "node_id": record.node_id,
        "log_path": str(record.log_path),
        "has_joined": record.has_joined,
    }
    file = directory / RECORD_FILE
    temporary = file.with_suffix(".tmp")
    with temporary.open("w", encoding="ascii") as output:
        output.write(json.dumps(fields) + "\n")
        output.flush()
        os.fsync(output.fileno())
    temporary.rename(file)
    sync_directory(directory)
