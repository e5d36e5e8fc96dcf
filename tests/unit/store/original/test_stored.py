"""Covers store/original/stored.py: the state that results from the original server's client and subscription files."""

import struct
import zlib

import pytest

from store.errors import CorruptionError
from store.original.record import read_records
from store.original.stored import read_server, read_snapshot, replay_clients, replay_subscriptions
from tests.support.original.store import VERSION, OriginalStore, protobuf, record, sub_state


def replayed(directory, channel="foo"):
    """Return the last sent sequence and the pending messages of each subscription of a channel."""
    found = {}
    data = (directory / channel / "subs.dat").read_bytes()
    replay_subscriptions(read_records(data, "subs.dat", zlib.crc32, is_typed=True), found, "subs.dat")
    return {number: (subscription.state.last_sent, subscription.pending) for number, subscription in found.items()}


@pytest.mark.spec("O530")
def test_server_file_yields_the_cluster_id_and_subjects(tmp_path):
    OriginalStore(tmp_path, "c", subject_id="Xy", node_id="n1")
    info = read_server((tmp_path / "server.dat").read_bytes(), "server.dat", zlib.crc32)
    subjects = (info.discovery, info.publish, info.subscribe, info.unsubscribe, info.close, info.close_subscription)
    names = ("pub", "sub", "unsub", "close", "subclose")
    assert subjects == ("_STAN.discover.c", *(f"_STAN.{name}.Xy" for name in names))
    assert (info.cluster_id, info.node_id) == ("c", "n1")


@pytest.mark.spec("O534")
@pytest.mark.parametrize("data", [b"", VERSION, VERSION + record(b"")])
def test_damaged_server_file_is_refused(data):
    with pytest.raises(CorruptionError, match=r"^server.dat, byte \d is damaged"):
        read_server(data, "server.dat", zlib.crc32)


def test_clients_are_replayed_in_registration_order(tmp_path):
    OriginalStore(tmp_path).client("a").client("b").client("c").client_gone("b").client_gone("x").client("a", "hb2")
    found = {}
    data = (tmp_path / "clients.dat").read_bytes()
    replay_clients(read_records(data, "clients.dat", zlib.crc32, is_typed=True), found, "clients.dat")
    assert [(info.client_id, info.heartbeat_inbox) for info in found.values()] == [("c", "_INBOX.hb.c"), ("a", "hb2")]


def test_subscription_records_are_replayed_and_updates_keep_pending_messages(tmp_path):
    channel = OriginalStore(tmp_path).channel("foo")
    channel.subscription(1, "me", "a", last_sent=4).sent(1, 5, 6, 7).acked(1, 6).sent(9, 1).acked(9, 1)
    channel.subscription(2, "me", "b").sent(2, 1).deleted(2).deleted(8)
    channel.subscription(3, "me", "c", durable="d").sent(3, 1, 2).acked(3, 2)
    channel.updated(3, "me", "c", durable="d", last_sent=2, is_closed=True)
    assert replayed(tmp_path) == {1: (7, {5, 7}), 3: (2, {1})}


@pytest.mark.parametrize(
    ("records", "text"),
    [
        (record(b"", 6), "expected a known kind of record, found kind 6"),
        (record(b"\xff", 4), "expected a SubUpdate record"),
    ],
)
def test_unknown_records_are_refused_not_skipped(tmp_path, records, text):
    OriginalStore(tmp_path).channel("foo")
    with (tmp_path / "foo" / "subs.dat").open("ab") as file:
        file.write(records)
    with pytest.raises(CorruptionError, match=text):
        replayed(tmp_path)


@pytest.mark.spec("O530")
def test_raft_snapshot_is_read_and_truncation_is_detected():
    subscription = protobuf(sub_state(3, "me", "in", durable="d", last_sent=9), b"\x07\x09")
    channel = protobuf("foo", 2, 9, subscription)
    content = protobuf(protobuf("me", "hb", b"conn", 1, 5, 3), channel, bytes(9))
    data = struct.pack("<I", len(content)) + content
    clients, channels = read_snapshot(data, "state.bin")
    assert list(clients) == ["me"]
    (found,) = channels["foo"].subscriptions.values()
    assert (channels["foo"].last_seq, found.state.durable_name, found.pending) == (9, "d", {7, 9})
    with pytest.raises(CorruptionError, match=r"^state.bin, byte 0 is damaged"):
        read_snapshot(data[:-1], "state.bin")
