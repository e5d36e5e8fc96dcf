"""A copy or replay never pushes out a message that a durable still needs."""

from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from server.broker.channels import Uncopied
from server.config.models.channel_limits import ChannelLimits
from server.config.models.cluster import ClusterOptions
from server.config.models.model import StoreLimits
from server.extensions.data_api import republishing
from server.extensions.outbox.outbox_pb2 import Author, Batch, Receipt
from server.extensions.outbox.protocol import VERSION, subject_prefix
from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto
from store.entries.operations import MoveMark
from tests.support.leader.data_requests import answers, ask, send
from tests.support.leader.harness import CLUSTER_ID, Leader, leading

pytestmark = pytest.mark.spec("O1560")

COPY = "change.messages.copy"
DATA = bytes(1000)
TEN_MESSAGES = {"max_msgs": 10, "max_bytes": 11_000}


@contextmanager
def copying(**limits):
    """Yield a leader whose channel `from` has 30 messages, and whose channel `to` has these limits."""
    with leading(limits=StoreLimits(channels={"to": ChannelLimits(**limits)}), allow_data_requests=True) as leader:
        leader.client().publish("from", 30, DATA)
        yield leader


def kept(leader: Leader) -> tuple[int, int]:
    return leader.channel("to").first_seq, leader.channel("to").last_seq


@pytest.mark.parametrize("limit", TEN_MESSAGES)
@pytest.mark.parametrize("group", ["", "workers"])
@pytest.mark.parametrize("chunk_count", [3, 500])
def test_copy_replaces_only_what_the_slowest_durable_has_acknowledged(monkeypatch, limit, group, chunk_count):
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", chunk_count)
    with copying(**{limit: TEN_MESSAGES[limit]}) as leader:
        worker = leader.client("worker")
        slow = worker.subscribe("to", "slow", durable="slow", group=group)
        fast = worker.subscribe("to", "fast", durable="fast")
        leader.take()

        leader.log.is_applying_at_once = False  # the later chunks must count the unapplied ones
        send(leader, COPY, channel="from", target="to")
        leader.loop.run()
        while leader.log.proposed:
            leader.log.apply_next()
        leader.log.is_applying_at_once = True
        (answer,) = answers(leader)
        assert f'message 11: channel "to" has reached {limit}' in answer["result"]["stopped"]
        assert (answer["result"]["next"], kept(leader)) == (11, (1, 10))

        worker.ack(fast, *range(1, 11))
        worker.ack(slow, 1, 2, 3, 4, 6)
        assert ask(leader, COPY, channel="from", target="to", first=11)["next"] == 15
        assert kept(leader) == (5, 14)


def test_subscription_that_is_not_durable_does_not_stop_a_copy():
    with copying(max_msgs=10) as leader:
        leader.client("worker").subscribe("to", "in", max_in_flight=1)
        assert (ask(leader, COPY, channel="from", target="to")["count"], kept(leader)) == (30, (21, 30))


def test_work_queue_keeps_the_copies_for_its_first_durable():
    with copying(max_msgs=10, remove_acked=True) as leader:
        assert (ask(leader, COPY, channel="from", target="to")["count"], kept(leader)) == (10, (1, 10))


def test_moved_durable_needs_what_the_mirror_has_not_copied(monkeypatch):
    with copying(max_msgs=10) as leader:
        worker = leader.client("worker")
        durable = worker.subscribe("to", "in", durable="d")
        worker.close()
        leader.client("shop").publish("to", 10)
        durable.moved = MoveMark("stream", "d", 1, 0, 0, 0, keeps_jobs=False)
        bridge = leader.leadership.components.channels.bridge
        monkeypatch.setattr(type(bridge), "uncopied", lambda *_: Uncopied("stream", 4))
        assert (ask(leader, COPY, channel="from", target="to")["count"], kept(leader)) == (3, (4, 13))


def test_messages_above_max_bytes_are_copied_one_at_a_time():
    with copying(max_bytes=500) as leader:
        worker = leader.client("worker")
        durable = worker.subscribe("to", "in", durable="d")
        for seq in (1, 2):
            assert (ask(leader, COPY, channel="from", target="to", first=seq)["count"], kept(leader)) == (1, (seq, seq))
            worker.ack(durable, seq)


def test_copy_waits_until_the_store_has_read_the_sizes(monkeypatch):
    with copying(max_msgs=100) as leader:
        leader.client("worker").subscribe("to", "in", durable="d")
        leader.take()
        with monkeypatch.context() as patch:
            patch.setattr(type(leader.store.reads), "measure", lambda *_: SimpleNamespace())
            send(leader, COPY, channel="from", target="to")
            assert (answers(leader), kept(leader)) == ([], (1, 1))
        leader.loop.move(2 * republishing.POLL_INTERVAL_S)
        assert [answer["result"]["count"] for answer in answers(leader)] == [30]


@pytest.mark.parametrize(("reply", "stored"), [("", (1, 10)), (DeadLetter("a", 1).encode(), (21, 30))])
def test_copies_from_another_cluster_group_wait_in_its_outbox_but_dead_letters_do_not(reply, stored):
    limits = StoreLimits(channels={"to": ChannelLimits(max_msgs=10)})
    options = {"partitioning": True, "store": "FILE", "dir": "unused"}
    with leading(limits=limits, cluster=ClusterOptions(group="us"), **options) as leader:
        leader.client().subscribe("to", "in", durable="d")

        def forward(first: int) -> Receipt:
            messages = [MsgProto(sequence=seq, reply=reply).SerializeToString() for seq in range(first, 31)]
            batch = Batch(version=VERSION, author=Author(leadership=1), outbox_id=1, messages=messages)
            leader.feed(leader.message(f"{subject_prefix(CLUSTER_ID)}eu.to", batch, "receipt"))
            return leader.answer("receipt", Receipt)

        assert (forward(1).count, kept(leader)) == (stored[1], stored)
        assert ("has reached max_msgs" in forward(11).error, kept(leader)) == (not reply, stored)
