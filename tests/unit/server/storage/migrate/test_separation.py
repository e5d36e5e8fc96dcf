"""A crash during `migrate finish` or `migrate undo`, and which journal `undo` accepts as a cluster node's own."""

import os
import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from raft.journal.identity import JournalIdentity, read_identity, write_identity
from server.errors import DataError
from server.storage.directory.location import ClusterRecord, write_record
from server.storage.migrate import separation
from server.storage.migrate.importing import examine
from server.storage.migrate.shared_directory import SharedDirectory
from server.storage.migrate.source import ReadOptions, opened
from server.storage.original_lock import RAFT_FILE
from store.errors import DirectoryInUseError
from store.files.directory import OWN_DIRECTORY, STORE_DIRECTORY, DirectoryLock
from store.lmdb.environment import read_store_identity
from tests.support.original.store import OriginalStore
from tests.support.stores.imported_data import QUIET, imported
from tests.unit.server.storage.migrate.starting import start

pytestmark = pytest.mark.linux

SERVED = {"orders": [1, 2]}


@pytest.fixture
def directory(tmp_path):
    original = OriginalStore(tmp_path / "data").client("me")
    original.channel("orders").slice(1, seqs=range(1, 3))
    start(original.directory)
    return original.directory


def crashes(directory, command, call):
    """Yield a copy of `directory` and the target of `command`, which was interrupted at each `call` of `os` in turn."""
    real = getattr(os, call)
    for limit in count():
        copy = shutil.copytree(directory, directory.parent / str(limit) / "data")
        calls = count()

        def crash(*arguments, calls=calls, limit=limit, **options):
            if next(calls) >= limit:
                raise KeyboardInterrupt
            real(*arguments, **options)

        with pytest.MonkeyPatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(os, call, crash)
            command(copy, None, copy.parent / "to")
            break
        yield copy, copy.parent / "to"
    assert limit > 1


@pytest.mark.parametrize("call", ["fsync", "unlink"])
def test_interrupted_finish_leaves_a_whole_copy_and_can_be_completed(directory, call):
    for copy, target in crashes(directory, separation.finish, call):
        original = target
        if not target.exists():  # an import refuses a directory that also has this server's data
            original = shutil.copytree(copy, copy.parent / "original", ignore=shutil.ignore_patterns("stan..data"))
        assert examine(opened(original, ReadOptions()), QUIET).messages == 2
        assert start(copy) == SERVED
        if not (copy / "clients.dat").exists():
            with pytest.raises(DataError, match="no longer has the original's data"):
                separation.undo(copy, None, copy.parent / "other")
        separation.finish(copy, None, None)
        assert all("stan..data" in path.parts for path in copy.rglob("*") if path.is_file())


@pytest.mark.parametrize("call", ["rename", "rmdir"])
def test_interrupted_undo_leaves_a_whole_copy_and_can_be_completed(directory, call):
    for copy, target in crashes(directory, separation.undo, call):
        places = [place for place in (copy / "stan..data", target) if place.exists()]
        assert {tuple(imported(place)[1]["orders"]) for place in places} == {(1, 2)}
        separation.undo(copy, None, copy.parent / "other")
        assert not list(copy.glob("stan..data*"))


def test_finish_durably_rules_out_an_undo_before_it_deletes_messages(directory, monkeypatch):
    synced = []
    monkeypatch.setattr(separation, "sync_directory", lambda path: synced.append({f.name for f in path.rglob("*")}))
    separation.finish(directory, None, None)
    assert {"msgs.1.dat"} in [names & {"server.dat", "clients.dat", "msgs.1.dat"} for names in synced]


@pytest.mark.parametrize("command", [separation.finish, separation.undo])
def test_new_parents_of_the_target_are_durable_before_anything_is_removed(directory, tmp_path, monkeypatch, command):
    files = set(directory.rglob("*"))
    synced = set()

    def sync_directory(path):
        if set(directory.rglob("*")) == files:
            synced.update(path.iterdir())

    monkeypatch.setattr(separation, "sync_directory", sync_directory)
    monkeypatch.setattr("store.files.durable.sync_directory", sync_directory)
    command(directory, None, tmp_path / "a/b/to")
    assert {tmp_path / "a", tmp_path / "a/b", tmp_path / "a/b/to"} <= synced


@pytest.mark.parametrize("moves_open_files", [True, False])
def test_no_server_can_start_before_undo_renames_its_directory(directory, tmp_path, monkeypatch, moves_open_files):
    real, could_start = Path.rename, []

    def rename(source, target):
        if source.name == OWN_DIRECTORY:
            try:
                DirectoryLock(source).release()
                could_start.append(True)
            except DirectoryInUseError:
                could_start.append(False)
                if not moves_open_files:
                    raise PermissionError from None
        return real(source, target)

    monkeypatch.setattr(Path, "rename", rename)
    separation.undo(directory, None, tmp_path / "to")
    assert could_start == ([False] if moves_open_files else [False, True])
    assert not list(directory.glob(f"{OWN_DIRECTORY}*"))


OTHER_INCARNATION = "f" * 32


def make_cluster_node(directory, log_path, *, in_record, in_journal, is_restored):
    """Give `directory` a journal in `log_path`, and return that. An incarnation of None stands for the store's."""
    shared = SharedDirectory(directory)
    stored = read_store_identity(shared.own / STORE_DIRECTORY)
    changes = {"incarnation": in_record or stored.incarnation, "is_restored": is_restored}
    shared.write_record(shared.read_record().model_copy(update=changes))
    write_record(shared.own, ClusterRecord(cluster_id=stored.cluster_id, node_id=stored.node_id, log_path=log_path))

    journal = log_path / stored.cluster_id / OWN_DIRECTORY
    journal.mkdir(parents=True)
    incarnation = in_journal or stored.incarnation
    write_identity(
        journal, JournalIdentity(cluster_id=stored.cluster_id, node_id=stored.node_id, incarnation=incarnation)
    )
    return journal


@pytest.mark.spec("O808")
@pytest.mark.parametrize(
    ("in_record", "in_journal", "is_restored"),
    [
        pytest.param(None, None, False, id="as taken over"),
        pytest.param(OTHER_INCARNATION, None, False, id="rebuilt since the takeover"),
        pytest.param(OTHER_INCARNATION, OTHER_INCARNATION, False, id="only the record matches"),
        pytest.param(None, OTHER_INCARNATION, True, id="restored from a backup"),
    ],
)
def test_undo_moves_the_journal_of_a_cluster_node(directory, tmp_path, in_record, in_journal, is_restored):
    log_path = tmp_path / "log"
    journal = make_cluster_node(
        directory, log_path, in_record=in_record, in_journal=in_journal, is_restored=is_restored
    )
    identity = read_identity(journal)

    separation.undo(directory, log_path, tmp_path / "to")
    assert read_identity(tmp_path / "to/log" / identity.cluster_id) == identity
    assert not journal.exists()


@pytest.mark.spec("O808")
def test_undo_refuses_the_journal_of_another_node_with_the_same_id(directory, tmp_path):
    log_path = tmp_path / "log"
    make_cluster_node(directory, log_path, in_record=None, in_journal=OTHER_INCARNATION, is_restored=False)
    files = set(tmp_path.rglob("*"))

    with pytest.raises(DataError, match="does not have the Raft log that this server wrote"):
        separation.undo(directory, log_path, tmp_path / "to")
    assert set(tmp_path.rglob("*")) == files


@pytest.mark.spec("O808")
def test_undo_of_a_rebuilt_node_refuses_a_journal_directory_with_the_log_of_the_original(directory, tmp_path):
    log_path = tmp_path / "log"
    journal = make_cluster_node(directory, log_path, in_record=OTHER_INCARNATION, in_journal=None, is_restored=False)
    (journal / RAFT_FILE).touch()

    with pytest.raises(DataError, match="does not have the Raft log that this server wrote"):
        separation.undo(directory, log_path, tmp_path / "to")
