"""Deliberate differences from the original server."""

import re

import pytest

from server.broker.ingest.open_batch import TIMESTAMP_STEP_NS
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.operations import Append, GroupProgress, Progress, Subscribe
from tests.support.clocks.moved_loop import NS
from tests.support.leader.harness import EPOCH_NS, Client, leading

KIB = 1024
HOUR_NS = 3600 * NS
NEVER_NS = 10**18


@pytest.fixture
def leader():
    """Yield a leader that sends no heartbeats."""
    with leading(hb_interval_ns=NEVER_NS) as leader:
        yield leader


def settle(leader):
    """Advance the clock until delivery progress is replicated."""
    leader.loop.move(0.1)


def apply_one(leader):
    """Apply the oldest proposed entry, and run the callbacks that follow from it."""
    leader.log.apply_next()
    leader.loop.run()


# ---- ack inboxes


@pytest.mark.spec("B17", "B16")
def test_ack_inboxes_are_never_reused(leader):
    seen = []
    for _ in range(2):
        me = leader.client()
        for number in range(20):
            durable = "d" if number % 2 else ""
            sub = me.subscribe("foo", "in", durable=durable, group="g" if number % 4 > 1 else "")
            seen.append(sub.ack_inbox)
            me.end("subclose", "foo", "in")
        me.close()
        leader.stop()
        leader.restart()
        leader.take()
    assert len(set(seen)) == 40
    assert {inbox.rpartition(".")[0] for inbox in seen} == {f"_INBOX.{leader.store.state.ack_inbox_token}"}
    assert all(re.fullmatch(r"_INBOX\.[A-Za-z0-9]{22}\.[A-Za-z0-9]{22}", inbox) for inbox in seen)


@pytest.mark.spec("B17", "B367")
def test_ack_inbox_stays_valid_across_a_stop_and_a_crash(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=1)
    old_inbox = sub.ack_inbox
    me.publish("foo", 3)
    leader.stop()
    leader.restart()
    leader.take()
    leader.feed(leader.message(old_inbox, pb.Ack(subject="foo", sequence=1), ""))
    assert leader.seqs("in") == [2]
    settle(leader)
    leader.crash()
    leader.restart()
    leader.take()
    leader.feed(leader.message(old_inbox, pb.Ack(subject="foo", sequence=2), ""))
    assert [one.sequence for one in leader.received("in")] == [3]


@pytest.mark.spec("B17")
def test_all_ack_inboxes_share_one_nats_subscription(leader):
    me = leader.client()
    before = dict(leader.nats.subjects)
    for number in range(30):
        me.subscribe("foo", f"in.{number}")
    assert leader.nats.subjects == before


# ---- names and connection ids


@pytest.mark.spec("B66")
@pytest.mark.parametrize(
    ("name", "error"), [("é" * 127 + "x", ""), ("é" * 128, responses.INVALID_SUBSCRIPTION_REQUEST)]
)
@pytest.mark.parametrize("field", ["durableName", "qGroup"])
def test_durable_and_group_names_are_limited_to_255_bytes_of_utf8(leader, field, name, error):
    leader.feed(leader.client().subscribe_bytes("foo", "in", fields={field: name}))
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == error


@pytest.mark.spec("B46")
def test_shared_connection_id_stays_valid_after_one_client_closes_and_the_leader_restarts(leader):
    one, two = Client(leader, "one"), Client(leader, "two")
    one.conn_id = two.conn_id = b"same"
    one.connect()
    two.connect()
    one.close()
    leader.crash()
    leader.restart()
    leader.take()
    leader.feed(two.ping_bytes())
    assert leader.answer("r.ping.two", pb.PingResponse) == pb.PingResponse()
    two.publish("foo")
    assert [ack.error for ack in leader.pub_acks()] == [""]


# ---- time


@pytest.mark.spec("B203")
@pytest.mark.parametrize("end", ["stop", "crash"])
def test_timestamps_rise_even_if_the_clock_is_set_back_during_a_restart(leader, end):
    me = leader.client()
    me.subscribe("foo", "in")
    me.publish("foo", 2)
    leader.loop.move(5)
    me.publish("foo")
    before = [one.timestamp for one in leader.received("in")]
    getattr(leader, end)()
    leader.wall_offset_ns -= HOUR_NS
    leader.restart()
    leader.take()
    me.publish("foo", 2)
    after = [one.timestamp for one in leader.received("in") if one.sequence > 3]
    assert before == [EPOCH_NS + 1000 * NS + int(2.5e8) + later for later in (0, TIMESTAMP_STEP_NS, 5 * NS)]
    assert after == [before[-1] + TIMESTAMP_STEP_NS, before[-1] + 2 * TIMESTAMP_STEP_NS]
    leader.wall_offset_ns += HOUR_NS
    leader.loop.move(1)
    me.publish("foo")
    assert [one.timestamp > before[-1] for one in leader.received("in")] == [True]


@pytest.mark.spec("B223")
@pytest.mark.parametrize("end", ["applied", "replayed"])
def test_start_position_is_resolved_when_the_request_arrives(leader, end):
    """The log entry holds the resulting sequence, so later changes of the clock or channel have no effect."""
    me = leader.client()
    for _ in range(4):
        me.publish("foo")
        leader.loop.move(10)
    leader.log.is_applying_at_once = False
    leader.nats.is_writable = False
    wish = {"startTimeDelta": 15 * NS}
    leader.feed(me.subscribe_bytes("foo", "in", start=pb.TimeDeltaStart, fields=wish))
    (entry,) = leader.log.proposed
    assert [one.last_sent for one in entry.operations if isinstance(one, Subscribe)] == [3]
    leader.log.apply_next()
    leader.log.is_applying_at_once = True
    if end == "replayed":
        leader.crash()
        leader.wall_offset_ns += HOUR_NS
        leader.nats.is_writable = True
        leader.restart()
    else:
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.run()
    assert [one.sequence for one in leader.received("in")] == [4]


# ---- messages


@pytest.mark.spec("B205", "B93")
def test_refused_publishes_do_not_affect_the_valid_ones_in_the_same_entry():
    with leading(limits=StoreLimits(max_channels=3)) as leader:
        leader.nats.max_payload = 10 * KIB
        leader.leadership.on_connected()
        me, stranger = leader.client(), Client(leader, "stranger")
        leader.log.is_applying_at_once = False
        me.publish("first")  # in flight, so that all the others share the next entry
        leader.feed(
            me.publish_bytes("a", b"1", "good1")
            + me.publish_bytes("A", b"x", "case")
            + me.publish_bytes("b", b"1", "good2")
            + me.publish_bytes("too-many", b"x", "limit")
            + me.publish_bytes("a", b"x" * 10_215, "size")  # 10 KiB as received, one byte more as stored
            + stranger.publish_bytes("a", b"x", "sender")
            + me.publish_bytes("a", b"2", "good3")
            + me.publish_bytes("b", b"2", "good4")
        )
        while leader.log.proposed:
            apply_one(leader)
        errors = {ack.guid: ack.error for ack in leader.pub_acks() if ack.error}
        assert errors == {
            "case": responses.case_conflict("A", "a"),
            "limit": responses.TOO_MANY_CHANNELS,
            "size": responses.MAX_PAYLOAD,
            "sender": responses.INVALID_PUBLISH,
        }
        leader.log.is_applying_at_once = True
        appends = [
            (one.channel_id, one.first_seq, one.count) for one in leader.log.applied[-1] if isinstance(one, Append)
        ]
        assert sorted(appends) == sorted((leader.channel(name).channel_id, 1, 2) for name in ("a", "b"))
        for name in ("a", "b"):
            me.subscribe(name, f"in.{name}")
            assert [one.data for one in leader.received(f"in.{name}")] == [b"1", b"2"]


@pytest.mark.spec("B97")
def test_largest_accepted_message_still_fits_the_max_payload_when_redelivered(leader):
    leader.nats.max_payload = 10 * KIB
    leader.leadership.on_connected()
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    accepted = 0
    for size in range(10 * KIB - 150, 10 * KIB):
        me.publish("foo", 1, b"x" * size)
        accepted += [ack.error for ack in leader.pub_acks()] == [""]
    assert 0 < accepted < 150
    assert len(leader.take("in")) == accepted
    sub = next(iter(leader.store.state.subscriptions.values()))
    counts = leader.leadership.components.delivery.dispatchers[sub.subscription_id].window.counts
    counts.update(dict.fromkeys(range(1, accepted + 1), 2**32 - 2))
    leader.loop.move(1)
    frames = leader.take("in")
    assert len(frames) == accepted
    assert max(len(frame.payload) for frame in frames) <= 10 * KIB


@pytest.mark.spec("B267")
def test_pending_messages_that_a_limit_removed_are_replicated_as_acked():
    with leading(limits=StoreLimits(max_msgs=2), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", max_in_flight=2, ack_wait_s=1)
        me.publish("foo", 2)
        me.publish("foo", 2)
        leader.take()
        leader.loop.move(1.1)
        assert leader.seqs("in") == [3, 4]
        settle(leader)
        assert (sub.last_sent, sub.floor) == (4, 2)


# ---- texts


@pytest.mark.spec("B124")
def test_error_texts_for_clients_contain_no_paths_or_addresses(leader):
    texts = (responses.MESSAGE_UNREADABLE, responses.WAITED_TOO_LONG, responses.LOW_DISK_SPACE, responses.FULL_STORE)
    assert [text for text in texts if not re.fullmatch(r"stan: [a-z ,]+", text)] == []


# ---- progress and crashes


@pytest.mark.spec("B253")
def test_acks_of_one_read_are_replicated_as_one_operation_in_the_next_entry(leader):
    me, you = leader.client("me"), leader.client("you")
    sub = me.subscribe("foo", "in")
    me.publish("foo", 50)
    settle(leader)
    leader.log.applied.clear()
    leader.feed(me.ack_bytes(sub, *range(1, 21), 30, 31, 40) + you.publish_bytes("bar"))
    progress = [one for one in leader.log.applied[0] if isinstance(one, Progress)]
    assert progress == [Progress(sub.subscription_id, 50, 20, ((30, 31), (40, 40)))]


@pytest.mark.spec("B366", "B394.3")
@pytest.mark.parametrize("group", ["", "g"])
def test_crash_repeats_only_the_acked_messages_whose_acks_were_not_replicated(leader, group):
    me = leader.client()
    sub = me.subscribe("foo", "in", group=group)
    me.publish("foo", 20)
    me.ack(sub, *range(1, 16))
    settle(leader)
    me.ack(sub, 16, 17)  # waits for its entry when the server dies
    leader.log.is_applying_at_once = False
    leader.crash()
    leader.log.is_applying_at_once = True
    leader.take()
    leader.loop.move(60)
    leader.restart()
    assert leader.seqs("in") == ["16r1", "17r1", "18r1", "19r1", "20r1"]


@pytest.mark.spec("B366", "B394.2", "B420")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("committed", [0, 1])
def test_every_message_that_is_repeated_after_a_crash_is_flagged(leader, group, committed):
    me = leader.client()
    me.subscribe("foo", "in", group=group)
    settle(leader)
    me.publish("foo", 30)
    assert leader.seqs("in") == list(range(1, 31))
    leader.log.is_applying_at_once = False
    leader.loop.move(0.02)  # progress is proposed
    assert any(isinstance(one, Progress | GroupProgress) for one in leader.log.proposed[-1].operations)
    leader.leadership.end()
    leader.log.crash(committed=committed)
    leader.loop.run()
    leader.take()
    leader.log.is_applying_at_once = True
    leader.loop.move(60)
    leader.restart()
    assert leader.seqs("in") == [f"{seq}r1" for seq in range(1, 31)]
    me.publish("foo")
    leader.loop.move(60)
    assert 31 in {one.sequence for one in leader.received("in")}


# ---- queue groups


@pytest.mark.spec("B308")
def test_a_member_filled_by_redeliveries_does_not_hold_up_new_messages(leader):
    me = leader.client()
    narrow = me.subscribe("foo", "narrow", group="g", max_in_flight=1)
    me.subscribe("foo", "wide", group="g", max_in_flight=100)
    leaving = me.subscribe("foo", "leaving", group="g", max_in_flight=100)
    me.publish("foo", 9)
    me.ack(narrow, *leader.seqs("narrow"))
    me.end("subclose", "foo", leaving.ack_inbox)
    leader.loop.move(0.2)
    assert len(leader.seqs("narrow")) >= 1  # reassigned to it (B311), so it is full without a new message
    leader.seqs("wide")
    for seq in (10, 11, 12):
        me.publish("foo")
        assert (leader.seqs("narrow"), leader.seqs("wide")) == ([], [seq])
    assert leader.delivery().waiting == 0


@pytest.mark.spec("B313")
def test_no_message_is_lost_if_the_server_crashes_right_after_a_queue_member_closes(leader):
    """The original server loses messages in this scenario."""
    me = leader.client()
    closing = me.subscribe("foo", "closing", group="g")
    me.publish("foo", 25)
    assert len(leader.seqs("closing")) == 25
    staying = me.subscribe("foo", "staying", group="g")
    settle(leader)
    me.publish("foo", 9)
    assert len(leader.seqs("staying")) == 9
    leader.log.is_applying_at_once = False
    leader.feed(me.end_bytes("subclose", "foo", closing.ack_inbox))
    leader.log.apply_next()
    leader.crash()
    leader.log.is_applying_at_once = True
    leader.restart()
    leader.loop.move(60)
    found = {one.sequence: one.redelivered for one in leader.received("staying")}
    assert found == dict.fromkeys(range(1, 35), True)
    assert leader.seqs("closing") == []
    me.ack(staying, *range(1, 35))
    assert leader.delivery().pending == 0


@pytest.mark.spec("B394.1")
def test_all_messages_pending_at_two_members_are_redelivered_after_a_crash(leader):
    me = leader.client()
    small = me.subscribe("foo", "small", group="g", max_in_flight=50)
    me.subscribe("foo", "large", group="g", max_in_flight=1000)
    for count in (60, 60, 50):
        me.publish("foo", count)
        leader.loop.move(0.015)
    held = len(leader.seqs("small")), len(leader.seqs("large"))
    assert held == (50, 120)
    leader.crash()
    leader.loop.move(60)
    leader.restart()
    leader.loop.move(1)
    messages = leader.received("small") + leader.received("large")
    assert {one.sequence for one in messages} == set(range(1, 171))
    assert all(one.redelivered for one in messages)
    assert small.group_id in leader.store.state.groups
