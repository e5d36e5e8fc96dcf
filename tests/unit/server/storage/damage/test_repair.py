"""Which nodes may start on damaged data and how often, and the advice that the others get."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

import raft.errors
import store.errors
from server.config.models.cluster import ClusterOptions
from server.config.models.encryption import EncryptionOptions
from server.config.models.file_store import FileOptions
from server.config.models.model import Options, StoreLimits
from server.errors import DataError
from server.storage.damage.advice import with_advice
from server.storage.damage.repair_option import MARKER_FILE, REPEATED_TEXT
from server.storage.directory.location import ClusterRecord, write_record
from server.storage.opening import open_data
from store.encryption.key_file import KEY_FILE
from store.entries.operations import CreateChannel, Expire, SetExtensionState
from tests.support.servers.server_process import REPOSITORY
from tests.unit.store.builders import SETUP, UNLIMITED, LogEntry, append, connect, log_entry, messages


def options(directory, *, truncate=False, **fields):
    """Return the options for a FILE store in `directory`."""
    file = FileOptions(truncate_bad_eof=truncate, slice_archive_script="/bin/true", slice_max_bytes=0)
    return Options(store="FILE", dir=str(directory), file=file, **fields)


@pytest.fixture
def start():
    """A function that opens the data and closes it again."""
    loop = asyncio.new_event_loop()

    def start(options):
        data = open_data(options, loop=loop, on_durable=lambda _index: None, on_fatal=lambda _error: None)
        data.close()
        data.archiving.scripts.stop()
        return data

    yield start
    loop.close()


@pytest.mark.spec("O556")
def test_repair_option_is_refused_on_consecutive_starts(start, tmp_path):
    start(options(tmp_path, truncate=True))
    for _ in range(2):
        with pytest.raises(DataError, match=REPEATED_TEXT):
            start(options(tmp_path, truncate=True))
    with pytest.raises(store.errors.IdentityError):
        start(options(tmp_path, cluster_id="other"))
    assert not (tmp_path / MARKER_FILE).exists()
    start(options(tmp_path, truncate=True))


@pytest.mark.spec("O556")
def test_clustered_node_is_never_repaired(start, tmp_path):
    """A repaired node could rejoin its cluster without entries that it had acknowledged."""
    record = ClusterRecord(cluster_id="test-cluster", node_id="a", log_path=tmp_path / "log", has_joined=True)
    tmp_path.joinpath("data").mkdir()
    write_record(tmp_path / "data", record)
    with pytest.raises(DataError, match="belongs to a clustered node: replace this node with an empty one"):
        start(options(tmp_path / "data", truncate=True))


@pytest.mark.spec("O556")
def test_repair_recovers_from_a_corrupt_journal_key_file(start, tmp_path, caplog):

    def encrypted(**fields):
        encryption = EncryptionOptions.from_fields({"key": "k"}, {})
        return options(tmp_path, encryption=encryption, **fields)

    loop = asyncio.new_event_loop()
    data = open_data(encrypted(), loop=loop, on_durable=lambda _index: None, on_fatal=lambda _error: None)
    entries = [log_entry(1, SETUP), log_entry(2, [CreateChannel(2, "bar", UNLIMITED)])]
    for index, term, command, *_ in entries:
        data.log.add(b"\0" + bytes(command), index, term)
    data.writer.submit(data.log.take(), lambda _: None)
    data.store.apply(entries[:1])
    data.close()
    data.archiving.scripts.stop()
    loop.close()
    file = tmp_path / "journal" / KEY_FILE
    content = bytearray(file.read_bytes())
    content[-1] ^= 1
    file.write_bytes(content)
    with pytest.raises(store.errors.CorruptionError, match=KEY_FILE):
        start(encrypted())
    repaired = start(encrypted(truncate=True))
    assert repaired.store.last_applied() == (1, 1)
    assert list(repaired.store.state.channels) == ["foo"]
    assert "any entries after 1 are lost" in caplog.text
    start(encrypted())


@pytest.mark.spec("O556")
def test_damaged_write_costs_only_its_own_messages_although_the_store_lacks_the_later_ones(start, tmp_path, caplog):

    def opened():
        return open_data(options(tmp_path), loop=loop, on_durable=lambda _index: None, on_fatal=lambda _error: None)

    loop = asyncio.new_event_loop()
    entries = [log_entry(1, SETUP), log_entry(2, [CreateChannel(2, "bar", UNLIMITED)])]
    for seq in range(1, 8):
        operation, block = append(2, seq, messages(seq, 1, size=600))
        entries.append(log_entry(2 + seq, [operation, SetExtensionState(2, "position", b"%d" % seq, seq)], [block]))
    entries.append(log_entry(10, [Expire(2, 2), connect("late")]))
    data = opened()
    for index, term, command, *_ in entries:
        data.log.add(b"\0" + bytes(command), index, term)
        data.writer.submit(group := data.log.take(), lambda _: None)
        data.log.done(group)
    data.store.apply(entries[:1])
    data.close()
    data.archiving.scripts.stop()
    (segment,) = (tmp_path / "journal").glob("*.segment")
    segment.write_bytes(segment.read_bytes().replace(b"\3" * 600, bytes(600)).replace(b"\5" * 600, bytes(600)))

    start(options(tmp_path, truncate=True))
    assert all(f"messages {seq} to {seq} of channel bar are lost" in caplog.text for seq in (3, 5))
    data = opened()
    data.store.apply(LogEntry(index, term, memoryview(command)[1:]) for command, index, term in data.log if index > 1)
    channel = data.store.state.channels["bar"]
    found = dict(data.store.reads.read_messages(channel, seq, 1, 1000) for seq in range(1, 8))
    data.close()
    data.archiving.scripts.stop()
    loop.close()
    assert found == {seq: messages(seq, 1, size=600) for seq in (2, 4, 6, 7)}
    assert channel.extension_state["position"] == b"7"
    assert "late" not in data.store.state.clients


@pytest.mark.spec("O534", "O556")
def test_corruption_errors_come_with_advice_for_the_setup(tmp_path):
    alone, repairing = options(tmp_path), options(tmp_path, truncate=True)
    clustered = options(tmp_path, cluster=ClusterOptions(bootstrap=True))
    in_database = alone.model_copy(update={"store": "SQL"})
    for error in (
        store.errors.CorruptionError("x", "a", "b"),
        raft.errors.CorruptionError(Path("x"), 1, expected="a", found="b"),
    ):
        assert "--file_truncate_bad_eof" in with_advice(error, alone)
        assert "this cannot be repaired" in with_advice(error, repairing)
        assert "replace this node" in with_advice(error, clustered)
        assert with_advice(error, in_database) == f"{error}; restore a backup of the database"
    assert with_advice(OSError("x"), alone) == "x"
    away = store.errors.UnreadableError("x", "no answer")
    assert with_advice(away, in_database) == "x cannot be read: no answer"


@pytest.mark.spec("O550")
def test_default_archive_slice_size_follows_reloaded_limits(start, tmp_path):
    data = start(options(tmp_path, limits=StoreLimits(max_msgs=100)))
    assert data.archiving.archiver.bounds_of("foo").max_msgs == 25
    data.archiving.adopt_limits(options(tmp_path, limits=StoreLimits(max_msgs=40)))
    assert data.archiving.archiver.bounds_of("foo").max_msgs == 10


def test_server_does_not_import_repair_or_archiving_in_advance():
    script = "import sys, server.node.app; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], cwd=REPOSITORY, text=True).split()
    assert not {"raft.journal.journal_repair", "store.lmdb.repair.salvage", "store.lmdb.writing.archiver"}.intersection(
        loaded
    )
