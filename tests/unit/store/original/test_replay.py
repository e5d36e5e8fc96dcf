"""Covers store/original/replay.py: applying the operations that a clustered original logged after its last snapshot."""

import pytest

from store.errors import CorruptionError
from store.original.original_pb2 import RaftOperation
from store.original.replay import Replay
from store.original.stored import read_snapshot
from tests.support.original.cluster import (
    CLOSE,
    CONNECT,
    DELETE,
    DISCONNECT,
    PROGRESS,
    PUBLISH,
    REMOVE,
    SUBSCRIBE,
    field,
    of_channel,
    operation,
    snapshot,
)
from tests.support.original.store import message, protobuf, sub_state


def connect(client, heartbeat_inbox="hb", *, is_replacing=False):
    return operation(CONNECT, 7, protobuf(protobuf(client, heartbeat_inbox, 1, b"conn", 5, 3), is_replacing))


def disconnect(client):
    return operation(DISCONNECT, 8, protobuf(client))


def publish(seq):
    return operation(PUBLISH, 2, protobuf(message(seq, "foo")))


def subscribe(client, inbox, *, durable="", group="", start=(4, 0), number=0):
    """Encode a request for the channel `foo`. `start` is the protocol's start position and sequence."""
    request = protobuf(client, "foo", group, inbox, 10, 30, durable, 0, 0, *start)
    return operation(SUBSCRIBE, 3, protobuf(request, f"_INBOX.ack.{inbox}", number))


def join(client, inbox, number=0):
    return subscribe(client, inbox, durable="d", group="g", number=number)


def progress(inbox, sent=(), acked=()):
    return operation(PROGRESS, 5, protobuf("foo", f"_INBOX.ack.{inbox}", bytes(sent), bytes(acked)))


def end(kind, client, inbox):
    return operation(kind, 4, protobuf(client, "foo", f"_INBOX.ack.{inbox}"))


def delete(channel_id=0):
    return of_channel(channel_id, operation(DELETE, 9, channel="foo"))


def replayed(*entries, replay=None, max_subs=0):
    """Replay `entries`. By default the clients a, b and c are connected, and `foo` has ID 7 and messages 1 to 3."""
    if replay is None:
        replay, entries = (
            Replay({}, {}, max_subs=lambda _: 0),
            (*map(connect, "abc"), of_channel(7, publish(3)), *entries),
        )
    replay.max_subs = {"foo": max_subs}.__getitem__
    replay.run(lambda: map(RaftOperation.FromString, entries))
    return replay


def subscriptions(replay):
    """Return the client, position and pending messages of each subscription, by inbox."""
    stored = replay.channels["foo"].subscriptions.values()
    found = {
        one.state.inbox: (one.state.client_id + " closed" * one.state.is_closed, one.state.last_sent, one.pending)
        for one in stored
    }
    assert len(found) == len(stored)
    return found


DURABLE = subscribe("a", "i", durable="d"), progress("i", [1])


@pytest.mark.spec("B50", "B100", "B220", "B282-B288", "B303-B316")
@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        ([subscribe("a", "i", start=(0, 0))], {"i": ("a", 3, set())}),
        ([subscribe("a", "i", start=(1, 0))], {"i": ("a", 2, set())}),
        ([subscribe("a", "i", start=(3, 2))], {"i": ("a", 1, set())}),
        ([subscribe("a", "i", start=(3, 99)), publish(4)], {"i": ("a", 3, set())}),
        ([subscribe("a", "i", start=(2, 0))], {"i": ("a", 3, set())}),
        ([subscribe("a", "i", start=(2, 0)), progress("i", [2, 3], [3])], {"i": ("a", 3, {2})}),
        ([subscribe("a", "i"), progress("i", [1, 2]), progress("i", [3], [1])], {"i": ("a", 3, {2, 3})}),
        ([subscribe("a", "i"), end(CLOSE, "a", "i")], {}),
        ([subscribe("a", "i"), operation(CLOSE, 4, protobuf("a", "foo", "i"))], {}),
        ([subscribe("a", "i"), connect("a", is_replacing=True)], {}),
        ([*DURABLE, end(CLOSE, "a", "i")], {"i": ("a closed", 1, {1})}),
        ([*DURABLE, disconnect("a")], {"i": ("a closed", 1, {1})}),
        ([*DURABLE, end(REMOVE, "a", "i")], {}),
        ([*DURABLE, end(CLOSE, "a", "i"), subscribe("a", "j", durable="d")], {"j": ("a", 1, {1})}),
        ([join("a", "i"), progress("i", [1]), disconnect("a")], {"i": ("", 1, {1})}),
        ([join("a", "i"), progress("i", [1]), end(CLOSE, "a", "i"), join("b", "j")], {"j": ("b", 1, {1})}),
    ],
)
def test_logged_operations_yield_the_expected_subscriptions(entries, expected):
    assert subscriptions(replayed(*entries)) == expected


@pytest.mark.spec("O530")
@pytest.mark.parametrize(
    "entry",
    [
        pytest.param(subscribe("a", "new", durable="d"), id="duplicate durable"),
        pytest.param(subscribe("x", "new"), id="unknown client"),
        pytest.param(join("x", "new"), id="unknown client resumes a queue group"),
        pytest.param(subscribe("a", "new", durable="d:e", group="g"), id="colon in a queue group's durable name"),
        pytest.param(of_channel(6, subscribe("a", "new")), id="subscription to a deleted channel"),
        pytest.param(of_channel(6, publish(9)), id="publish to a deleted channel"),
        pytest.param(delete(6), id="deletion of a deleted channel"),
        pytest.param(delete(8), id="deletion of a channel that only the leader had"),
        pytest.param(end(REMOVE, "b", "i"), id="unsubscribe by another client"),
        pytest.param(end(CLOSE, "x", "i"), id="close by an unknown client"),
        pytest.param(end(REMOVE, "b", "j"), id="unsubscribe while offline"),
        pytest.param(progress("j", [2]), id="progress while offline"),
        pytest.param(progress("x", [2]), id="progress of an unknown subscription"),
        pytest.param(connect("a", "other"), id="duplicate client ID"),
        pytest.param(disconnect("x"), id="disconnect of an unknown client"),
    ],
)
def test_replaying_an_operation_that_the_original_refused_changes_nothing(entry):
    """The original server logs these operations, and refuses or ignores them when it applies them."""
    before = *DURABLE, join("b", "j"), end(CLOSE, "b", "j")
    found, expected = replayed(*before, entry), replayed(*before)
    assert (found.clients, found.channels, found.deletions) == (expected.clients, expected.channels, {})


def test_durables_whose_joined_names_are_equal_collide_as_in_the_original():
    entries = connect("a-foo"), subscribe("a", "i", durable="foo-d"), subscribe("a-foo", "j", durable="d")
    assert list(subscriptions(replayed(*entries))) == ["i"]


@pytest.mark.spec("O530")
@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        pytest.param([subscribe("a", "i", number=1), subscribe("a", "j", number=2)], "ij", id="accepted"),
        pytest.param([subscribe("a", "i", number=1), subscribe("a", "j", number=1)], "j", id="refused"),
        pytest.param([subscribe("a", "i"), subscribe("a", "j")], "ij", id="no IDs"),
        pytest.param(
            [subscribe("a", "i", number=1), subscribe("a", "j", number=1), progress("i", [1])], "ij", id="served later"
        ),
        pytest.param(
            [subscribe("a", "i", durable="d", number=1), subscribe("a", "j", durable="d", number=1)], "j", id="retry"
        ),
        pytest.param(
            [join("a", "i", 1), end(CLOSE, "a", "i"), join("a", "j", 2), join("b", "k", 2)], "jk", id="resumed"
        ),
        pytest.param(
            [of_channel(7, subscribe("a", "i", number=1)), of_channel(6, subscribe("a", "j", number=1))],
            "i",
            id="other channel",
        ),
    ],
)
def test_replay_infers_refused_subscribe_requests_from_reused_subscription_ids(entries, expected):
    """The original server's Raft log also contains the subscribe requests that it refused because of max_subs.

    A refused request does not use up its subscription ID, so the next request has the same ID. A request that resumes a
    durable does not use up its ID either, and must not be taken for a refused one.
    """
    assert "".join(subscriptions(replayed(*entries))) == expected


@pytest.mark.spec("O530")
@pytest.mark.parametrize(
    ("max_subs", "later", "expected"),
    [
        pytest.param(2, [], "ij", id="at the limit"),
        pytest.param(3, [], "ijk", id="below the limit"),
        pytest.param(1, [], "ijk", id="limit was higher"),
        pytest.param(0, [], "ijk", id="limit is unknown"),
        pytest.param(2, [progress("k", [1])], "ijk", id="served"),
        pytest.param(2, [end(CLOSE, "a", "k")], "ijk", id="closed"),
        pytest.param(2, [subscribe("a", "l", number=4)], "ijkl", id="ID was used"),
    ],
)
def test_replay_applies_max_subs_only_if_the_log_does_not_show_whether_a_subscribe_failed(max_subs, later, expected):
    """The original server's Raft log records subscribe requests, but not their results.

    If no later entry reveals the result of a request, the import assumes that it was refused if the channel had exactly
    max_subs subscriptions.
    """
    entries = [subscribe("a", inbox, durable=inbox, number=number) for number, inbox in enumerate("ijk", 1)]
    replay = replayed(*entries, *later, max_subs=max_subs)
    assert "".join(subscriptions(replay)) == expected
    dropped = ["dropped: the original refuses it with max_subs 2"] * ("k" not in expected)
    assert [change.what for change in replay.changes] == dropped


def test_restored_subscriptions_do_not_count_towards_the_limit():
    replay = replayed(subscribe("a", "j", number=2), replay=from_snapshot(sub_state(1, "a", "i")), max_subs=1)
    assert list(subscriptions(replay)) == ["i", "j"]


def test_refused_member_does_not_keep_a_queue_group_online():
    entries = join("a", "i", 1), progress("i", [1]), join("b", "j", 2), disconnect("a"), subscribe("c", "k", number=2)
    assert subscriptions(replayed(*entries)) == {"i": ("", 1, {1}), "k": ("c", 0, set())}


@pytest.mark.spec("O530")
@pytest.mark.parametrize(
    ("held", "entries", "pending"),
    [
        pytest.param([1, 2, 3], [], [1, 2, 3], id="nothing logged"),
        pytest.param([1, 2, 3], [progress("j", [3], [3]), progress("k", [2], [2])], [], id="all finished"),
        pytest.param([1, 2, 3], [progress("j", [1, 3], [3]), progress("k", [2])], [1, 2], id="some finished"),
        pytest.param([1, 2, 3], [progress("k", [2], [2])], [1, 3], id="one recipient not logged"),
        pytest.param([1, 2, 3], [progress("j", acked=[3]), progress("k", acked=[3])], [1, 2], id="only acks logged"),
        pytest.param([3], [progress("k", [3], [3])], [], id="fewer messages than members"),
        pytest.param([1, 2, 3], [end(REMOVE, "b", "j")], [1, 2, 3], id="recipient leaves"),
        pytest.param([1, 2, 3], [end(REMOVE, "b", "j"), progress("k", [3], [3])], [], id="finished after two moves"),
        pytest.param([1, 2, 3], [disconnect("b"), disconnect("c")], [1, 2, 3], id="group goes offline"),
        pytest.param(
            [1, 2, 3], [disconnect("b"), disconnect("c"), progress("k", [2, 3], [3])], [2], id="logged after the close"
        ),
        pytest.param(
            [1, 2],
            [disconnect("b"), disconnect("c"), connect("c"), join("c", "l"), progress("l", [3], [1, 3])],
            [2],
            id="group is resumed",
        ),
        pytest.param([1, 2, 3], [disconnect("b"), end(REMOVE, "c", "k"), join("c", "l")], [], id="group is recreated"),
        pytest.param([1, 2, 3], [delete(), join("c", "l")], [], id="channel is recreated"),
    ],
)
def test_replay_keeps_the_messages_of_a_departed_queue_member_pending(held, entries, pending):
    """The original server passes such messages to the remaining queue members.

    Its Raft log does not say to which, so the import keeps them pending until the log shows the progress of every
    member that may have received one.
    """
    members = join("a", "i"), join("b", "j"), join("c", "k")
    found = subscriptions(replayed(*members, progress("i", held), disconnect("a"), *entries)).values()
    assert sorted(seq for _, _, seqs in found for seq in seqs) == pending
    assert all(seq <= last_sent for _, last_sent, seqs in found for seq in seqs)


def test_queue_group_keeps_the_position_of_a_departed_member():
    entries = join("a", "i"), join("b", "j"), progress("i", [3], [3]), disconnect("a")
    assert subscriptions(replayed(*entries)) == {"j": ("b", 3, set())}


def test_deleted_channel_is_removed():
    replay = replayed(subscribe("a", "i"), delete(7))
    assert (replay.channels, replay.deletions) == ({}, {"foo": 5})


def test_higher_id_recreates_a_channel():
    replay = replayed(*DURABLE, of_channel(8, publish(1)))
    assert (subscriptions(replay), replay.channels["foo"].last_seq, replay.deletions) == ({}, 1, {"foo": 6})


def from_snapshot(*states):
    """Return a replay that starts with the client a, and the channel `foo` with ID 7 and these subscriptions."""
    channel = protobuf("foo", 1, 3, b"", 0, 7) + b"".join(field(4, protobuf(state)) for state in states)
    return Replay(*read_snapshot(snapshot([protobuf("a", "hb")], [channel]), "state.bin"), max_subs=lambda _: 0)


def test_replaying_entries_that_the_snapshot_already_includes_gives_the_same_state():
    """The original server continues to apply entries between choosing a snapshot's index and writing its content."""
    entries = of_channel(5, publish(9)), delete(5), of_channel(7, publish(3)), subscribe("a", "i", number=1)
    replay = replayed(*entries, replay=from_snapshot(sub_state(1, "a", "i", last_sent=2)))
    assert (subscriptions(replay), replay.channels["foo"].last_seq, replay.deletions) == ({"i": ("a", 2, set())}, 3, {})


def test_snapshot_may_repeat_a_subscription_id():
    replay = from_snapshot(sub_state(1, "a", "i"), sub_state(1, "a", "j"), sub_state(1, "a", "j"))
    assert list(subscriptions(replay)) == ["i", "j"]


def test_client_is_registered_with_all_its_fields():
    info = replayed(connect("a", "new", is_replacing=True)).clients["a"]
    assert info.SerializeToString() == protobuf("a", "new", b"conn", 1, 5, 3)


def test_durable_is_kept_if_its_clients_inbox_is_not_utf8():
    assert list(subscriptions(replayed(connect("x", "h\udce9"), subscribe("x", "i", durable="d")))) == ["i"]


def test_entries_before_damage_stay_applied():
    def log():
        entries = connect("a"), connect("b"), publish(1), join("a", "i"), join("b", "j"), progress("i", [1])
        yield from map(RaftOperation.FromString, (*entries, disconnect("a")))
        raise CorruptionError("raft.log", "an entry", "garbage")

    replay = Replay({}, {}, max_subs=lambda _: 0)
    with pytest.raises(CorruptionError):
        replay.run(log)
    assert subscriptions(replay) == {"j": ("b", 1, {1})}
