"""Checks the rules of B478 exhaustively: for all pairs of small settings, and all histories of a small cluster."""

import math
from functools import cache
from itertools import product
from typing import NamedTuple

import pytest

from server.broker.limits import protection
from server.cluster.limits import are_confirmed
from server.config.models.channel_limits import EffectiveLimits
from store.entries.operations import NO_LIMITS
from store.machine.state import Channel
from tests.support.effort import sized

pytestmark = pytest.mark.slow


def settings(max_msgs=0, max_age_ns=0, **fields):
    return EffectiveLimits(0, max_msgs, 0, max_age_ns, 0, **fields)


SETTINGS = [
    settings(size, age, refuse_when_full=refuses, keep_for=names, **removal, **delivery)
    for size, age, refuses in ((0, 0, False), (0, 1, False), (1, 0, False), (2, 1, False), (1, 0, True), (2, 0, True))
    for removal in ({}, {"remove_acked": True}, {"remove_acked": True, "min_age_ns": 1})
    for names in ((), ("a",), ("b",))
    for delivery in (
        {}, {"max_deliveries": 1}, {"max_deliveries": 2, "single_active": True},
        {"max_deliveries": 1, "dead_letters": "dead"}, {"max_deliveries": 2, "dead_letters": "dead"},
    )
]  # fmt: skip


class Outcomes(NamedTuple):
    """The situations in which the oldest message stays, stays as a job or dead letter, or causes a refusal."""

    kept: set
    jobs: set
    refused: set


@cache
def outcomes(limits):
    found = Outcomes(set(), set(), set())
    owed = {"a", "b"}.intersection(limits.keep_for)
    if limits.keeps_for_all or not limits.keep_for:
        owed.add("unsubscribed")
    owed.update(failures for failures in range(3) if failures < (limits.max_deliveries or math.inf))
    for situation in product((1, 2, 3), (0, 1), ("nobody", "a", "b", "unsubscribed", 0, 1, 2)):
        count, age, holder = situation
        is_job = limits.is_work_queue and holder in owed
        is_full = 0 < limits.max_msgs < count
        if is_full and is_job and limits.refuse_when_full:
            found.refused.add(situation)
        elif (is_full and not limits.refuse_when_full) or 0 < limits.max_age_ns <= age:
            continue
        if is_job or (limits.is_work_queue and limits.dead_letters and holder in (1, 2)):
            found.jobs.add(situation)
            found.kept.add(situation)
        elif not (is_full or (limits.remove_acked and age >= limits.min_age_ns)):
            found.kept.add(situation)
    return found


@cache
def decode(record):
    values = {protection.SETTINGS_KEY: record} if record else {}
    return protection.earlier_settings(Channel(1, "foo", NO_LIMITS, extension_state=values))


def is_limited(limits):
    return bool(limits.max_msgs or limits.max_age_ns)


@pytest.mark.spec("B478")
def test_a_combination_keeps_the_jobs_of_both_sides_and_a_limit():
    """That still holds if either side leads next, and with a quorum."""
    pairs = list(product(SETTINGS, [one for one in SETTINGS if one.is_work_queue]))
    # Every eleventh pair still has each setting on each side.
    for own, earlier in sized(routine=pairs[::11], full=pairs):
        combined = protection.combine(own, earlier)
        agreed = protection.without_history(own, combined)
        are_comparable = bool(own.max_msgs) == bool(earlier.max_msgs) or not (is_limited(own) and is_limited(earlier))
        if are_comparable:
            assert outcomes(combined).kept >= outcomes(own).kept | outcomes(earlier).kept, (own, earlier)
            assert combined.refuse_when_full == (own.refuse_when_full or earlier.refuse_when_full)
        assert own != earlier or combined == own
        assert protection.keeps_every_job(own, combined) == (agreed == own)
        recorded = decode(protection.encode(combined, earlier))
        assert recorded.keep_for == combined.keep_for
        for limits in (combined, agreed, protection.combine(own, recorded), protection.combine(earlier, recorded)):
            assert limits.is_work_queue
            assert limits.single_active == (own.single_active or earlier.single_active)
            assert outcomes(limits).jobs >= outcomes(own).jobs | outcomes(earlier).jobs, (own, earlier)
            assert is_limited(limits) or not (is_limited(own) and is_limited(earlier)), (own, earlier)


CONFIGURATIONS = (
    settings(2, 1),
    settings(1, remove_acked=True, refuse_when_full=True, keep_for=("a",)),
    settings(2, remove_acked=True),
)


class Cluster(NamedTuple):
    nodes: tuple
    """The index of each node's configuration, or None if it is down. The first node leads."""
    record: bytes = b""
    inherited: EffectiveLimits | None = None
    was_reloaded: bool = False

    @property
    def own(self):
        return CONFIGURATIONS[self.nodes[0]]

    @property
    def in_effect(self):
        return protection.combine(self.own, self.inherited) if self.inherited else self.own

    def settled(self, is_ft):
        is_agreed = are_confirmed(self.nodes[0], self.nodes[1:], was_reloaded=self.was_reloaded)
        is_confirmed = self.was_reloaded if is_ft else is_agreed
        after = self._replace(inherited=None) if is_confirmed or self.in_effect == self.own else self
        return after._replace(record=protection.encode(after.in_effect, after.inherited))

    def successors(self):
        """Yield each event and its result. A restart also stands for a rollback, which leaves the record as it is."""
        nodes = self.nodes
        for number in range(len(CONFIGURATIONS)):
            yield "reload", self._replace(nodes=(number, *nodes[1:]), was_reloaded=True)
            yield "restart", Cluster((number, *nodes[1:]), self.record, decode(self.record))
        for index in range(1, len(nodes)):
            for number in (None, *range(len(CONFIGURATIONS))):
                yield "follower", self._replace(nodes=(*nodes[:index], number, *nodes[index + 1 :]))
            if nodes[index] is not None:
                yield "election", Cluster(nodes[index:] + nodes[:index], self.record, decode(self.record))


@pytest.mark.spec("B478")
@pytest.mark.parametrize("is_ft", [False, True])
def test_only_the_operator_gives_up_jobs_and_can_always_do_so(is_ft):
    pending = [Cluster((0, 0) if is_ft else (0, 0, 0))]
    seen = set(pending)
    while pending:
        before = pending.pop()
        for event, unsettled in before.successors():
            after = unsettled.settled(is_ft)
            agreeing = after.nodes.count(after.nodes[0])
            is_wanted = agreeing == 3 or (after.was_reloaded and (is_ft or (agreeing == 2 and None in after.nodes)))
            assert outcomes(after.in_effect).kept >= outcomes(after.own).kept
            if is_wanted or (event == "reload" and not before.inherited):
                assert after.in_effect == after.own, (before, event, after)
            else:
                protected = before.inherited if event == "reload" else before.in_effect
                assert outcomes(after.in_effect).jobs >= outcomes(protected).jobs, (before, event, after)
            if after not in seen:
                seen.add(after)
                pending.append(after)
    assert any(one.in_effect.stays_work_queue for one in seen)
