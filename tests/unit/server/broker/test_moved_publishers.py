"""A channel whose publishers have moved to JetStream accepts no writer except its source, and is not deleted."""

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.cluster import ClusterOptions
from server.config.models.model import StoreLimits
from server.errors import RequestError
from server.extensions.outbox.outbox_pb2 import Batch, Receipt
from server.extensions.outbox.protocol import VERSION, subject_prefix
from server.extensions.port import BrokerPort
from server.protocol.responses import PUBLISHERS_MOVED
from server.protocol.stan_pb2 import MsgProto
from store.machine.state import Refusal, Result
from tests.support.clocks.moved_loop import NS
from tests.support.leader.data_requests import ask, refusal
from tests.support.leader.harness import CLUSTER_ID, Leader, leading


def port_of(leader: Leader) -> BrokerPort:
    return leader.leadership.components.extensions[-1]._port  # the data API's


def set_phase(leader: Leader, name: str, value: bytes) -> list[Result]:
    """Propose the phase, and return a list that receives the result."""
    results: list[Result] = []
    leader.loop.call_soon(port_of(leader).admin.set_publishers, leader.channel(name), value, results.append)
    leader.loop.move(0.01)
    return results


def errors(leader: Leader) -> list[str]:
    return [ack.error for ack in leader.pub_acks()]


@pytest.mark.spec("O1370")
def test_publishes_are_refused_from_the_proposal_on_but_not_before_earlier_ones_are_acknowledged() -> None:
    with leading(allow_data_requests=True) as leader:
        client = leader.client()
        client.publish("foo", 3)  # the parser now skips the checks for this client and channel
        assert errors(leader) == [""] * 3

        leader.log.is_applying_at_once = False
        client.publish("foo", 2)
        results = set_phase(leader, "foo", b"closed")
        client.publish("foo", 2)
        assert (errors(leader), results) == ([], [])

        while leader.log.proposed:
            leader.log.apply_next()
            leader.loop.move(0.01)
        assert errors(leader) == ["", "", PUBLISHERS_MOVED, PUBLISHERS_MOVED]
        assert (leader.channel("foo").last_seq, results) == (5, [None])


@pytest.mark.spec("O1370", "O1371")
def test_new_leader_without_jetstream_admits_only_the_source_until_the_channel_is_opened() -> None:
    with leading(allow_data_requests=True) as leader:
        client = leader.client()
        client.publish("foo")
        set_phase(leader, "foo", b"source")
        leader.crash()
        leader.restart()

        client.publish("foo")
        client.publish("bar")
        assert errors(leader) == [PUBLISHERS_MOVED, ""]
        with pytest.raises(RequestError, match="have moved to JetStream"):
            port_of(leader).append("foo", "", b"data")
        assert port_of(leader).append("foo", "", b"data", is_source=True) == (1, 2)
        client.publish("foo")
        leader.loop.move(0.01)
        assert errors(leader) == [PUBLISHERS_MOVED]

        set_phase(leader, "foo", b"")
        client.publish("foo")
        assert (errors(leader), leader.channel("foo").last_seq) == ([""], 3)


@pytest.mark.spec("O1370")
def test_channel_accepts_publishes_again_if_the_log_refuses_the_switch() -> None:
    with leading(allow_data_requests=True) as leader:
        client = leader.client()
        client.publish("foo")
        leader.log.is_applying_at_once = False
        results = set_phase(leader, "foo", b"closed")
        leader.log.refuse_next("no")
        leader.log.is_applying_at_once = True
        leader.loop.run()

        client.publish("foo")
        assert (errors(leader), results) == (["", ""], [Refusal("no")])


@pytest.mark.spec("O1370")
def test_dead_letter_stays_pending_until_its_channel_is_opened() -> None:
    limits = StoreLimits(channels={"jobs": ChannelLimits(max_deliveries=1, dead_letters="dead")})
    with leading(limits=limits, allow_data_requests=True) as leader:
        client = leader.client()
        client.publish("dead")
        set_phase(leader, "dead", b"source")
        client.publish("jobs")
        durable = client.subscribe("jobs", "in", durable="d", ack_wait_s=1)
        leader.loop.move(5)
        assert (leader.channel("dead").last_seq, durable.floor) == (1, 0)

        set_phase(leader, "dead", b"")
        leader.loop.move(5)
        assert (leader.channel("dead").last_seq, durable.floor) == (2, 1)


@pytest.mark.spec("O1370")
def test_copy_and_replay_are_refused_as_are_their_dry_runs() -> None:
    limits = StoreLimits(channels={"jobs": ChannelLimits(max_deliveries=1, dead_letters="dead")})
    with leading(limits=limits, allow_data_requests=True) as leader:
        client = leader.client()
        client.publish("jobs")
        client.subscribe("jobs", "in", ack_wait_s=1)
        leader.loop.move(3)
        set_phase(leader, "jobs", b"source")

        text = refusal(leader, "change.messages.copy", channel="dead", target="jobs")
        assert text == 'the publishers of channel "jobs" have moved to JetStream: publish to its stream instead'
        assert ask(leader, "read.messages.copy", channel="dead", target="jobs") == text
        text = ask(leader, "read.dead_letters.target", channel="dead", target="jobs")
        assert text.startswith(PUBLISHERS_MOVED)
        assert "`stan-admin jetstream move-publishers jobs --back`" in text
        assert ask(leader, "change.dead_letters.replay", channel="dead")["stopped"] == f"message 1: {text}"
        assert (leader.channel("jobs").last_seq, leader.channel("dead").count) == (1, 1)


@pytest.mark.spec("O1370")
@pytest.mark.parametrize(
    "batch",
    [
        Batch(version=VERSION, is_probe=True),
        Batch(version=VERSION),
        Batch(version=VERSION, outbox_id=1, messages=[MsgProto(sequence=1, data=b"x").SerializeToString()]),
    ],
    ids=["probe", "empty", "message"],
)
def test_outbox_of_another_cluster_group_is_refused(batch: Batch) -> None:
    limits = StoreLimits(channels={"foo": ChannelLimits()})
    options = {"partitioning": True, "store": "FILE", "dir": "unused", "allow_data_requests": True}
    with leading(limits=limits, cluster=ClusterOptions(group="us"), **options) as leader:
        leader.client().publish("foo")
        set_phase(leader, "foo", b"closed")
        leader.feed(leader.message(f"{subject_prefix(CLUSTER_ID)}eu.foo", batch, "receipt"))
        assert leader.answer("receipt", Receipt) == Receipt(error=PUBLISHERS_MOVED)
        assert leader.channel("foo").last_seq == 1


@pytest.mark.spec("O1372")
def test_channel_can_be_purged_but_is_deleted_only_after_it_is_opened() -> None:
    with leading(limits=StoreLimits(max_inactivity_ns=10 * NS), allow_data_requests=True) as leader:
        leader.client().publish("foo", 3)
        set_phase(leader, "foo", b"source")
        assert "move-publishers --back" in refusal(leader, "change.channels.delete", channel="foo", id=1)
        assert ask(leader, "change.channels.purge", channel="foo", id=1, first=3)["messages"] == 2
        leader.loop.move(25)

        set_phase(leader, "foo", b"")
        leader.loop.move(9)
        assert "foo" in leader.store.state.channels
        leader.loop.move(3)
        assert "foo" not in leader.store.state.channels
