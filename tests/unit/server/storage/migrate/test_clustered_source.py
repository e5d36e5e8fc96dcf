"""Importing a clustered original: messages come from its files, and everything else from its Raft log."""

import pytest

from server.config.models.model import StoreLimits
from server.errors import DataError
from server.storage.migrate.importing import examine, import_data
from server.storage.migrate.source import ReadOptions, opened
from store.errors import CorruptionError
from tests.support.original.cluster import (
    DELETE,
    PROGRESS,
    PUBLISH,
    SUBSCRIBE,
    OriginalLog,
    field,
    of_channel,
    operation,
    publish,
    snapshot,
)
from tests.support.original.store import EPOCH_NS, OriginalStore, message, protobuf, sub_state
from tests.support.stores.imported_data import QUIET, imported

CLIENT = protobuf("me", "hb", b"conn", 1, 5, 3)


@pytest.fixture
def log(tmp_path):
    """A node with messages 3 to 6 in its files, and a snapshot up to entry 2 of its log."""
    store = OriginalStore(tmp_path / "old", node_id="a")
    store.channel("foo").slice(1, seqs=range(3, 7))
    durable = protobuf(sub_state(1, "me", "in", durable="d", last_sent=5), bytes([4, 5]))
    channel = protobuf("foo", 3, 6, durable)
    log = OriginalLog(tmp_path / "log").snapshot(1, b"").snapshot(2, snapshot([CLIENT], [channel]))
    return log.entry(b"old").entry(b"old")


@pytest.mark.spec("O530")
def test_log_entries_after_the_snapshot_are_imported(log, tmp_path):
    log.entry(publish("foo", 5, 6, 7)).entry(b"", kind=1).entry(publish("foo", 8)).entry(publish("new", 1))
    log.entry(operation(PROGRESS, 5, protobuf("foo", "_INBOX.ack.in", bytes([6, 7]), bytes([4])))).write()
    reading = ReadOptions(log_path=tmp_path / "log")
    report = import_data(opened(tmp_path / "old", reading), tmp_path / "new", None, QUIET)
    assert (report.clients, report.changes, report.losses) == (1, [], [])
    state, messages = imported(tmp_path / "new")
    assert messages == {"foo": {seq: message(seq, "foo") for seq in range(3, 9)}, "new": {1: message(1, "new")}}
    (durable,) = state.subscriptions.values()
    assert (durable.floor, durable.last_sent, list(durable.acked.ranges())) == (4, 7, [])
    assert not state.progress_is_exact


def test_subscribe_entry_beyond_the_channels_max_subs_is_not_imported(log, tmp_path):
    for number, inbox in enumerate("ij", 2):
        log.entry(operation(SUBSCRIBE, 3, protobuf(protobuf("me", "foo", "", inbox, 1, 30), f"ack.{inbox}", number)))
    log.write()
    limits = StoreLimits(channels={"foo": {"max_subs": 1}}).rules()
    with opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log", limits=limits)) as source:
        assert [stored.state.inbox for stored in source.channels["foo"].subscriptions.values()] == ["in", "i"]


@pytest.mark.spec("B65")
@pytest.mark.linux
def test_each_non_utf8_name_is_reported_once(log, tmp_path):
    OriginalStore(tmp_path / "old", node_id="a").channel("b\udce9").slice(1, seqs=range(1, 3))
    durable = protobuf(sub_state(1, "me", "in", durable="d\udce9", last_sent=5), bytes([4, 5]))
    log.entry(b"old").snapshot(3, snapshot([CLIENT], [protobuf("foo", 3, 6, durable), protobuf("b\udce9", 1, 2)]))
    log.entry(publish("b\udce9", 3)).entry(publish("foo", 7))
    for _ in range(2):
        request = protobuf("me", "foo", "", "in", 1, 30, "e\udce9", 0, 0, 4)
        log.entry(operation(SUBSCRIBE, 3, protobuf(request, "ack")))
    log.write()
    report = import_data(
        opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), tmp_path / "new", None, QUIET
    )
    assert [loss.what.partition(" with")[0] for loss in report.losses] == ['channel "b\\xe9"']
    assert [change.where for change in report.changes] == [
        'channel "foo", client "me", durable "e\\xe9"',
        'channel "foo", subscription 1, client "me", durable "d\\xe9"',
    ]
    assert imported(tmp_path / "new")[1] == {"foo": {seq: message(seq, "foo") for seq in range(3, 8)}}


def test_recreated_channel_ignores_the_files_of_the_deleted_one(log, tmp_path):
    log.entry(publish("foo", 7)).entry(operation(DELETE, 9, channel="foo")).entry(publish("foo", 1, 2)).write()
    import_data(opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), tmp_path / "new", None, QUIET)
    assert imported(tmp_path / "new")[1] == {"foo": {1: message(1, "foo"), 2: message(2, "foo")}}


def test_only_the_latest_channel_of_a_name_is_copied(log, tmp_path):
    for channel_id, seqs in (5, [1, 2]), (8, [1]), (5, [3]):
        log.entry(of_channel(channel_id, publish("new", *seqs)))
    log.write()
    import_data(opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), tmp_path / "new", None, QUIET)
    assert imported(tmp_path / "new")[1]["new"] == {1: message(1, "new")}


def test_channel_deleted_in_the_log_is_not_imported(log, tmp_path):
    log.entry(operation(DELETE, 9, channel="foo")).write()
    assert examine(opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), QUIET).channels == []


def test_gap_between_files_and_log_is_refused(log, tmp_path):
    log.entry(publish("foo", 9)).write()
    with pytest.raises(CorruptionError, match="a message with sequence 7, found a gap from 7 to 8"):
        examine(opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), QUIET)


@pytest.mark.spec("O530")
def test_sequences_that_the_leader_skipped_become_empty_messages(log, tmp_path):
    log.entry(publish("foo", 6)).entry(publish("foo", 9, 10)).write()
    report = import_data(
        opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), tmp_path / "new", None, QUIET
    )
    empty = {seq: message(seq, "foo", b"", time_ns=EPOCH_NS + 9_000_000) for seq in (7, 8)}
    assert imported(tmp_path / "new")[1]["foo"] == {seq: message(seq, "foo") for seq in range(3, 11)} | empty
    assert report.losses == []


def test_huge_sequence_gap_in_the_originals_raft_log_is_refused_as_corruption(log, tmp_path):
    """That log has no checksums, so a corrupt sequence must not be treated as a gap to fill with placeholders."""
    log.entry(publish("foo", 6)).entry(operation(PUBLISH, 2, field(1, message(2**40, "foo", time_ns=1)))).write()
    with pytest.raises(CorruptionError, match="a message with sequence 7, found a gap"):
        examine(opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), QUIET)


def test_node_without_the_messages_of_its_snapshot_is_refused(log, tmp_path):
    log.write()
    (tmp_path / "old" / "foo" / "msgs.1.dat").unlink()
    with pytest.raises(CorruptionError, match="a message with sequence 3, found a gap from 3 to 6"):
        examine(opened(tmp_path / "old", ReadOptions(log_path=tmp_path / "log")), QUIET)


def test_importing_a_clustered_node_requires_its_raft_log(log, tmp_path):
    """Without the Raft log, every subscription would be lost silently."""
    with pytest.raises(
        DataError, match='belongs to the clustered node "a": its subscriptions are in its replication log'
    ):
        examine(opened(tmp_path / "old", ReadOptions()), QUIET)
    with pytest.raises(DataError, match=r"there is no .*raft.log"):
        examine(opened(tmp_path / "old", ReadOptions(log_path=tmp_path)), QUIET)
