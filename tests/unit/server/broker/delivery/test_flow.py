"""Flow control: delivery keeps pace with NATS and the log, and starves no subscription."""

import pytest

from server.broker.delivery import context as context_module
from server.broker.delivery import dispatcher as dispatcher_module
from server.config.models.file_store import FileOptions
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from store.persistence.reads import StoreReader
from tests.support.leader.harness import damage, leading

KIB = 1024


def seqs_in_order(leader, *inboxes):
    """Return the inbox and sequence of every delivery since the last call."""
    return [
        (frame.subject, pb.MsgProto.FromString(frame.payload).sequence)
        for frame in leader.take()
        if frame.subject in inboxes
    ]


# ---- NATS is disconnected, or the write buffer is full


@pytest.mark.spec("B236")
def test_messages_are_held_while_nats_is_disconnected_and_then_sent_unflagged(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    me.publish("foo", 3)
    leader.nats.is_connected = False
    leader.log.apply_next()
    leader.loop.move(1)
    assert leader.delivery().pending == 0
    leader.nats.is_connected = True
    leader.leadership.on_connected()
    leader.loop.run()
    assert leader.seqs("in") == [1, 2, 3]
    assert sub.last_sent == 0


@pytest.mark.spec("B236")
def test_a_redelivery_that_is_due_while_nats_is_disconnected_is_sent_on_reconnect(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 2)
    leader.seqs("in")
    leader.nats.is_connected = False
    leader.loop.move(10)
    leader.nats.is_connected = True
    leader.leadership.on_connected()
    leader.loop.run()
    assert leader.seqs("in") == ["1r1", "2r1"]
    leader.loop.move(1)
    assert leader.seqs("in") == ["1r2", "2r2"]


@pytest.mark.spec("B236")
def test_redelivery_continues_without_duplicates_when_the_write_buffer_drains(leader, monkeypatch):
    monkeypatch.setattr(context_module, "FLUSH_BYTES", 100)
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    for _ in range(4):
        me.publish("foo", 1, b"x" * 100)
        leader.loop.move(0.008)
    leader.take()
    leader.nats.on_write = lambda: setattr(leader.nats, "is_writable", False)
    leader.loop.move(1)
    got = leader.seqs("in")
    assert len(got) < 4
    for _ in range(4):
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.run()
    assert got + leader.seqs("in") == ["1r1", "2r1", "3r1", "4r1"]


@pytest.mark.spec("B236")
def test_a_full_write_buffer_stops_delivery_until_it_drains(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.nats.is_writable = False
    me.publish("foo", 3)
    assert leader.seqs("in") == []
    leader.nats.is_writable = True
    leader.leadership.on_writable()
    leader.loop.run()
    assert leader.seqs("in") == [1, 2, 3]


def test_size_of_one_write_to_nats_is_bounded_however_many_subscriptions_there_are(leader):
    """Without the bound, one loop iteration could write far past the high-water mark of the NATS connection."""
    me = leader.client()
    for number in range(40):
        me.subscribe("foo", f"in.{number}")
    writes = leader.nats.writes
    writes.clear()
    me.publish("foo", 8, b"x" * 120 * KIB)
    assert max(map(len, writes)) <= context_module.FLUSH_BYTES + dispatcher_module.STEP_MAX_BYTES + 200 * KIB
    assert sum(map(len, writes)) > 40 * 8 * 120 * KIB


@pytest.mark.spec("B241")
def test_a_nearly_full_write_buffer_starves_no_subscription(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 5 * KIB)
    monkeypatch.setattr(context_module, "FLUSH_BYTES", 5 * KIB)
    me = leader.client()
    me.publish("foo", 100, b"x" * KIB)
    leader.nats.is_writable = False
    for number in range(6):
        me.subscribe("foo", f"in.{number}")
    leader.take()
    leader.nats.on_write = lambda: setattr(leader.nats, "is_writable", False)
    for _ in range(12):
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.run()
    counts = [len(leader.seqs(f"in.{number}")) for number in range(6)]
    assert min(counts) > 0
    assert max(counts) <= 3 * min(counts)


def test_idle_subscriptions_are_not_examined_when_the_nats_connection_becomes_writable(leader):
    me = leader.client()
    for number in range(50):
        me.subscribe("idle", f"idle.{number}")
    me.subscribe("foo", "in")
    calls, _ = damage(leader, ())
    leader.nats.is_writable = False
    me.publish("foo")
    leader.nats.is_writable = True
    looks = count_looks(leader)
    leader.leadership.on_writable()
    leader.loop.run()
    assert leader.seqs("in") == [1]
    assert len(looks) < 20
    assert calls == [1]


def count_looks(leader):
    """Return a list that records each later access of the delivery scheduler to its shell."""
    looks = []
    scheduler = leader.leadership.components.scheduler
    shell = scheduler.shell

    class Shell:
        def __getattr__(self, name):
            looks.append(name)
            return getattr(shell, name)

    scheduler.shell = Shell()
    return looks


# ---- fairness


@pytest.mark.spec("B241")
def test_subscriptions_with_long_backlogs_are_served_in_alternating_time_slices(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 3 * KIB)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    me = leader.client()
    me.publish("foo", 30, b"x" * KIB)
    leader.nats.is_writable = False
    me.subscribe("foo", "one")
    me.subscribe("foo", "two")
    leader.take()
    leader.nats.is_writable = True
    leader.leadership.on_writable()
    leader.loop.run()
    order = seqs_in_order(leader, "one", "two")
    assert [seq for inbox, seq in order if inbox == "one"] == list(range(1, 31))
    assert [seq for inbox, seq in order if inbox == "two"] == list(range(1, 31))
    runs = [inbox for index, (inbox, _) in enumerate(order) if not index or order[index - 1][0] != inbox]
    assert len(runs) >= 14


@pytest.mark.spec("B241")
def test_one_time_slice_sends_at_most_step_max_bytes_to_a_subscription(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 3 * KIB)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    me = leader.client()
    me.publish("foo", 30, b"x" * KIB)
    me.subscribe("foo", "in", ack_wait_s=1, durable="d")
    me.end("subclose", "foo", "in")
    leader.take()
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "in", durable="d"))
    leader.log.apply_next()
    counts = [len(leader.seqs("in"))]
    for _ in range(20):
        leader.loop.turn()
        counts.append(len(leader.seqs("in")))
    assert sum(counts) == 30
    assert max(counts) <= 4


@pytest.mark.spec("B253")
def test_delivery_progress_is_replicated_even_when_no_client_request_follows(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 3 * KIB)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    me = leader.client()
    me.publish("foo", 30, b"x" * KIB)
    sub = me.subscribe("foo", "in")
    leader.loop.move(0.05)
    assert sub.last_sent == 30


# ---- the bound of what may be sent before it is replicated


@pytest.mark.spec("B394")
def test_delivery_runs_at_most_send_ahead_max_messages_ahead_of_the_replicated_position(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "SEND_AHEAD_MAX", 10)
    me = leader.client()
    me.publish("foo", 25)
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "in"))
    sent = []
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
        sent.append(leader.seqs("in"))
    assert sent[:3] == [list(range(1, 11)), list(range(11, 21)), list(range(21, 26))]


@pytest.mark.spec("B394", "B420", "O522")
@pytest.mark.parametrize("group", ["", "workers"])
def test_delivery_pauses_until_the_record_of_earlier_deliveries_is_known_to_be_committed(leader, monkeypatch, group):
    """The leader may send only a limited number of messages beyond those recorded as sent.

    With an SQL store, such a record is visible before it is committed, and must not count yet because a crash would
    lose it.
    """
    monkeypatch.setattr(dispatcher_module, "SEND_AHEAD_MAX", 10)
    me = leader.client()
    me.publish("foo", 25)
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "in", group=group))
    leader.log.apply_next()
    leader.loop.run()
    assert leader.seqs("in") == list(range(1, 11))
    leader.log.crash(committed=1)  # applies the progress without reporting the result
    leader.loop.move(5)
    assert (leader.seqs("in"), leader.leadership.components.watchdog.found) == ([], 0)


@pytest.mark.spec("B394")
def test_delivery_waits_for_replication_after_it_skips_many_removed_messages(monkeypatch):
    """The leader may send only a limited range of sequences beyond a subscription's replicated position.

    The next leader flags only those as redelivered. Skipping messages that `max_msgs` removed can exceed that limit.
    """
    monkeypatch.setattr(dispatcher_module, "SEND_AHEAD_MAX", 10)
    with leading(limits=StoreLimits(max_msgs=5)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", start=pb.NewOnly)
        leader.nats.is_writable = False
        me.publish("foo", 100)
        leader.log.is_applying_at_once = False
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.run()
        assert leader.seqs("in") == []
        leader.log.apply_next()
        leader.loop.run()
        assert leader.seqs("in") == [96, 97, 98, 99, 100]


@pytest.mark.spec("O545")
@pytest.mark.parametrize("read_buffer_size", [0, 1, 50, 10**6])
def test_read_buffer_size_limits_each_read_but_does_not_affect_delivery(read_buffer_size, monkeypatch):
    """A size of 0 means one message per read."""
    counts = []
    read = StoreReader.read_messages

    def counted(*arguments):
        first, messages = read(*arguments)
        counts.append(len(messages))
        return first, messages

    monkeypatch.setattr(StoreReader, "read_messages", counted)
    with leading(file=FileOptions(read_buffer_size=read_buffer_size)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo", 30)
        leader.loop.move(0.5)
        assert leader.seqs("in") == list(range(1, 31))
        leader.loop.move(1)
        assert leader.seqs("in") == [f"{seq}r1" for seq in range(1, 31)]
    assert max(counts) == {0: 1, 1: 1, 50: 2}.get(read_buffer_size, 30)
