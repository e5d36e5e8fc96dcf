"""Tests the exchange of a monitoring query and its answer, with a fault at each of its steps."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from server.cluster import query_link
from server.cluster.query_link import PART_MAX_BYTES, QUERIES_MAX, NoAnswerError, QueryLink
from server.cluster.subjects import RaftSubjects

pytestmark = [pytest.mark.asyncio, pytest.mark.spec("O360", "O361")]

ANSWER = random.Random(0).randbytes(3 * PART_MAX_BYTES)
STEPS = 6


class Bus:
    """A NATS server with the leader "a". `faults` says what happens to a message, by its position."""

    def __init__(self, faults=(), max_payload=1 << 20):
        self.subjects = RaftSubjects("c", "eu")
        self.connection = SimpleNamespace(max_payload=max_payload)
        self.faults = dict(faults)
        self.handlers = {}
        self.count = 0
        self.is_serving = True
        self.join("a")

    def listen(self, subject, handler):
        self.handlers[subject] = handler

    def publish(self, subject, payload):
        assert len(payload) <= self.connection.max_payload
        assert subject.startswith("_STAN.raft.c.group.eu.")
        fault = self.faults.get(self.count)
        self.count += 1
        self.is_serving &= fault != "deposed"
        for _ in range({"lost": 0, "repeated": 2}.get(fault, 1)):
            asyncio.get_running_loop().call_soon(self.handlers[subject], payload, b"")

    def join(self, name="b", secret=b"s", genesis=b"g"):
        raft = SimpleNamespace(
            member=SimpleNamespace(node_id=name),
            configuration=SimpleNamespace(genesis=genesis),
            statistics=lambda: SimpleNamespace(members=["a", "b"]),
        )
        return QueryLink(self, raft, secret, answer, lambda: self.is_serving)


async def answer(query):
    return pieces(query)


def pieces(_query):
    return (ANSWER[start : start + 1000] for start in range(0, len(ANSWER), 1000))


async def leader_is_done():
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


@pytest.mark.parametrize("max_payload", [2048, 1 << 20])
@pytest.mark.parametrize("step", range(STEPS))
async def test_answer_arrives_whole_although_a_step_is_repeated(step, max_payload):
    assert await Bus({step: "repeated"}, max_payload).join().ask("a", b"q") == ANSWER


@pytest.mark.parametrize("step", range(STEPS))
async def test_both_nodes_abandon_a_query_after_a_lost_step(step, monkeypatch):
    monkeypatch.setattr(query_link, "STEP_TIMEOUT_S", 0.02)
    with pytest.raises(NoAnswerError, match="in time"):
        await Bus({step: "lost"}).join().ask("a", b"q")
    await leader_is_done()


@pytest.mark.parametrize("step", range(STEPS - 1))
async def test_deposed_leader_does_not_finish_its_answer(step):
    with pytest.raises(NoAnswerError, match="has just changed"):
        await Bus({step: "deposed"}).join().ask("a", b"q")


@pytest.mark.parametrize("stranger", [{"secret": b"x"}, {"genesis": b"x"}, {"name": "x"}])
async def test_only_members_get_an_answer(stranger, monkeypatch):
    monkeypatch.setattr(query_link, "STEP_TIMEOUT_S", 0.02)
    bus = Bus()
    with pytest.raises(NoAnswerError):
        await bus.join(**stranger).ask("a", b"q")
    assert bus.count == 1


async def test_queries_are_limited_in_number_and_size(monkeypatch):
    follower = Bus().join()
    answers = await asyncio.gather(*(follower.ask("a", b"q") for _ in range(QUERIES_MAX + 1)), return_exceptions=True)
    assert answers.count(ANSWER) == QUERIES_MAX

    with pytest.raises(NoAnswerError, match="max_payload"):
        await follower.ask("a", ANSWER)

    monkeypatch.setattr(query_link, "ANSWER_MAX_BYTES", len(ANSWER) - 1)
    with pytest.raises(NoAnswerError, match="too large to forward"):
        await follower.ask("a", b"q")
