"""Probes of subscribers that die, hang or are disconnected, in simulated time."""

import pytest

from server.broker.delivery.clients.probes import REPEATS_PER_TICK
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import leading

NEVER_NS = 10**18
KINDS = pytest.mark.parametrize("group", ["", "g"])


@pytest.fixture
def leader():
    with leading(hb_interval_ns=NEVER_NS) as leader:
        yield leader


@pytest.mark.spec("B450")
@KINDS
def test_a_subscriber_that_acks_promptly_or_holds_nothing_is_never_probed(leader, group):
    me = leader.client()
    sub = me.subscribe("foo", "in", group=group)
    for seq in range(1, 30):
        me.publish("foo")
        leader.loop.move(0.45)
        me.ack(sub, seq)
        leader.loop.move(seq % 3)
    assert leader.probes == []


@pytest.mark.spec("B450", "B452")
@KINDS
def test_slow_subscriber_is_probed_once_and_keeps_its_messages(leader, group):
    me = leader.client()
    me.subscribe("foo", "in", group=group)
    me.publish("foo", 2)
    leader.loop.move(29)
    assert [probe.subject for probe in leader.probes] == ["hb.me"]
    assert leader.seqs("in") == [1, 2]


@pytest.mark.spec("B451", "B452")
def test_unreachable_queue_member_stays_registered_but_is_skipped_until_it_is_reachable_again(leader):
    """One message is still tried on the unreachable member when the live one reaches its maxInFlight.

    That message is reassigned when NATS reports no responders.
    """
    live, dead = leader.client("live"), leader.client("dead")
    sub = live.subscribe("foo", "a", group="g", max_in_flight=2)
    dead.subscribe("foo", "b", group="g")
    leader.absent |= {"hb.dead", "b"}
    live.publish("foo", 2)
    leader.loop.move(0.6)
    assert (leader.seqs("a"), leader.seqs("b")) == ([1], [2])
    live.publish("foo", 2)
    assert (leader.seqs("a"), leader.seqs("b")) == ([3, "4r1"], [4])
    live.publish("foo")
    leader.loop.move(5)
    live.ack(sub, 1, 3)
    leader.loop.move(20)
    assert (leader.seqs("a"), leader.seqs("b")) == ([5], [])
    assert "dead" in leader.store.state.clients
    leader.absent.clear()
    leader.loop.move(0.5)
    live.publish("foo")
    assert leader.seqs("b") == [6]


@pytest.mark.spec("B451", "B452")
@KINDS
def test_reconnecting_client_gets_the_undeliverable_messages_as_soon_as_it_returns(leader, group):
    leader.client().subscribe("foo", "in", group=group)
    app = leader.client("app")
    leader.absent |= {"hb.me", "in"}
    for _ in range(3):
        app.publish("foo")
        leader.loop.move(1)
    assert leader.seqs("in") == [1, 2]
    leader.absent.clear()
    leader.loop.move(0.5)
    assert leader.seqs("in") == ["2r1", 3]


@pytest.mark.spec("B451")
@KINDS
@pytest.mark.parametrize("max_deliveries", [0, 3])
@pytest.mark.parametrize("is_acking", [False, True])
def test_client_without_a_heartbeat_subscription_still_gets_new_messages(group, max_deliveries, is_acking):
    """NATS reports no responders for heartbeats to the client, but not for deliveries."""
    with leading(limits=StoreLimits(max_deliveries=max_deliveries), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", group=group, max_in_flight=1 if is_acking else 5)
        leader.absent.add("hb.me")
        for seq in range(1, 6):
            me.publish("foo")
            assert leader.seqs("in") == [seq]
            leader.loop.move(2)
            me.ack(sub, *[seq] * is_acking)


@pytest.mark.spec("B450")
def test_client_that_acks_messages_is_not_closed_for_missed_heartbeats():
    """Its heartbeats may be queued behind a long backlog. It also keeps getting redeliveries."""
    with leading(hb_interval_ns=10**9, hb_timeout_ns=10**9, hb_fail_count=2) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=25)
        leader.silent.add("hb.me")
        me.publish("foo", 10)
        for seq in range(2, 11):
            leader.loop.move(3)
            me.ack(sub, seq)
        assert "1r1" in leader.seqs("in")
        assert "me" in leader.store.state.clients
        leader.loop.move(10)
        assert "me" not in leader.store.state.clients


@pytest.mark.spec("B452")
@pytest.mark.parametrize("max_deliveries", [0, 3])
@pytest.mark.parametrize("state", ["absent", "silent"])
@KINDS
def test_a_lost_liveness_probe_does_not_cause_an_early_redelivery(group, state, max_deliveries):
    """NATS drops the server's extra heartbeat to a subscriber that is still processing the message."""
    with leading(limits=StoreLimits(max_deliveries=max_deliveries), hb_interval_ns=NEVER_NS) as leader:
        leader.client("far").subscribe("foo", "a", group=group)
        near = leader.client("near")
        near.publish("foo")
        near.subscribe("foo", "b", group="g", start=pb.NewOnly)
        getattr(leader, state).add("hb.far")
        leader.loop.move(2)
        getattr(leader, state).clear()
        leader.loop.move(27)
        assert (leader.seqs("a"), leader.seqs("b")) == ([1], [])
        leader.loop.move(1.1)
        assert leader.seqs("a") + leader.seqs("b") == ["1r1"]


@pytest.mark.spec("B452")
@pytest.mark.parametrize(("received", "moved"), [(0, ["1r1", "2r1"]), (1, [])])
def test_message_is_reassigned_early_only_with_proof_that_it_never_arrived(received, moved):
    """The proof is a no-responders status for every delivery since the queue member last responded."""
    with leading(limits=StoreLimits(max_deliveries=3), hb_interval_ns=NEVER_NS) as leader:
        leader.client("dead").subscribe("foo", "a", group="g")
        live = leader.client("live")
        live.publish("foo", received)
        leader.absent |= {"hb.dead", "a"}
        live.publish("foo", 2 - received)
        live.subscribe("foo", "b", group="g")
        leader.loop.move(29)
        assert leader.seqs("b") == moved


@pytest.mark.spec("B268")
@KINDS
def test_overdue_messages_are_redelivered_once_as_soon_as_the_client_answers_a_probe(leader, group):
    me = leader.client()
    me.subscribe("foo", "in", group=group, max_in_flight=2)
    leader.absent |= {"hb.me", "in"}
    me.publish("foo", 3)
    leader.loop.move(35)
    assert leader.seqs("in") == [1, 2, *["1r1", "2r1"] * bool(group)]  # a queue group pauses once these bounce
    count = 1 + bool(group)
    leader.absent.clear()
    leader.loop.move(0.5)
    assert leader.seqs("in") == [f"1r{count}", f"2r{count}"]
    leader.loop.move(29)
    assert leader.seqs("in") == []
    leader.loop.move(1)
    assert leader.seqs("in") == [f"1r{count + 1}", f"2r{count + 1}"]


@pytest.mark.spec("B452")
@KINDS
def test_client_that_answers_heartbeats_15_seconds_late_gets_no_duplicates(leader, group):
    me = leader.client()
    me.subscribe("foo", "in", group=group)
    leader.silent.add("hb.me")
    me.publish("foo", 2)
    leader.loop.move(15)
    for probe in leader.probes:
        leader.answer_request(probe)
    leader.loop.move(10)
    assert leader.seqs("in") == [1, 2]


@pytest.mark.spec("B450", "B451")
def test_new_messages_go_to_other_queue_members_once_a_member_has_exceeded_the_heartbeat_timeout(leader):
    """An older NATS server does not report no responders, so only the timeout detects a dead client."""
    live, dead = leader.client("live"), leader.client("dead")
    live.subscribe("foo", "a", group="g")
    dead.subscribe("foo", "b", group="g")
    leader.silent.add("hb.dead")
    live.publish("foo", 2)
    leader.loop.move(11)
    live.publish("foo", 3)
    assert (leader.seqs("a"), leader.seqs("b")) == ([1, 3, 4, 5], [2])


@pytest.mark.spec("B401", "B450")
def test_time_without_a_leader_lease_does_not_count_towards_a_client_heartbeat_timeout(leader):
    """The leader cannot read the client's reply while its lease has lapsed."""
    live, slow = leader.client("live"), leader.client("slow")
    live.subscribe("foo", "a", group="g")
    sub = slow.subscribe("foo", "b", group="g")
    leader.silent.add("hb.slow")
    live.publish("foo", 2)
    leader.loop.move(1)
    leader.leadership.suspend()
    leader.loop.move(15)
    leader.leadership.resume()
    contact = leader.leadership.components.probes.subscribers[sub.subscription_id].contact
    leader.loop.move(9)
    assert contact.failed_ns is None
    leader.loop.move(2)
    assert contact.failed_ns is not None


@pytest.mark.spec("B450")
def test_client_heartbeat_timeout_starts_only_when_a_liveness_probe_is_actually_sent():
    """A probe that was due while NATS was disconnected gave the client no chance to answer."""
    with leading(hb_interval_ns=NEVER_NS, hb_timeout_ns=400_000_000) as leader:
        client = leader.client("slow")
        sub = client.subscribe("foo", "a", group="g")
        leader.silent.add("hb.slow")
        client.publish("foo", 1)
        leader.nats.is_connected = False
        leader.loop.move(2)
        leader.nats.is_connected = True
        leader.leadership.on_connected()
        contact = leader.leadership.components.probes.subscribers[sub.subscription_id].contact
        leader.loop.move(0.5)
        assert (contact.probes, contact.failed_ns) == (1, None)
        leader.loop.move(0.5)
        assert contact.failed_ns is not None


@pytest.mark.spec("B450")
@pytest.mark.slow
def test_repeated_probes_are_rate_limited_however_many_clients_are_dead(leader):
    for number in range(1500):
        leader.client(f"c{number}").subscribe(f"foo{number % 2}", f"in{number}")
        leader.absent.add(f"hb.c{number}")
    me = leader.client()
    me.publish("foo0")
    me.publish("foo1")
    leader.loop.move(1)
    assert len(leader.probes) == 1500
    leader.probes.clear()
    leader.loop.move(2)
    assert len(leader.probes) <= 21 * REPEATS_PER_TICK
    assert len({probe.subject for probe in leader.probes}) == 1500


@pytest.mark.spec("B450")
def test_500_replies_to_liveness_probes_are_parsed_in_one_loop_iteration(leader):
    """When many clients die together, the no-responders replies must not delay a publish for long."""
    subject = f"{leader.leadership.components.requests.inbox_prefix}.p1-1"
    leader.feed_once(leader.message(subject, b"", "") * 500)
    assert leader.parser._rest == b""


@pytest.mark.spec("B450")
@pytest.mark.parametrize("gap_s", [0.03, 0.1, 0.17])
@pytest.mark.parametrize("acked", [2, 4, 7, 18])
def test_subscriber_that_stops_acking_is_probed_in_time_while_another_continues(leader, acked, gap_s):
    dead, live = leader.client("dead"), leader.client("live")
    stopping, continuing = dead.subscribe("foo", "a"), live.subscribe("foo", "b")
    probed = []
    for seq in range(1, acked + 23):
        live.publish("foo")
        live.ack(continuing, seq)
        if seq <= acked:
            dead.ack(stopping, seq)
        elif seq == acked + 1:
            for delay_s in (0.499, 0.601):
                leader.loop.call_later(delay_s, lambda: probed.append([probe.subject for probe in leader.probes]))
        leader.loop.move(gap_s)
    assert probed == [[], ["hb.dead"]]
