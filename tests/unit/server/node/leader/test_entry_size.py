"""Work that is released at once is divided among log entries. The tests of channel moves cover a recipient."""

import json

import pytest

from server.broker.ingest.backpressure import WAITING_MAX_BYTES
from server.config.models.channel_limits import ChannelLimits
from server.config.models.cluster import ClusterOptions
from server.config.models.model import StoreLimits
from server.extensions.outbox.outbox_pb2 import Batch
from server.extensions.outbox.protocol import VERSION, subject_prefix
from server.extensions.outbox.service import Outboxes
from server.protocol import data_api
from server.protocol.stan_pb2 import ConnectRequest, MsgProto
from store.entries.operations import Append, Progress, SetExtensionState
from tests.support.leader.bursts import BURSTS, MIB, EntrySizes, allow_largest_messages, settle
from tests.support.leader.delivery_attempts import NEVER_NS, limits
from tests.support.leader.harness import CLUSTER_ID, Client, leading


@pytest.fixture
def leader():
    """Yield the leader of a cluster group that owns the channels `foo` and `to.*`."""
    own = StoreLimits(channels=dict.fromkeys(("foo", "to.*"), ChannelLimits()))
    options = {"partitioning": True, "store": "FILE", "dir": "unused", "allow_data_requests": True}
    with leading(limits=own, cluster=ClusterOptions(group="eu"), **options) as leader:
        allow_largest_messages(leader)
        yield leader


def copy_request(leader, target):
    fields = json.dumps({"channel": "foo", "target": target}).encode()
    return leader.message(data_api.subject(CLUSTER_ID, "change.messages.copy"), fields, "r.copy")


def outbox_request(leader, target, size):
    batch = Batch(version=VERSION, messages=[MsgProto(sequence=1, data=bytes(size)).SerializeToString()])
    return leader.message(f"{subject_prefix(CLUSTER_ID)}us.{target}", batch, "r.outbox")


def last_seqs(leader, count):
    return [leader.channel(f"to.{number}").last_seq for number in range(count)]


@BURSTS
@pytest.mark.parametrize("has_lapsed", [False, True])
def test_copy_requests_in_one_socket_read_are_divided_among_entries(leader, monkeypatch, size, count, has_lapsed):
    leader.client().publish("foo", 1, bytes(size))
    sizes = EntrySizes(leader, monkeypatch)
    leader.is_confirmed = not has_lapsed
    leader.feed(b"".join(copy_request(leader, f"to.{number}") for number in range(count)))
    leader.is_confirmed = True
    leader.leadership.resume()
    settle(leader)
    sizes.assert_bounded(size)
    assert last_seqs(leader, count) == [1] * count


@pytest.mark.full
@pytest.mark.parametrize("has_lapsed", [False, True])
def test_copy_does_not_join_a_large_publish_that_ends_in_the_same_read(leader, monkeypatch, has_lapsed):
    size = 40 * MIB
    me = leader.client()
    me.publish("foo", 1, bytes(size))
    sizes = EntrySizes(leader, monkeypatch)
    leader.is_confirmed = not has_lapsed
    leader.feed(me.publish_bytes("to.0", bytes(size)) + copy_request(leader, "to.1"))
    leader.is_confirmed = True
    leader.leadership.resume()
    settle(leader)
    sizes.assert_bounded(size)
    assert last_seqs(leader, 2) == [1, 1]


@BURSTS
def test_outbox_batches_that_waited_for_the_lease_are_divided_among_entries(leader, monkeypatch, size, count):
    sizes = EntrySizes(leader, monkeypatch)
    leader.is_confirmed = False
    for number in range(count):
        leader.feed(outbox_request(leader, f"to.{number}", size))
    leader.is_confirmed = True
    leader.leadership.resume()
    settle(leader)
    sizes.assert_bounded(size)
    assert last_seqs(leader, count) == [1] * count
    assert len(leader.take("r.outbox")) == count


@BURSTS
def test_tasks_that_wake_together_are_divided_among_entries_with_their_positions(leader, monkeypatch, size, count):
    """Each task does what a JetStream source does with the result of a pull request."""
    (port,) = (one._port for one in leader.leadership.components.extensions if isinstance(one, Outboxes))
    names = iter(f"to.{number}" for number in range(count))

    async def copy():
        channel_id, last_seq = port.append(next(names), "", bytes(size))
        await port.commit(SetExtensionState(channel_id, "position", b"1", last_seq))

    sizes = EntrySizes(leader, monkeypatch)
    for _ in range(count):
        port.shell.start(copy, "copying", retry_s=None)
    settle(leader)
    sizes.assert_bounded(size)
    assert last_seqs(leader, count) == [1] * count
    for operations in leader.log.applied:
        appended = [one.channel_id for one in operations if isinstance(one, Append)]
        positions = [one for one in operations if isinstance(one, SetExtensionState) and one.key == "position"]
        assert appended == [one.channel_id for one in positions]


@pytest.mark.spec("B143")
def test_publishes_that_waited_for_their_clients_connect_are_divided_among_entries(leader, monkeypatch):
    size, count = MIB - 1024, 12
    sizes = EntrySizes(leader, monkeypatch)
    early = Client(leader, "early")
    for number in range(count):
        leader.feed(early.publish_bytes("foo", bytes(size), f"g{number}"))
    early.connect()
    settle(leader)
    sizes.assert_bounded(size)
    assert [(ack.guid, ack.error) for ack in leader.pub_acks()] == [(f"g{number}", "") for number in range(count)]


@pytest.mark.spec("B277")
@pytest.mark.parametrize(
    ("size", "count"), [(MIB - 4096, 12), pytest.param(16 * MIB - 4096, 3, marks=pytest.mark.full)]
)
def test_dead_letters_that_are_due_together_are_divided_among_entries_with_their_acks(monkeypatch, size, count):
    monkeypatch.setattr("server.broker.delivery.redelivery.attempts.SubscriberBuffer.is_attempt", lambda *_: True)
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        allow_largest_messages(leader)
        for number in range(count):
            leader.client(f"reader{number}").subscribe("foo", f"in.{number}", ack_wait_s=1)
        leader.client().publish("foo", 1, bytes(size))
        leader.loop.move(0.5)
        leader.log.applied.clear()
        sizes = EntrySizes(leader, monkeypatch)
        for _ in range(3):
            leader.loop.move(1)
            settle(leader)
        sizes.assert_bounded(size)
        assert leader.channel("dead.foo").last_seq == count

        letter_count = 0
        acked = set()
        for operations in leader.log.applied:
            letter_count += sum(one.count for one in operations if isinstance(one, Append))
            acked |= {
                one.subscription_id for one in operations if isinstance(one, Progress) and (one.floor or one.acked)
            }
            assert letter_count == len(acked)


def test_clients_with_long_ids_that_time_out_together_are_divided_among_entries(monkeypatch):
    monkeypatch.setattr("server.protocol.names.ID_MAX_BYTES", MIB)  # an earlier release may have stored such IDs
    size, count = MIB - 1024, 12
    with leading() as leader:
        for number in range(count):
            request = ConnectRequest(clientID=f"{number:x>{size}}", heartbeatInbox=f"hb.{number}")
            leader.feed(leader.message(f"_STAN.discover.{CLUSTER_ID}", request, "r.connect"))
            leader.silent.add(f"hb.{number}")
        settle(leader)
        assert len(leader.store.state.clients) == count
        sizes = EntrySizes(leader, monkeypatch)
        leader.loop.move(600)
        settle(leader)
        sizes.assert_bounded(size)
        assert not leader.store.state.clients


def test_backpressure_counts_the_batches_that_were_closed_between_steps(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    while leader.leadership.waiting_bytes < WAITING_MAX_BYTES:
        assert leader.nats.is_reading
        leader.feed(me.publish_bytes("foo", bytes(MIB)) + me.ping_bytes())
    assert not leader.nats.is_reading


@pytest.mark.spec("B401")
def test_full_batch_that_arrived_after_the_lease_lapsed_gets_no_answer(leader):
    """Another leader may have stored these publishes, so they must not be refused."""
    me = leader.client()
    leader.is_confirmed = False
    leader.feed(me.publish_bytes("foo", bytes(5 * MIB)) + me.ping_bytes())
    leader.leadership.components.batches.end_step()
    leader.lose()
    assert leader.pub_acks() == []


def test_late_step_of_an_ended_leadership_leaves_the_next_one_its_batch(leader):
    me = leader.client()
    ended = leader.leadership.components.batches
    leader.lose()
    leader.regain()
    leader.parser.feed(me.publish_bytes("foo", bytes(5 * MIB)), leader.wall_ns())
    ended.end_step()
    me.publish("foo")
    assert leader.channel("foo").last_seq == 2
