"""Small backups for the tests in this directory."""

from pathlib import Path

from raft.membership import Configuration, Member
from server.storage.backup.create import Notes, await_entries, check_directory, current_timestamp, write_backup
from server.storage.backup.file import FORMAT_VERSION, Manifest
from server.storage.backup.records import encode_record, encode_start
from server.storage.directory.location import find_data_paths
from server.storage.phases import no_phases
from store.entries.operations import SetExtensionState
from store.lmdb.environment import DATA_FILE, StoreIdentity, open_environment
from store.lmdb.snapshots.live import sequential_copy
from store.lmdb.snapshots.snapshot import copy_environment
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import write
from store.machine import cluster
from tests.support.stores.backup_files import seal
from tests.unit.store.builders import SETUP, Machine, messages, subscribe

SOURCE = StoreIdentity("test-cluster", "old", "0" * 32)
GENESIS = b"g" * 16
OLD_MEMBERS = Configuration.of(GENESIS, [Member(name, "0" * 32) for name in ("old", "other", "third")])
INDEX, TERM = 77, 5


def machine() -> Machine:
    """Create a state machine with a client, 30 messages, a durable and extension state."""
    made = Machine(*SETUP)
    cluster.configure(made.state, OLD_MEMBERS.encode())
    for first in (1, 11, 21):
        made.publish(1, messages(first, 10, size=500))
    made.apply(subscribe(1, durable="d"), SetExtensionState(1, "position", b"30"))
    return made


def back_up(directory, target, *, wait_s=0, begin=no_phases):
    """Take the steps of a backup that has no doubts."""
    paths = find_data_paths(directory)
    check_directory(paths, begin)
    await_entries(paths, 0, wait_s)
    return write_backup(paths.store, paths, target, Notes(created=current_timestamp()), begin)


def make_backup(
    directory: Path, *, index: int = INDEX, version: int = FORMAT_VERSION, source: Machine | None = None
) -> Path:
    """Back up the state of `machine`, as a member of a three-node cluster would have it after entry `index`."""
    store, copy = directory / "source", directory / "copied"
    store.mkdir()
    copy.mkdir()
    environment = open_environment(store, SOURCE, is_synced=False)
    write(environment, collect((source or machine()).state, index, TERM))
    copy_environment(environment, copy)
    environment.close()
    file = copy / DATA_FILE
    if version == FORMAT_VERSION:
        with sequential_copy(store) as records, file.open("wb") as output:
            output.write(encode_start(records.size))
            records.write_to(lambda record: output.write(encode_record(record)))
    seal(
        file,
        Manifest(
            cluster_id=SOURCE.cluster_id,
            node_id=SOURCE.node_id,
            index=index,
            term=TERM,
            created="2026-01-02T03:04:05Z",
            data_bytes=file.stat().st_size,
        ),
        version,
    )
    return file.rename(directory / "backup")
