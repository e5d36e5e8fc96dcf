"""Which of a cluster's directories is exported, and what is reported about the others."""

import os
import shutil

import pytest

from raft.history import EntryId
from raft.journal.files import open_journal
from raft.membership import Configuration, Member
from server.errors import DataError
from server.storage.directory.location import ClusterRecord, write_record
from server.storage.migrate.exporting import ExportOptions, export_data
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import write
from store.machine import cluster
from tests.unit.raft.journal import journals
from tests.unit.server.storage.backup.backups import GENESIS, machine
from tests.unit.server.storage.backup.log_entries import CONFIGURATION, published

COMMON, CURRENT, ABANDONED = EntryId(2, 1, 10), EntryId(51, 2, 20), EntryId(51, 4, 30)


def node(directory, newer=0, leadership=CURRENT, *, is_applied=True):
    """Create a killed node with 30 messages in its store, and `newer` ones only in its journal."""
    name, state = directory.name, machine().state
    members = [Member(one, one * 32) for one in "abc"]
    before, after = (Configuration.of(GENESIS, members, one).encode() for one in [(COMMON,), (COMMON, leadership)])
    cluster.configure(state, after if is_applied else before)
    (directory / "store").mkdir(parents=True)
    environment = open_environment(directory / "store", StoreIdentity("test-cluster", name, name * 32), is_synced=False)
    write(environment, collect(state, *((51, leadership.term) if is_applied else (50, 1))))
    environment.close()
    record = ClusterRecord(cluster_id="test-cluster", node_id=name, log_path=directory)
    write_record(directory, record)
    journal = open_journal(
        record.journal_directory,
        cluster_id="test-cluster",
        node_id=name,
        new_incarnation=name * 32,
        segment_bytes=16384,
    )
    journal.log.reset(50, 1, 1)
    for index, command in enumerate([CONFIGURATION + after, *(published(31 + at, 1) for at in range(newer))], 51):
        journal.log.add(command, index, leadership.term)
        journals.write(journal)
    journal.files.close()
    return directory


def export(*directories, **options):
    target = directories[0].parent / "back"
    report = export_data([(directory, None) for directory in directories], target, ExportOptions(**options))
    shutil.rmtree(target)
    return report


def forced(*directories):
    with pytest.raises(DataError, match="pass --drop-damaged"):
        export(*directories)
    return export(*directories, is_salvaging=True)


def damage(directory, kind):
    store, (segment,) = directory / "store/data.mdb", directory.rglob("*.segment")
    data = store.read_bytes()
    match kind:
        case "pages":
            store.write_bytes(data[:8192].ljust(len(data), b"\0"))
        case "no store":
            store.write_bytes(b"")
        case "message":
            store.write_bytes(data.replace(bytes([15]) * 400, bytes(400)))
        case "cut":
            os.truncate(segment, 512)
        case "segment":
            segment.unlink()
        case "identity":
            segment.with_name("identity.json").unlink()


@pytest.mark.spec("O806")
@pytest.mark.parametrize("kind", ["pages", "no store", "message", "cut", "segment", "identity"])
def test_damaged_directory_is_named_and_is_harmless_only_beside_an_intact_quorum(tmp_path, kind):
    """`a` and `b` have acknowledged two messages that `c` lacks."""
    a, b, c = node(tmp_path / "a", 2), node(tmp_path / "b", 2), node(tmp_path / "c")
    damage(b, kind)
    report = export(b, c, a)
    assert (report.source, report.messages, report.losses) == (str(a), 32, [])
    assert str(b) in report.damaged[0]
    assert ".stan-" not in report.damaged[0]
    assert str(b) in forced(c, b).losses[0]


def test_intact_journal_beside_a_damaged_message_shows_that_another_node_is_current(tmp_path):
    a, b = node(tmp_path / "a", 2), node(tmp_path / "b", 2)
    damage(b, "message")
    assert export(b, a).messages == 32


def test_export_fails_if_no_directory_is_readable(tmp_path):
    damage(node(tmp_path / "a"), "pages")
    with pytest.raises(DataError, match=r"a/store/data\.mdb is damaged"):
        export(tmp_path / "a", is_salvaging=True)


@pytest.mark.spec("O806")
@pytest.mark.parametrize("is_applied", [True, False])
def test_history_of_the_quorum_is_exported_although_another_has_a_higher_term(tmp_path, is_applied):
    a, b = (node(tmp_path / name, 3, is_applied=is_applied) for name in "ab")
    c = node(tmp_path / "c", 1, ABANDONED)
    report = forced(c, a, b)
    assert report.messages == 33
    assert report.losses == [f'"{c}" has committed entries that the exported node "{a}" lacks']


def test_uncommitted_entries_of_a_deposed_leader_are_no_loss(tmp_path):
    deposed, successor = node(tmp_path / "a", 3, is_applied=False), node(tmp_path / "b", 1, EntryId(51, 3, 40))
    assert export(deposed, successor).messages == 31


@pytest.mark.spec("O806")
def test_node_that_is_marked_as_diverged_is_exported_only_by_itself(tmp_path):
    a, c = node(tmp_path / "a", 3), node(tmp_path / "c", 1, ABANDONED)
    (c / "test-cluster/diverged").touch()
    assert forced(c, a).source == str(a)
    assert "has diverged" in forced(c).losses[0]


@pytest.mark.spec("O558")
def test_data_of_a_newer_release_is_exported_only_on_request(tmp_path):
    a, b = node(tmp_path / "a", 1), node(tmp_path / "b")
    (b / "test-cluster/10.0.0.release").touch()
    assert "release 10.0.0" in forced(a, b).losses[0]


@pytest.mark.spec("O556")
@pytest.mark.parametrize("is_stranded", [False, True])
def test_entries_of_another_history_are_not_saved_across_a_lost_entry(tmp_path, is_stranded):
    """The journal and the store have the same terms, from different leaderships."""
    a = node(tmp_path / "a")
    other = Configuration.of(GENESIS, [Member("a", "a" * 32)], (COMMON, CURRENT._replace(leadership=99)))
    commands = [published(31, 1), published(32, 1), published(33, 1)]
    commands.insert(2 if is_stranded else 0, CONFIGURATION + other.encode())
    journal = open_journal(
        a / "test-cluster", cluster_id="test-cluster", node_id="a", new_incarnation="a" * 32, segment_bytes=16384
    )
    for index, command in enumerate(commands, 52):
        journal.log.add(command, index, CURRENT.term)
        journals.write(journal)
    journal.files.close()
    for segment in a.rglob("*.segment"):
        segment.write_bytes(segment.read_bytes().replace(bytes([32]) * 400, bytes(400)))
    assert forced(a).messages == 30
