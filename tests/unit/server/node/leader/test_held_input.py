"""A new leader parses its held input in slices, through the real wire and router (B467)."""

from unittest.mock import Mock

import pytest

from raft.constants import ENTRY_MAX_BYTES
from server.broker.ingest.batches import BATCH_MAX_BYTES
from server.nats.dial import Security
from server.nats.reader import READ_MAX_BYTES
from server.nats.wire import Wire
from server.node.role.routing import ClientRouter
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import CLUSTER_ID, leading

pytestmark = pytest.mark.spec("B467")

SIZE = 200_000
FULL_ENTRY_BYTES = BATCH_MAX_BYTES + READ_MAX_BYTES + 2 * SIZE


class Successor:
    """A leader with one client, which reads from a wire that its flow control can pause."""

    def __init__(self, leader):
        self.leader = leader
        self.me = leader.client()
        self.router = ClientRouter(
            {
                "servers": ("nats://127.0.0.1:4222",),
                "security": Security(),
                "follows_announced": True,
                "on_closed": None,
            },
            cluster_id=CLUSTER_ID,
            server_id="me",
            on_fatal=pytest.fail,
            queue_groups="auto",
        )
        self.router.parser = leader.parser
        self.router.leadership = leader.leadership
        self.wire = Wire(Mock(is_closing=lambda: False), self.router, Mock())
        leader.nats.pause_reading = self.wire.pause_reading
        leader.nats.resume_reading = self.wire.resume_reading

        self.entry_sizes = []
        self.after_slice = lambda: None
        on_data = self.router.on_data

        def observed(data):
            has_more = on_data(data)
            self.after_slice()
            return has_more

        self.router.on_data = observed

    def hold(self, count, size=SIZE):
        """Give the parser `count` held publishes, and return their guids."""
        guids = [f"held{number}" for number in range(count)]
        subject = f"_STAN.pub.{CLUSTER_ID}.foo".encode()
        fields = {"clientID": "me", "connID": self.me.conn_id, "subject": "foo", "data": bytes(size)}
        payloads = (pb.PubMsg(guid=guid, **fields).SerializeToString() for guid in guids)
        self.leader.parser.prepend_publishes((subject, payload, b"acks") for payload in payloads)
        self.leader.log.is_applying_at_once = False
        return guids

    def read(self, data):
        self.leader.loop.call_soon(self.wire.data_received, data)
        self.leader.loop.run()

    def after_first_slice(self, action):
        def once():
            self.after_slice = lambda: None
            self.leader.loop.call_soon(action)

        self.after_slice = once

    def commit_all(self):
        """Apply entries until none is left, and return the guid and the error of each PubAck."""
        log = self.leader.log
        while log.proposed:
            self.entry_sizes.append(len(log.proposed[0].data))
            self.leader.loop.call_soon(log.apply_next)
            self.leader.loop.run()
            self.leader.let_store_write()
        return [(ack.guid, ack.error) for ack in self.leader.pub_acks()]

    def stored(self):
        return self.leader.channel("foo").last_seq


@pytest.fixture
def successor():
    with leading() as leader:
        yield Successor(leader)


def accepted(*guids):
    return [(guid, "") for guid in guids]


def test_more_held_input_than_an_entry_can_take_is_stored_before_other_input(successor):
    partly_read = successor.me.publish_bytes("foo", bytes(SIZE), guid="partly read")
    successor.read(partly_read[:1000])
    guids = successor.hold(ENTRY_MAX_BYTES // SIZE + 10)
    successor.read(partly_read[1000:] + successor.me.publish_bytes("foo", guid="new"))
    assert successor.commit_all() == accepted(*guids, "partly read", "new")
    assert max(successor.entry_sizes) <= FULL_ENTRY_BYTES


def test_input_beyond_the_work_budget_does_not_accumulate(successor):
    """Each publish to a new channel takes the general path, which ends a slice early."""
    successor.leader.parser.work_budget = 1
    subject = f"_STAN.pub.{CLUSTER_ID}.c%d"
    guids = successor.hold(60)
    fields = {"clientID": "me", "connID": successor.me.conn_id}
    slow = [(subject % n, pb.PubMsg(guid=f"c{n}", subject=f"c{n}", **fields)) for n in range(20)]
    successor.leader.parser.prepend_publishes((name.encode(), one.SerializeToString(), b"acks") for name, one in slow)
    successor.read(b"")
    assert successor.commit_all() == accepted(*(one.guid for _, one in slow), *guids)
    assert max(successor.entry_sizes) <= FULL_ENTRY_BYTES


def test_slices_wait_while_the_backlog_is_full(successor, monkeypatch):
    room = 2 * BATCH_MAX_BYTES
    monkeypatch.setattr("server.broker.ingest.backpressure.WAITING_MAX_BYTES", room)
    guids = successor.hold(4 * room // SIZE)
    successor.read(b"")
    assert room <= successor.leader.leadership.waiting_bytes < room + FULL_ENTRY_BYTES
    assert successor.commit_all() == accepted(*guids)


def test_slices_wait_while_the_lease_has_lapsed(successor):
    """A suspended leader closes no batch."""
    guids = successor.hold(100)
    successor.after_first_slice(successor.leader.leadership.suspend)
    successor.read(b"")
    successor.leader.loop.call_soon(successor.leader.leadership.resume)
    successor.leader.loop.run()
    assert successor.commit_all() == accepted(*guids)
    assert max(successor.entry_sizes) <= FULL_ENTRY_BYTES


def test_next_leadership_serves_nothing_that_an_ended_one_held(successor):
    leader = successor.leader
    successor.me.publish("foo")
    leader.take()
    successor.hold(100)
    successor.after_first_slice(leader.leadership.suspend)
    successor.read(successor.me.publish_bytes("foo", guid="new"))

    # The next leadership begins before another slice is parsed.
    leader.nats.resume_reading = lambda: None
    leader.lose()
    leader.log.is_applying_at_once = True
    leader.regain()
    successor.router.leadership = leader.leadership
    assert {error for _, error in successor.commit_all()} == {responses.OUTCOME_UNKNOWN}

    successor.read(successor.me.publish_bytes("foo", guid="later"))
    leader.loop.call_soon(successor.wire.resume_reading)
    leader.loop.run()
    assert successor.commit_all() == accepted("later")
    assert successor.stored() == 2


def test_reconnect_discards_the_remaining_slices_and_a_partly_read_message(successor):
    successor.read(successor.me.publish_bytes("foo", guid="partly read")[:-5])
    guids = successor.hold(100)
    successor.after_first_slice(successor.leader.parser.reset_connection)
    successor.read(b"")
    successor.read(successor.me.publish_bytes("foo", guid="new"))
    first_slice = guids[: READ_MAX_BYTES // SIZE + 1]
    assert successor.commit_all() == accepted(*first_slice, "new")
