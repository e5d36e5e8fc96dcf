"""Which requests `stan-admin` retries and which errors it shows, in simulated time (O643, O644)."""

import asyncio

import pytest

from server.admin.access.retries import (
    ATTEMPT_TIMEOUT_S,
    NO_RESPONDERS_TIMEOUT_S,
    RETRY_INTERVAL_S,
    AttemptFailedError,
    Effect,
    LeaderRetries,
    NoLeaderError,
    UnknownOutcomeError,
)
from server.errors import NatsUnavailableError, ServerError
from server.nats.link import NoRespondersError
from tests.support.clocks.moved_loop import MovedLoop

HANGS, NOBODY = "hangs", "nobody"
REPEATABLE = (Effect.READ, Effect.IDEMPOTENT)


class Cluster:
    """A scripted cluster. Each period has a start time, and a leader's name, `HANGS` or `NOBODY` (no responders)."""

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
        return self.loop.run_task(LeaderRetries(self.probe, "no leader").request(self.send, effect))


@pytest.mark.parametrize("effect", Effect)
@pytest.mark.parametrize("before", [HANGS, NOBODY])
def test_request_waits_for_a_leader_and_is_sent_only_once(effect, before):
    cluster = Cluster((0, before), (5.5 * RETRY_INTERVAL_S, "b"))
    assert (cluster.request(effect), cluster.sent, cluster.probes) == ("b", ["b"], 7)


@pytest.mark.parametrize("effect", REPEATABLE)
def test_request_is_repeated_to_the_next_leader_if_the_first_hangs(effect):
    cluster = Cluster((0, "a"), (0.1, HANGS), (5.5 * RETRY_INTERVAL_S, "b"), work_s=0.15)
    assert (cluster.request(effect), cluster.sent, cluster.probes) == ("b", ["a", "b"], 8)


def test_request_that_is_unsafe_to_repeat_has_an_unknown_outcome_after_a_leader_change():
    cluster = Cluster((0, "a"), (0.1, HANGS), (5.5 * RETRY_INTERVAL_S, "b"), work_s=0.15)
    with pytest.raises(UnknownOutcomeError, match="the leader changed before it replied"):
        cluster.request(Effect.ONCE)
    assert (cluster.sent, cluster.probes) == (["a"], 7)


@pytest.mark.parametrize("effect", Effect)
def test_request_is_sent_only_once_to_a_leader_that_replies_slowly(effect):
    cluster = Cluster((0, "a"), probe_s=10 * RETRY_INTERVAL_S, work_s=ATTEMPT_TIMEOUT_S / 2)
    assert (cluster.request(effect), cluster.sent) == ("a", ["a"])


@pytest.mark.parametrize("reply", [NoRespondersError(), AttemptFailedError("not the leader", is_uncertain=False)])
def test_request_that_had_no_effect_is_repeated_even_if_it_is_not_idempotent(reply):
    cluster = Cluster((0, "a"), replies=[reply])
    assert (cluster.request(Effect.ONCE), cluster.sent) == ("a", ["a", "a"])


@pytest.mark.parametrize("reply", [HANGS, NatsUnavailableError("lost"), AttemptFailedError("lost", is_uncertain=True)])
def test_attempt_with_unknown_outcome_is_repeated_only_if_it_is_idempotent(reply):
    assert Cluster((0, "a"), replies=[reply]).request(Effect.IDEMPOTENT) == "a"
    cluster = Cluster((0, "a"), replies=[reply])
    with pytest.raises(UnknownOutcomeError):
        cluster.request(Effect.ONCE)
    assert cluster.sent == ["a"]


def test_change_has_an_unknown_outcome_if_its_reply_is_lost_and_its_retry_is_refused():
    """The lost attempt may have made the change and so caused the refusal. For a read, the refusal is reported."""
    replies = [NatsUnavailableError("lost"), ServerError("it is gone")]
    with pytest.raises(UnknownOutcomeError, match="lost, and the repeated request was refused: it is gone"):
        Cluster((0, "a"), replies=replies).request(Effect.IDEMPOTENT)
    with pytest.raises(ServerError, match=r"^it is gone$"):
        Cluster((0, "a"), replies=replies).request(Effect.READ)


@pytest.mark.parametrize("effect", Effect)
def test_request_is_not_sent_if_no_leader_answers_and_fails_sooner_if_nats_reports_no_responders(effect):
    hung, wrong = Cluster((0, HANGS)), Cluster((0, NOBODY))
    for cluster in (hung, wrong):
        with pytest.raises(NoLeaderError, match=r"^no leader$"):
            cluster.request(effect)
        assert cluster.sent == []
    assert wrong.probes <= NO_RESPONDERS_TIMEOUT_S / RETRY_INTERVAL_S + 2 < hung.probes


@pytest.mark.parametrize(("effect", "error"), [(Effect.READ, NoLeaderError), (Effect.IDEMPOTENT, UnknownOutcomeError)])
def test_lost_leader_makes_the_outcome_unknown_only_for_a_change(effect, error):
    with pytest.raises(error, match="the leader did not reply"):
        Cluster((0, "a"), (0.1, HANGS), (2, NOBODY), work_s=0.15).request(effect)
