"""Covers server/admin/retries.py in simulated time (O643, O644).

The tests check which requests are retried and which messages the operator sees.
"""

import asyncio

import pytest

from server.admin.retries import (
    ATTEMPT_TIMEOUT_S,
    NO_RESPONDERS_TIMEOUT_S,
    RETRY_INTERVAL_S,
    AttemptFailedError,
    Effect,
    NoLeaderError,
    Retries,
    UnknownOutcomeError,
)
from server.errors import NatsUnavailableError, ServerError
from server.nats.link import NoRespondersError
from tests.support.moved_loop import MovedLoop

HANGS, NOBODY = "hangs", "nobody"
REPEATABLE = (Effect.READ, Effect.IDEMPOTENT)


class Cluster:
    """From each given second on, that leader answers, the leader `HANGS`, or NATS reports that `NOBODY` listens."""

    def __init__(self, *periods, probe_s=0.0, work_s=0.0, replies=()):
        self.periods, self.probe_s, self.work_s, self.replies = periods, probe_s, work_s, list(replies)
        self.loop = MovedLoop(0)
        self.probes, self.sent = 0, []

    @property
    def now(self):
        return next(who for since_s, who in reversed(self.periods) if since_s <= self.loop.time())

    async def answer(self, delay_s):
        who = self.now
        if who == NOBODY:
            raise NoRespondersError
        await asyncio.sleep(delay_s)
        if who == HANGS or self.now != who:
            await asyncio.Event().wait()
        return who

    async def probe(self):
        self.probes += 1
        return await self.answer(self.probe_s)

    async def send(self, _leader):
        self.sent.append(self.now)
        if self.replies:
            reply = self.replies.pop(0)
            if reply == HANGS:
                await asyncio.Event().wait()
            raise reply
        return await self.answer(self.work_s)

    def request(self, effect):
        return self.loop.run_task(Retries(self.probe, "no leader").request(self.send, effect))


@pytest.mark.parametrize("effect", Effect)
@pytest.mark.parametrize("before", [HANGS, NOBODY])
def test_no_leader_at_the_start(effect, before):
    """Every request goes to the new leader alone, after the first probe that it answers."""
    cluster = Cluster((0, before), (5.5 * RETRY_INTERVAL_S, "b"))
    assert (cluster.request(effect), cluster.sent, cluster.probes) == ("b", ["b"], 7)


@pytest.mark.parametrize("effect", REPEATABLE)
def test_leader_hangs_with_the_request(effect):
    """The request is repeated after the first probe that the next leader answers."""
    cluster = Cluster((0, "a"), (0.1, HANGS), (5.5 * RETRY_INTERVAL_S, "b"), work_s=0.15)
    assert (cluster.request(effect), cluster.sent, cluster.probes) == ("b", ["a", "b"], 8)


def test_request_that_is_not_safe_to_repeat():
    """It is sent once, and its outcome is unknown as soon as another leader answers."""
    cluster = Cluster((0, "a"), (0.1, HANGS), (5.5 * RETRY_INTERVAL_S, "b"), work_s=0.15)
    with pytest.raises(UnknownOutcomeError, match="the leader changed before it replied"):
        cluster.request(Effect.ONCE)
    assert (cluster.sent, cluster.probes) == (["a"], 7)


@pytest.mark.parametrize("effect", Effect)
def test_slow_leader_gets_no_duplicates(effect):
    """Its probes are answered later than the next one is sent."""
    cluster = Cluster((0, "a"), probe_s=10 * RETRY_INTERVAL_S, work_s=ATTEMPT_TIMEOUT_S / 2)
    assert (cluster.request(effect), cluster.sent) == ("a", ["a"])


@pytest.mark.parametrize("reply", [NoRespondersError(), AttemptFailedError("not the leader", is_uncertain=False)])
def test_attempt_without_effect_is_always_repeated(reply):
    """Even a request that must not arrive twice."""
    cluster = Cluster((0, "a"), replies=[reply])
    assert (cluster.request(Effect.ONCE), cluster.sent) == ("a", ["a", "a"])


@pytest.mark.parametrize("reply", [HANGS, NatsUnavailableError("lost"), AttemptFailedError("lost", is_uncertain=True)])
def test_attempt_with_unknown_effect(reply):
    """Only the effect decides whether there is another."""
    assert Cluster((0, "a"), replies=[reply]).request(Effect.IDEMPOTENT) == "a"
    cluster = Cluster((0, "a"), replies=[reply])
    with pytest.raises(UnknownOutcomeError):
        cluster.request(Effect.ONCE)
    assert cluster.sent == ["a"]


def test_refusal_after_an_attempt_with_unknown_effect():
    """A durable that was reset has another ID, so the refusal of the repeated request does not mean failure."""
    replies = [NatsUnavailableError("lost"), ServerError("it is gone")]
    with pytest.raises(UnknownOutcomeError, match="lost, and the repeated request was refused: it is gone"):
        Cluster((0, "a"), replies=replies).request(Effect.IDEMPOTENT)
    with pytest.raises(ServerError, match=r"^it is gone$"):
        Cluster((0, "a"), replies=replies).request(Effect.READ)


@pytest.mark.parametrize("effect", Effect)
def test_no_leader_ever(effect):
    """Nothing was sent, so the outcome is known. A wrong address is given up early."""
    hung, wrong = Cluster((0, HANGS)), Cluster((0, NOBODY))
    for cluster in (hung, wrong):
        with pytest.raises(NoLeaderError, match=r"^no leader$"):
            cluster.request(effect)
        assert cluster.sent == []
    assert wrong.probes <= NO_RESPONDERS_TIMEOUT_S / RETRY_INTERVAL_S + 2 < hung.probes


@pytest.mark.parametrize(("effect", "error"), [(Effect.READ, NoLeaderError), (Effect.IDEMPOTENT, UnknownOutcomeError)])
def test_no_successor(effect, error):
    """Only a change has an outcome that can be unknown."""
    with pytest.raises(error, match="the leader did not reply"):
        Cluster((0, "a"), (0.1, HANGS), (2, NOBODY), work_s=0.15).request(effect)
