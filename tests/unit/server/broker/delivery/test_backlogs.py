"""O970: subscribers whose messages are not in memory share the budget for reads, and get their messages in order."""

from unittest.mock import Mock

import pytest

from server.config.models.model import StoreLimits
from store.constants import READ_AHEAD_BYTES
from store.errors import NotLoadedError, UnreachableError
from store.lmdb.backend import LmdbBackend
from store.persistence.loads import LoadUse
from tests.support.leader.data_requests import answers, send
from tests.support.leader.harness import leading
from tests.support.stores.cold_reads import ColdReads

JOB = bytes(40_000)
"""A message that fills a block of its own."""


class Disk:
    """Makes all the messages that a leader has stored cold. Only what the loader keeps is in memory afterwards."""

    def __init__(self, leader, monkeypatch, kept_bytes):
        self.leader, self.cold, self.loads = leader, ColdReads(monkeypatch), 0
        monkeypatch.setattr("store.persistence.loader.KEPT_MAX_BYTES", kept_bytes)
        monkeypatch.setattr("store.persistence.loader.monotonic", leader.loop.time)
        leader.store._tail.max_bytes = leader.store._tail_max_bytes = 0
        leader.let_store_write()
        leader.store._tail.evict(leader.store.durable_index())
        leader.store.read_in_background()
        leader.store.reads._cache_max_bytes = 0
        self.memory = leader.store.reads._loader._memory
        self.busy = self.memory._loads[LoadUse.BUSY]

    def finish(self):
        """Finish all loads that can start, before the leader gets to use any."""
        while count := self.cold.run():
            self.loads += count
            while not self.leader.posted.empty():
                self.leader.posted.get()()
            self.check_memory()

    def check_memory(self):
        """Require that only a single load, of bounded size and with nothing cached beside it, exceeds the budget."""
        used_bytes = sum(self.memory._bytes)
        if used_bytes > self.memory.max_bytes + 2 * len(JOB):
            (load,) = self.busy
            assert used_bytes == load.size <= READ_AHEAD_BYTES + 2 * len(JOB)

    def run(self, seconds=0.01):
        self.leader.loop.move(seconds)
        self.finish()
        self.leader.loop.move(0.001)


def numbers(leader, inbox):
    return [message.sequence for message in leader.received(inbox)]


@pytest.mark.spec("B284", "B455")
@pytest.mark.parametrize("group", ["", "workers"])
@pytest.mark.parametrize("runs", [1, 2], ids=["interrupted", "suspects"])
@pytest.mark.parametrize("load_s", [0.01, 0.7])
@pytest.mark.parametrize("max_deliveries", [0, 5])
def test_resumed_durable_gets_cold_messages_in_order(monkeypatch, max_deliveries, load_s, runs, group):
    """Also if a read takes longer than a sign of life is valid."""
    with leading(limits=StoreLimits(max_deliveries=max_deliveries)) as leader:
        me, options = leader.client(), {"durable": "d", "group": group, "ack_wait_s": 100}
        me.publish("jobs", 12, JOB)
        for _ in range(runs):
            ended = me.subscribe("jobs", "old", max_in_flight=6, **options)
            leader.loop.move(1)
            me.end("subclose", "jobs", ended.ack_inbox)
        disk, found = Disk(leader, monkeypatch, 0), []
        subscription = me.subscribe("jobs", "in", **options)
        for _ in range(200):
            leader.loop.move(load_s)
            disk.cold.run()
            while not leader.posted.empty():
                leader.posted.get()()
            leader.loop.move(0.001)
            found += (new := numbers(leader, "in"))
            me.ack(subscription, *new)
        assert found == list(range(1, 13))


@pytest.mark.spec("B284")
@pytest.mark.parametrize("is_cold", [False, True])
def test_new_messages_wait_for_those_that_were_parked_behind_a_suspect(monkeypatch, is_cold):
    """They are more than one step can send."""
    with leading(limits=StoreLimits(max_deliveries=5)) as leader:
        me, found = leader.client(), []
        me.publish("jobs", 70, JOB)
        for max_in_flight in (2, 60):
            ended = me.subscribe("jobs", "old", durable="d", max_in_flight=max_in_flight, ack_wait_s=100)
            leader.loop.move(0.1)
            me.end("subclose", "jobs", ended.ack_inbox)
        disk = Disk(leader, monkeypatch, 10**6) if is_cold else None
        subscription = me.subscribe("jobs", "in", durable="d", ack_wait_s=100)
        for _ in range(100):
            leader.loop.move(0.02) if disk is None else disk.run(0.02)
            found += (new := numbers(leader, "in"))
            me.ack(subscription, *new)
        assert found == list(range(1, 71))


def backlogs(leader, monkeypatch, readers, count=3, client=None, **options):
    """Subscribe to `readers` channels, with memory for two loads at a time."""
    me = client or leader.client()
    for number in range(readers):
        me.publish(f"old{number}", count, JOB)
    disk = Disk(leader, monkeypatch, 140_000)
    return me, disk, [me.subscribe(f"old{number}", f"in{number}", **options) for number in range(readers)]


def test_every_read_is_used_and_readers_are_served_in_order_of_arrival(monkeypatch):
    with leading() as leader:
        _, disk, _ = backlogs(leader, monkeypatch, 40)
        leader.take()
        for _ in range(100):
            disk.run()
        assert list(dict.fromkeys(frame.subject for frame in leader.take())) == [f"in{number}" for number in range(40)]
        assert leader.delivery().pending == 120
        assert disk.loads <= 120


@pytest.mark.parametrize("reason", ["closed", "absent"])
def test_subscribers_that_cannot_take_their_reads_hold_up_nobody(monkeypatch, reason):
    with leading() as leader:
        me, disk, subscriptions = backlogs(leader, monkeypatch, 20)
        for number, subscription in enumerate(subscriptions[:-1]):
            if reason == "closed":
                me.end("unsub", f"old{number}", subscription.ack_inbox)
            else:
                leader.leadership.components.delivery.dispatchers[subscription.subscription_id].window.max_in_flight = 0
        for _ in range(30):
            disk.run()
        assert numbers(leader, "in19") == [1, 2, 3]
        assert not disk.busy
        assert reason != "closed" or disk.loads <= 5  # only the reads that had started are wasted


def test_requests_are_served_while_nats_takes_no_deliveries(monkeypatch):
    with leading() as leader:
        _, disk, _ = backlogs(leader, monkeypatch, 20)
        leader.nats.is_writable = False
        for _ in range(5):
            disk.run()
        assert disk.loads <= 3
        channel = leader.channel("old19")
        with pytest.raises(NotLoadedError):
            leader.store.reads.read_messages(channel, 1, 1, 1)
        disk.finish()
        assert leader.store.reads.read_messages(channel, 1, 1, 1)[0] == 1


def test_ended_leadership_holds_no_reads(monkeypatch):
    with leading() as leader:
        _, disk, _ = backlogs(leader, monkeypatch, 20)
        disk.finish()
        leader.lose()
        disk.run()
        assert (disk.memory.is_busy, leader.store.reads._loader._queued) == (False, {})


def test_reader_that_a_limit_overtakes_in_the_queue_keeps_its_place(monkeypatch):
    """A read of messages that are only in memory would look like damage."""
    with leading(limits=StoreLimits(max_msgs=3)) as leader:
        me, disk, _ = backlogs(leader, monkeypatch, 6, max_in_flight=1)
        leader.store._tail.max_bytes = 10**6
        me.publish("old4", 2, JOB)
        me.publish("old5", 3, JOB)
        for _ in range(6):
            disk.run()
        assert (numbers(leader, "in4"), numbers(leader, "in5"), leader.store.unreadable) == ([3], [4], {})


@pytest.mark.spec("B278", "B284")
def test_message_that_cannot_be_given_up_keeps_its_place_while_it_is_read(monkeypatch):
    """Only the first message has had its attempts, and only the second is in memory."""
    with leading(limits=StoreLimits(max_deliveries=1, dead_letters="jobs")) as leader:
        me = leader.client()
        me.publish("jobs", 1, JOB)
        ended = me.subscribe("jobs", "old", durable="d", ack_wait_s=1)
        leader.loop.move(1.5)
        disk = Disk(leader, monkeypatch, 0)
        leader.store._tail.max_bytes = 10**6
        me.publish("jobs")
        me.end("subclose", "jobs", ended.ack_inbox)
        me.subscribe("jobs", "in", durable="d")
        for _ in range(3):
            disk.run()
        assert numbers(leader, "in") == [1, 2]


@pytest.mark.spec("B278")
def test_step_can_read_a_load_twice_that_exceeds_every_cache(monkeypatch):
    """A message that cannot be given up is read for that attempt, and again for its redelivery."""
    with leading(limits=StoreLimits(max_deliveries=1, dead_letters="jobs")) as leader:
        me = leader.client()
        me.publish("jobs", 2, JOB)
        me.subscribe("jobs", "in", ack_wait_s=5)
        for number in range(5):
            me.publish(f"old{number}", 70, JOB)
        disk = Disk(leader, monkeypatch, 0)
        leader.loop.move(4.9)
        for number in range(5):
            me.subscribe(f"old{number}", f"in{number}", ack_wait_s=100)
        leader.take()
        leader.loop.move(0.2)
        for _ in range(20):
            disk.run()
        assert numbers(leader, "in") == [1, 2]
        assert leader.delivery().pending < 2 + 5 * 70


def test_request_that_needs_two_loads_keeps_the_first_while_it_waits_for_the_second(monkeypatch):
    monkeypatch.setattr("store.persistence.loader.REQUESTED_MAX", 0)
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        for _ in range(6):
            me.publish("jobs", 1, JOB)
            leader.loop.move(1)
        since = leader.store.reads.timestamp_of(leader.channel("jobs"), 4)
        _, disk, _ = backlogs(leader, monkeypatch, 5, client=me)
        leader.nats.is_writable = False
        send(leader, "read.messages", channel="jobs", since=since, count=1)
        for _ in range(5):
            disk.run()
        assert [answer["result"]["first"] for answer in answers(leader)] == [4]


@pytest.mark.spec("B273", "B284")
@pytest.mark.parametrize("group", ["", "workers"])
@pytest.mark.parametrize("runs", [1, 2], ids=["interrupted", "suspects"])
def test_resumed_durable_keeps_its_order_through_a_database_outage(monkeypatch, runs, group):
    """The new messages are in memory, and the pending ones cannot be read for a while."""
    with leading(limits=StoreLimits(max_deliveries=5)) as leader:
        me, options = leader.client(), {"durable": "d", "group": group, "ack_wait_s": 100}
        me.publish("jobs", 3, JOB)
        for _ in range(runs):
            ended = me.subscribe("jobs", "old", **options)
            leader.loop.move(1)
            me.end("subclose", "jobs", ended.ack_inbox)
        disk, found = Disk(leader, monkeypatch, 0), []
        leader.store._tail.max_bytes = 10**6
        me.publish("jobs")
        with monkeypatch.context() as outage:
            read = Mock(side_effect=UnreachableError("channel 1", "connection refused"))
            outage.setattr(LmdbBackend, "blocks_from", read)
            subscription = me.subscribe("jobs", "in", **options)
            for _ in range(50):
                disk.run(0.1)
            assert 2 <= read.call_count <= 6
        for _ in range(50):
            disk.run(0.1)
            found += (new := numbers(leader, "in"))
            me.ack(subscription, *new)
        assert found == [1, 2, 3, 4]
