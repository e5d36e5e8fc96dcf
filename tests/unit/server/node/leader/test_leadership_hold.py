"""A leader whose lease has lapsed suspends its output until the lease is renewed (B401)."""

import asyncio
from types import SimpleNamespace

import pytest

from server.broker.delivery.plain import PlainDispatcher
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from server.runtime.time_slices import TIME_SLICE_NS
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, leading

S = 10**9


def hold(leader, way="told"):
    """Let the lease lapse. With `way="told"` the node notifies the leadership; otherwise a lease check finds out."""
    leader.is_confirmed = False
    if way == "told":
        leader.leadership.suspend()


def release(leader):
    leader.is_confirmed = True
    leader.leadership.resume()
    leader.loop.run()


def errors(leader):
    return [(ack.guid, ack.error) for ack in leader.pub_acks()]


# ---- suspended output


@pytest.mark.spec("B401")
def test_nothing_is_read_while_suspended(leader):
    leader.leadership.suspend()
    assert not leader.nats.is_reading
    leader.leadership.suspend()
    release(leader)
    assert leader.nats.is_reading


@pytest.mark.spec("B401")
def test_reading_resumes_only_when_both_backpressure_and_suspension_have_ended(leader, monkeypatch):
    monkeypatch.setattr("server.broker.ingest.backpressure.WAITING_MAX_BYTES", 10_000)
    monkeypatch.setattr("server.broker.ingest.batches.BATCH_MAX_BYTES", 10_000)
    me = leader.client()
    for hold_ends_first in (True, False):
        leader.log.is_applying_at_once = False
        me.publish("foo")
        me.publish("foo", 1, b"x" * 20_000)
        leader.leadership.suspend()
        if hold_ends_first:
            release(leader)
            assert not leader.nats.is_reading
            leader.log.apply_next()
        else:
            leader.log.apply_next()
            assert not leader.nats.is_reading
            release(leader)
        assert leader.nats.is_reading
        leader.log.apply_next()


@pytest.mark.spec("B401")
@pytest.mark.parametrize("way", ["told", "found out"])
@pytest.mark.parametrize("group", ["", "g"])
def test_deliveries_and_redeliveries_wait_until_the_lease_is_renewed(leader, way, group):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1, group=group)
    me.publish("foo", 2)
    assert leader.seqs("in") == [1, 2]
    leader.log.is_applying_at_once = False
    me.publish("foo", 2)
    leader.take()
    hold(leader, way)
    leader.log.apply_next()
    leader.leadership.on_connected()
    leader.leadership.on_writable()
    leader.loop.move(10)
    assert leader.seqs("in") == []
    leader.log.is_applying_at_once = True
    release(leader)
    assert leader.seqs("in") == ["1r1", "2r1", 3, 4]
    leader.loop.move(1)
    assert leader.seqs("in") == ["1r2", "2r2", "3r1", "4r1"]


@pytest.mark.spec("B401")
def test_redelivery_timer_sends_nothing_while_the_leader_lease_has_lapsed(leader):
    """After a pause of the process, this timer can fire before the node notices that the lease has lapsed."""
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo")
    leader.loop.move(0.5)
    leader.take()
    leader.is_confirmed = False
    leader.loop.move(0.6)
    assert leader.seqs("in") == []
    assert not leader.nats.is_reading
    release(leader)
    assert leader.seqs("in") == ["1r1"]


@pytest.mark.spec("B401")
@pytest.mark.parametrize("event", ["on_connected", "on_writable"])
def test_lease_is_checked_when_the_nats_connection_becomes_usable_again(leader, event):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.nats.is_writable = False
    me.publish("foo")
    leader.take()
    leader.nats.is_writable = True
    leader.is_confirmed = False
    getattr(leader.leadership, event)()
    leader.loop.run()
    assert leader.take() == []
    release(leader)
    assert leader.seqs("in") == [1]


@pytest.mark.spec("B401")
@pytest.mark.parametrize("what", ["backlog", "acks", "watchdog"])
def test_every_kind_of_scheduled_delivery_checks_the_lease_first(leader, what):
    served = []
    stream = SimpleNamespace(key=99, serve=lambda: served.append("backlog"), deliver=lambda: served.append("acks"))
    leader.is_confirmed = False
    scheduler = leader.leadership.components.scheduler
    if what != "watchdog":
        (scheduler.wake if what == "backlog" else scheduler.wake_acked)(stream)
    leader.loop.move(1.1)
    assert leader.leadership.shell.is_suspended
    assert served == []
    release(leader)
    assert served == ([] if what == "watchdog" else [what])


@pytest.mark.spec("B401")
def test_queued_frames_are_sent_after_the_renewal_or_dropped_with_the_leadership(leader):
    for is_lost in (False, True):
        leader.leadership.shell.output.send("one", b"1")
        leader.leadership.suspend()
        leader.loop.move(1)
        assert leader.take() == []
        if is_lost:
            leader.lose()
        else:
            release(leader)
        assert [frame.subject for frame in leader.take()] == ([] if is_lost else ["one"])


@pytest.mark.spec("B401")
def test_replies_to_committed_operations_are_sent_while_the_lease_has_lapsed(leader):
    """A committed result is valid whichever node is the leader. Deliveries are still held back."""
    me = leader.client()
    leader.log.is_applying_at_once = False
    leader.feed(me.publish_bytes("foo") + me.subscribe_bytes("foo", "in"))
    me.publish("foo")
    hold(leader)
    leader.log.apply_next()
    assert errors(leader) == [("g", "")]
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == ""
    assert leader.take() == []
    assert leader.log.proposed == []
    leader.log.is_applying_at_once = True
    release(leader)
    assert leader.seqs("in") == [1, 2]


@pytest.mark.spec("B400")
def test_nothing_is_proposed_while_suspended(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    leader.feed(me.publish_bytes("foo", guid="sent"))
    leader.feed(me.publish_bytes("foo", guid="open") + me.close_bytes())
    hold(leader)
    leader.loop.move(1)
    leader.leadership.finish_iteration()
    assert len(leader.log.proposed) == 1
    leader.lose()
    assert sorted(errors(leader)) == [("open", responses.NOT_LEADER), ("sent", responses.OUTCOME_UNKNOWN)]
    assert leader.answer("r.close.me", pb.CloseResponse).error == responses.NOT_LEADER


# ---- a socket read before the node has noticed the lapse


def read_in_doubt(leader, me, sub):
    """Feed the leader every kind of client request after its lease has lapsed, but before the node has noticed."""
    leader.log.is_applying_at_once = False
    leader.feed(me.publish_bytes("foo", guid="sent"))
    leader.feed(me.publish_bytes("foo", guid="open") + me.subscribe_bytes("foo", "in.open"))
    data = (
        me.publish_bytes("foo", guid="doubt")
        + me.publish_bytes("foo", guid="")  # refused on receipt
        + Client(leader, "stranger").ping_bytes()
        + Client(leader, "you").connect_bytes()
        + me.subscribe_bytes("foo", "in.doubt")
        + me.ack_bytes(sub, 1)
        + me.end_bytes("subclose", "foo", "nobody")
        + Client(leader, "me", "hb.other").connect_bytes()
        + me.close_bytes()
    )
    leader.take()
    leader.is_confirmed = False
    leader.feed(data)
    leader.loop.move(0.01)
    assert leader.take() == []
    assert not leader.nats.is_reading


@pytest.mark.spec("B401")
def test_requests_read_after_the_lapse_are_answered_in_order_after_the_renewal(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=1)
    me.publish("foo", 2)
    read_in_doubt(leader, me, sub)
    leader.log.is_applying_at_once = True
    while leader.log.proposed:
        leader.log.apply_next()
    leader.take()
    release(leader)
    assert errors(leader) == [("", responses.INVALID_PUBLISH), ("open", ""), ("doubt", "")]
    assert leader.answer("r.ping.stranger", pb.PingResponse).error == responses.CLIENT_REPLACED
    assert leader.answer("r.connect.you", pb.ConnectResponse).error == ""
    assert leader.answer("r.sub.in.open", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.sub.in.doubt", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.subclose.nobody", pb.SubscriptionResponse).error == responses.INVALID_SUBSCRIPTION
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""
    leader.loop.move(0.5)
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == ""


def test_many_held_requests_are_handled_in_time_slices_and_in_order(leader):
    leader.client()
    hold(leader)
    pings = [leader.message(f"_STAN.discover.{CLUSTER_ID}.pings", b"", f"r.{number}") for number in range(7)]
    handled = []

    def handler(message):
        handled.append(message.reply)
        leader.loop.now_ns += TIME_SLICE_NS // 2

    leader.leadership.listener._handlers = dict.fromkeys(leader.leadership.listener._handlers, handler)
    for ping in pings[:6]:
        leader.feed(ping)
    assert handled == []
    leader.is_confirmed = True
    leader.leadership.resume()
    assert len(handled) == 2
    assert leader.leadership.shell.is_catching_up
    leader.feed(pings[6], runs=False)
    leader.loop.run()
    assert handled == [b"r.%d" % number for number in range(7)]
    assert not leader.leadership.shell.is_catching_up


@pytest.mark.spec("B401")
@pytest.mark.parametrize("is_told_first", [True, False])
def test_requests_read_after_the_lease_lapsed_get_no_reply_if_leadership_is_lost(leader, is_told_first):
    """The real leader may have received them too, and an error from this node could contradict its reply."""
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=1)
    me.publish("foo", 2)
    read_in_doubt(leader, me, sub)
    leader.lose(is_told_first=is_told_first)
    leader.loop.move(60)
    assert sorted(errors(leader)) == [("open", responses.NOT_LEADER), ("sent", responses.OUTCOME_UNKNOWN)]
    assert leader.answer("r.sub.in.open", pb.SubscriptionResponse).error == responses.NOT_LEADER
    assert leader.take() == []
    leader.log.is_applying_at_once = leader.is_confirmed = True
    leader.regain()
    assert leader.store.state.clients.keys() == {"me"}
    assert leader.channel("foo").last_seq == 2


@pytest.mark.spec("B401")
def test_publish_that_starts_a_batch_after_the_lease_lapsed_gets_no_error_reply(leader):
    """Another leader may have stored that publish, so this node must not report a failure."""
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    me.publish("foo")
    leader.log.apply_next()  # seals the second one, between two reads
    leader.take()
    leader.is_confirmed = False
    leader.feed(me.publish_bytes("foo", guid="doubt"))
    leader.lose()
    assert errors(leader) == [("g000000", responses.OUTCOME_UNKNOWN)]


@pytest.mark.spec("B401")
def test_output_resumes_if_the_lease_is_renewed_before_the_node_notices_the_lapse(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.is_confirmed = False
    me.publish("foo")
    assert leader.take() == []
    leader.is_confirmed = True
    leader.loop.move(0.1)
    assert leader.seqs("in") == [1]
    assert leader.nats.is_reading


@pytest.mark.spec("B401")
def test_held_requests_survive_a_renewal_that_is_followed_by_another_lapse(leader):
    me = leader.client()
    leader.is_confirmed = False
    leader.feed(me.publish_bytes("foo", guid="one") + me.ping_bytes() + me.close_bytes())
    leader.leadership.resume()
    leader.loop.run()
    assert leader.take() == []
    assert not leader.nats.is_reading
    release(leader)
    assert errors(leader) == [("one", "")]
    assert leader.answer("r.ping.me", pb.PingResponse).error == ""
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""


def test_number_of_lease_checks_does_not_depend_on_the_number_of_messages(leader):
    """The leader lease is checked once for each socket read, applied entry, callback and write to NATS."""
    me = leader.client()
    subs = [me.subscribe("foo", f"in{number}") for number in range(10)]
    me.publish("foo", 5)
    data = b"".join(me.publish_bytes("foo", guid=f"g{i:06d}") for i in range(200))
    data += b"".join(me.ack_bytes(sub, 1, 2, 3) for sub in subs)
    leader.log.is_applying_at_once = False
    leader.confirm_count = 0
    leader.feed(data)
    assert leader.confirm_count == 1
    leader.log.apply_next(runs=False)
    assert leader.confirm_count == 2
    leader.loop.turn()
    assert leader.confirm_count == 4


def slow_propose(leader):
    """Make every later proposal take so long that the lease lapses."""
    propose = leader.leadership.shell.raft.propose

    def slowly(parts, done, encoded_from):
        leader.is_confirmed = False
        return propose(parts, done, encoded_from)

    leader.leadership.shell.raft = SimpleNamespace(propose=slowly)


@pytest.mark.spec("R7", "B401")
def test_deliveries_are_held_if_the_lease_lapses_during_a_slow_disk_write(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    me.publish("foo")
    me.publish("foo")  # waits for the first
    leader.take()
    slow_propose(leader)
    leader.log.apply_next()  # proposes the second, then would deliver the first
    assert leader.seqs("in") == []
    release(leader)
    assert leader.seqs("in") == [1]


@pytest.mark.spec("R7", "B401")
def test_delivery_waits_if_the_lease_lapses_while_the_ack_that_allows_it_is_processed(leader):
    """The ack is read together with a publish, and proposing that publish takes longer than the lease."""
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=1)
    me.publish("foo", 2)
    assert leader.seqs("in") == [1]
    leader.log.is_applying_at_once = False
    slow_propose(leader)
    leader.feed(me.ack_bytes(sub, 1) + me.publish_bytes("foo", guid="g"))
    assert leader.seqs("in") == []
    release(leader)
    assert leader.seqs("in") == [2]


@pytest.mark.spec("R7", "B401", "B420")
def test_buffered_delivery_is_dropped_if_the_leader_is_replaced_before_it_is_written(leader, monkeypatch):
    """The process is paused after it has put the delivery into the output buffer, which the PubAck shares."""
    me = leader.client()
    me.subscribe("foo", "in")
    send_new = PlainDispatcher.send_new

    def send_and_lapse(*arguments):
        send_new(*arguments)
        leader.is_confirmed = False

    monkeypatch.setattr(PlainDispatcher, "send_new", send_and_lapse)
    me.publish("foo")
    leader.lose()
    assert [ack.error for ack in leader.pub_acks()] == [""]
    assert leader.seqs("in") == []


# ---- clocks


@pytest.mark.spec("B401")
def test_client_heartbeats_are_neither_sent_nor_timed_out_while_the_lease_has_lapsed():
    """Answers cannot be read, so outstanding heartbeats get their full timeout again after the renewal."""
    with leading(hb_interval_ns=10 * S, hb_timeout_ns=S, hb_fail_count=0) as leader:
        for client_id in "abc":
            leader.client(client_id)
            leader.loop.move(1)
        leader.loop.move(7.5)  # a's heartbeat is under way
        (beat,) = leader.take()
        hold(leader)
        leader.loop.move(60)
        assert leader.take() == []
        assert leader.store.state.clients.keys() == set("abc")
        release(leader)
        beats = leader.take()
        assert [frame.subject for frame in beats] == ["hb.b", "hb.c"]
        leader.loop.move(0.9)
        assert leader.store.state.clients.keys() == set("abc")
        for frame in (beat, *beats):
            leader.answer_request(frame)
        leader.loop.move(5)
        assert leader.store.state.clients.keys() == set("abc")
        leader.loop.move(20)
        assert leader.store.state.clients == {}


@pytest.mark.spec("B401")
@pytest.mark.parametrize("is_due", ["heartbeat", "answer"])
def test_heartbeat_timers_neither_send_nor_close_a_client_once_the_lease_has_lapsed(is_due):
    """After a pause of the process, such a timer can fire before the node notices the lapse."""
    with leading(hb_interval_ns=10 * S, hb_timeout_ns=S, hb_fail_count=0) as leader:
        leader.client()
        if is_due == "answer":
            leader.loop.move(10.5)
            assert len(leader.take("hb.me")) == 1
        leader.is_confirmed = False
        leader.loop.move(15)
        assert leader.take() == []
        assert "me" in leader.store.state.clients
        release(leader)
        assert len(leader.take("hb.me")) == (is_due == "heartbeat")
        leader.loop.move(1.1)
        assert leader.store.state.clients == {}


@pytest.mark.spec("B50", "B401")
def test_check_of_a_duplicate_client_id_does_not_time_out_while_the_lease_has_lapsed(leader):
    """The existing client's reply may be waiting unread, so the new connection must not replace it."""
    leader.client()
    leader.feed(Client(leader, "me", "hb.new").connect_bytes())
    (probe,) = leader.take("hb.me")
    hold(leader)
    leader.loop.move(10)
    release(leader)
    leader.loop.move(0.4)
    leader.answer_request(probe)
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == responses.DUPLICATE_CLIENT_ID
    assert leader.store.state.clients["me"].heartbeat_inbox == "hb.me"


@pytest.mark.spec("B336", "B401")
@pytest.mark.parametrize("way", ["told", "found out"])
def test_channel_is_not_deleted_as_inactive_while_the_lease_has_lapsed(way):
    """Publishes to the channel may be waiting unread."""
    with leading(limits=StoreLimits(max_inactivity_ns=10 * S)) as leader:
        me = leader.client()
        me.publish("foo")
        leader.loop.move(9)
        hold(leader, way)
        leader.loop.move(20)
        assert leader.log.proposed == []
        release(leader)
        me.publish("foo")
        leader.loop.move(9)
        assert leader.channel("foo").last_seq == 2
        leader.loop.move(2)
        assert "foo" not in leader.store.state.channels


@pytest.mark.spec("B336", "B401")
def test_deletion_of_inactive_channels_is_postponed_after_a_lapsed_lease_is_renewed():
    """The delay lets the leader read the publishes that arrived while the lease had lapsed."""
    with leading(limits=StoreLimits(max_inactivity_ns=10 * S)) as leader:
        leader.client().publish("foo")
        leader.loop.move(9.95)
        hold(leader)
        leader.loop.move(0.04)
        release(leader)
        leader.log.is_applying_at_once = False
        leader.loop.move(0.05)
        assert leader.log.proposed == []
        leader.loop.move(0.1)
        assert len(leader.log.proposed) == 1


# ---- suspension while a leadership begins or ends


def begun_and_held(leader, waits):
    """Start a leadership, suspend it after `waits` of its waits, and return its task."""
    leader.log.is_applying_at_once = False
    if waits == 0:
        leader.is_confirmed = False
    task = leader.begun()
    if waits == 0:
        leader.leadership.suspend()
        return task
    if waits == 2:
        leader.nats.is_answering = False
        leader.log.apply_next()
        leader.loop.move(1)
    hold(leader)
    return task


@pytest.mark.spec("B134", "B401")
@pytest.mark.parametrize("waits", [0, 1, 2])
@pytest.mark.parametrize("ends", ["release", "lose"])
def test_a_leadership_suspended_during_its_start_serves_only_after_the_renewal(waits, ends):
    leader = Leader()
    try:
        leader.is_clustered = True
        task = begun_and_held(leader, waits)
        leader.log.is_applying_at_once = True
        if leader.log.proposed:
            leader.log.apply_next()
        leader.loop.move(10)
        assert not task.done()
        assert not leader.leadership.is_serving
        if ends == "lose":
            leader.lose()
            leader.loop.run()
            assert task.cancelled()
            assert leader.nats.subjects == {}
            assert leader.loop.timers() == []
            assert leader.nats.is_reading
            leader.nats.is_answering = leader.is_confirmed = True
            leader.regain()
        else:
            release(leader)
            leader.nats.answer_barriers()
            leader.loop.run()
            assert task.done()
        assert leader.leadership.is_serving
        me = leader.client()
        me.subscribe("foo", "in")
        me.publish("foo")
        assert leader.seqs("in") == [1]
        assert leader.loop.errors == []
    finally:
        leader.store.close()


@pytest.mark.spec("B395", "B401")
@pytest.mark.parametrize("way", ["told", "found out"])
def test_losing_leadership_while_suspended_does_not_affect_the_next_leadership(leader, way):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo")
    leader.take()
    hold(leader, way)
    leader.loop.move(2)
    old = leader.leadership
    leader.lose()
    assert leader.nats.is_reading
    assert leader.loop.timers() == []
    leader.loop.move(5)
    assert leader.take() == []
    leader.is_confirmed = True
    leader.regain()
    old.resume()
    assert leader.seqs("in") == ["1r1"]


@pytest.mark.spec("O234", "B401")
def test_stop_while_suspended_completes_after_the_renewal(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    me.publish("foo", 3)
    hold(leader)
    task = asyncio.Task(leader.leadership.stop(), loop=leader.loop)
    leader.loop.move(1)
    assert not task.done()
    release(leader)
    leader.nats.answer_barriers()
    leader.loop.move(1)
    assert task.done()
    assert leader.store.state.progress_is_exact


@pytest.mark.spec("O234", "B401")
def test_suspension_during_a_stop_does_not_prevent_the_final_deliveries(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    me.publish("foo", 2)
    task = asyncio.Task(leader.leadership.stop(), loop=leader.loop)
    leader.loop.run()
    hold(leader)
    release(leader)
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert task.done()
    assert leader.seqs("in") == [1, 2]
