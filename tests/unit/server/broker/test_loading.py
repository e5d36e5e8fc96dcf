"""O565: work that needs old messages waits for the store's background read, and nothing else does."""

from unittest.mock import Mock

import pytest

from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.errors import NotLoadedError
from tests.support.leader.harness import leading

SECOND_NS = 10**9


class SlowReads:
    """Makes the reads of the channel "foo" raise NotLoadedError until `finish`."""

    def __init__(self, leader):
        self.leader, self.waiters, self.attempts = leader, [], 0
        for name in ("read_messages", "timestamp_of", "first_message_at_or_after"):
            setattr(leader.store.reads, name, self._slow(getattr(leader.store.reads, name)))

    def _slow(self, read):
        def slow(channel, *arguments):
            if channel.name == "foo" and self.waiters is not None:
                self.attempts += 1
                raise NotLoadedError(self)
            return read(channel, *arguments)

        return slow

    def when_done(self, callback):
        self.waiters.append(callback)

    def finish(self):
        waiters, self.waiters = self.waiters, None
        for callback in waiters:
            callback()
        self.leader.loop.move(0.001)


@pytest.mark.parametrize("group", ["", "workers"])
@pytest.mark.parametrize("work", ["new", "redelivery", "recovery"])
def test_only_the_reading_subscription_waits(work, group):
    with leading() as leader:
        me = leader.client()
        me.publish("foo", 3)
        reads = SlowReads(leader) if work == "new" else None
        me.subscribe("foo", "in", ack_wait_s=10, group=group)
        reads = reads or SlowReads(leader)
        leader.loop.move(1)
        leader.take("in")
        if work == "recovery":
            leader.lose()
            leader.regain()
        leader.loop.move(11)
        me.subscribe("bar", "other")
        me.publish("bar")
        assert (leader.seqs("other"), leader.seqs("in"), reads.attempts) == ([1], [], 1)
        reads.finish()
        assert leader.seqs("in") == ([1, 2, 3] if work == "new" else ["1r1", "2r1", "3r1"])
        assert leader.unreadable == []


def test_closed_subscription_is_not_woken():
    with leading() as leader:
        me = leader.client()
        me.publish("foo")
        reads = SlowReads(leader)
        me.end("unsub", "foo", me.subscribe("foo", "in").ack_inbox)
        reads.finish()
        assert leader.seqs("in") == []


@pytest.mark.spec("B81", "B221", "O1095")
@pytest.mark.parametrize("outcome", ["loaded", "timed out", "given up", "reconnected"])
def test_subscribe_that_waits_for_the_store_can_time_out_or_be_cancelled(outcome):
    """A subscription that starts at a point in time must wait until the store has found its first message.

    The request times out after 2 s, and the wait does not shift a relative start time.
    """
    with leading() as leader:
        me = leader.client()
        for _ in range(3):
            me.publish("foo")
            leader.loop.move(1)
        reads = SlowReads(leader)
        leader.take()
        leader.feed(
            me.subscribe_bytes("foo", "in", start=pb.TimeDeltaStart, fields={"startTimeDelta": 5 * SECOND_NS // 2})
        )
        leader.loop.move(3 if outcome == "timed out" else 1)
        if outcome == "given up":
            me.end("subclose", "foo", "in")
        if outcome == "reconnected":
            me.close()
            me.connect()
        reads.finish()
        assert leader.seqs("in") == ([2, 3] if outcome == "loaded" else [])
        assert any(responses.WAITED_TOO_LONG.encode() in one.payload for one in leader.take()) == (
            outcome == "timed out"
        )


@pytest.mark.parametrize("is_scheduled", [False, True])
def test_expiry_continues_after_the_read(is_scheduled):
    with leading(limits=StoreLimits(max_age_ns=SECOND_NS)) as leader:
        me = leader.client()
        reads = None if is_scheduled else SlowReads(leader)
        me.publish("foo")
        reads = reads or SlowReads(leader)
        me.publish("bar")
        leader.loop.move(5)
        assert (leader.channel("foo").count, leader.channel("bar").count, reads.attempts) == (1, 0, 1)
        reads.finish()
        leader.loop.move(0.2)
        assert leader.channel("foo").count == 0


@pytest.mark.parametrize("group", ["", "workers"])
@pytest.mark.parametrize("deliveries", [1, 2, 3])
def test_waiting_for_a_read_is_not_a_delivery_attempt(deliveries, group):
    with leading(limits=StoreLimits(max_deliveries=3)) as leader:
        me = leader.client()
        me.publish("foo")
        me.subscribe("foo", "in", ack_wait_s=1, group=group)
        leader.loop.move(deliveries - 0.5)
        reads = SlowReads(leader)
        leader.loop.move(10)
        assert len(leader.seqs("in")) == deliveries
        reads.finish()
        leader.loop.move(10)
        assert (len(leader.seqs("in")), leader.delivery().pending) == (3 - deliveries, 0)


@pytest.mark.spec("B328")
@pytest.mark.parametrize("read_s", [4, 8])
@pytest.mark.parametrize("is_database", [False, True])
def test_new_leader_waits_to_find_expired_messages(read_s, is_database):
    """Expired messages are removed before clients are served, unless the database takes more than 5 s."""
    with leading(limits=StoreLimits(max_age_ns=SECOND_NS)) as leader:
        leader.client().publish("foo")
        leader.lose()
        leader.loop.move(2)
        reads = SlowReads(leader)
        leader.options = leader.options.model_copy(update={"store": "SQL" if is_database else "FILE"})
        begun = leader.begun()
        leader.loop.move(read_s)
        assert begun.done() == (is_database and read_s > 5)
        reads.finish()
        leader.loop.move(2)
        assert (begun.done(), leader.channel("foo").count) == (True, 0)


class SlowSizes(SlowReads):
    """Makes every removal wait for its sizes until `finish`."""

    def __init__(self, leader):
        self.leader, self.waiters = leader, []
        leader.store.reads.measure_for = lambda _operation: None if self.waiters is None else self


@pytest.mark.spec("B328")
def test_new_leader_serves_during_a_long_expiry_and_delivers_no_expired_message():
    """That includes the messages that expire during the removal."""
    with leading(limits=StoreLimits(max_age_ns=20 * SECOND_NS)) as leader:
        me = leader.client()
        me.subscribe("foo", "old", ack_wait_s=1, max_in_flight=1)
        for _ in range(3):
            me.publish("foo", 2)
            leader.loop.move(5)
        leader.lose()
        leader.loop.move(6)
        leader.take()
        sizes = SlowSizes(leader)
        begun = leader.begun()
        leader.loop.move(0.4)
        assert not begun.done(), "a short removal would end before clients are served"
        leader.loop.move(1.6)
        assert begun.done()
        assert {str(one)[0] for one in leader.seqs("old")} == {"3"}
        leader.loop.move(3)
        me.subscribe("foo", "new")
        assert (leader.seqs("new"), leader.channel("foo").count) == ([5, 6], 6)
        sizes.finish()
        assert leader.channel("foo").first_seq == 5
        leader.loop.move(5)
        assert leader.channel("foo").count == 0


@pytest.mark.spec("O971")
@pytest.mark.parametrize(("max_msgs", "count"), [(2, 2), (10, 6)])
def test_lower_limit_waits_for_its_sizes_and_is_dropped_if_it_is_raised_meanwhile(max_msgs, count):
    with leading() as leader:
        me = leader.client()
        me.publish("foo", 5)
        sizes = SlowSizes(leader)
        for value in (2, max_msgs):
            leader.leadership.adopt_limits(StoreLimits(max_msgs=value))
            leader.loop.move(1)
        me.publish("foo")
        assert leader.channel("foo").count == 6
        sizes.finish()
        assert (leader.channel("foo").count, leader.channel("foo").limits.max_msgs) == (count, max_msgs)


def test_lower_limit_is_applied_although_publishes_outrun_every_load():
    with leading() as leader:
        leader.client().publish("foo", 5)
        sizes = SlowSizes(leader)
        leader.leadership.adopt_limits(StoreLimits(max_msgs=2))
        for _ in range(2):
            leader.loop.move(1)
            sizes.waiters.pop()()
        leader.loop.move(1)
        assert leader.channel("foo").count == 2


def test_inactive_channel_is_deleted_once_it_has_been_searched_for_dead_letters():
    with leading(limits=StoreLimits(max_inactivity_ns=SECOND_NS)) as leader:
        leader.client().publish("foo", 1200)
        reads = SlowReads(leader)
        leader.loop.move(5)
        assert (leader.channel("foo").count, reads.attempts) == (1200, 1)
        reads.finish()
        leader.loop.move(0.2)
        assert "foo" not in leader.store.state.channels


def test_purge_that_waits_for_its_sizes_is_refused_when_the_leadership_ends():
    with leading() as leader:
        leader.client().publish("foo", 5)
        sizes, results = SlowSizes(leader), []
        leader.leadership.components.sweeper.expiry.remove(leader.channel("foo"), iter([3]), results.append)
        leader.lose()
        sizes.finish()
        assert ([one.text for one in results], leader.channel("foo").count) == ([responses.NOT_LEADER], 5)


def test_search_for_dead_letters_reads_on_after_a_load_without_waiting_for_a_sweep():
    with leading(limits=StoreLimits(max_inactivity_ns=SECOND_NS)) as leader:
        leader.client().publish("foo", 1200)
        reads = SlowReads(leader)
        leader.loop.move(5)
        read = leader.store.reads.read_messages = Mock(wraps=leader.store.reads.read_messages)
        reads.finish()
        assert [call.args[1] for call in read.call_args_list] == [1, 501, 1001]


def test_removal_of_acknowledged_messages_waits_for_their_sizes():
    with leading(limits=StoreLimits(remove_acked=True)) as leader:
        me = leader.client()
        durable = me.subscribe("foo", "in", durable="d")
        me.publish("foo", 3)
        sizes = SlowSizes(leader)
        me.ack(durable, 1, 2)
        leader.loop.move(2)
        assert leader.channel("foo").count == 3
        sizes.finish()
        assert leader.channel("foo").count == 1


def test_nothing_expires_if_max_age_is_removed_during_the_load():
    with leading(limits=StoreLimits(max_age_ns=SECOND_NS)) as leader:
        leader.client().publish("foo", 3)
        reads = SlowReads(leader)
        leader.loop.move(2)
        leader.leadership.adopt_limits(StoreLimits())
        leader.loop.run()
        reads.finish()
        leader.loop.move(2)
        assert leader.channel("foo").count == 3
