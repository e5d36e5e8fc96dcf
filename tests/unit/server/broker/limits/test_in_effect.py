from dataclasses import dataclass, replace
from itertools import product
from types import SimpleNamespace

import pytest

from server.broker.limits import protection
from server.broker.limits.in_effect import TRANSITIONS, LimitEvent, LimitsInEffect, LimitState, applicable_limits
from server.config.models.model import StoreLimits
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX, OUTBOX_PREFIX
from store.entries.operations import LeaderLimits, Limits

LOWERED = StoreLimits(max_msgs=5)
UNLIMITED = StoreLimits(max_msgs=0, max_bytes=0)
QUEUE = StoreLimits(max_msgs=100, remove_acked=True)


@dataclass
class Evidence:
    undisputed: bool = False
    quorum: bool = False
    confirmed: bool = False

    def is_disputed(self):
        return not self.undisputed

    def has_mistyped_limit(self):
        return False

    def may_tighten(self):
        return self.quorum

    def is_confirmed(self):
        return self.confirmed


def stored(limits):
    """Return a channel as a leader with these limits has left it."""
    record = protection.encode(limits.rules().global_limits)
    return SimpleNamespace(
        name="foo",
        limits=Limits(limits.max_msgs, limits.max_bytes, 0, LeaderLimits(0, 0, 0)),
        extension_state={protection.SETTINGS_KEY: record} if record else {},
    )


def leader(own, evidence, *, is_ft=False, is_cluster_group=False):
    return LimitsInEffect(
        own.rules(), evidence, lambda *_: None, message_overhead=0, is_ft=is_ft, is_cluster_group=is_cluster_group
    )


WAITS = [
    (StoreLimits(max_msgs=100), LimitState.AWAITING_QUORUM, {"quorum"}),
    (UNLIMITED, LimitState.DISPUTED, {"undisputed", "quorum"}),
    (QUEUE, LimitState.AWAITING_CONFIRMATION, {"confirmed"}),
]
"""A channel's earlier limits, its state under a leader with lower ones, and the evidence that the leader needs."""


@pytest.mark.spec("O984", "B478")
def test_only_the_awaited_evidence_ends_a_protection_that_keeps_something():
    ends = {
        (state, event)
        for state, row in TRANSITIONS.items()
        for event, target in row.items()
        if target is LimitState.OWN and event is not LimitEvent.NOTHING_TO_PROTECT
    }
    assert ends == {
        (LimitState.AWAITING_QUORUM, LimitEvent.QUORUM_REACHED),
        (LimitState.AWAITING_CONFIRMATION, LimitEvent.CONFIRMED),
    }


def test_the_record_of_a_queue_protects_it_in_every_state():
    assert {TRANSITIONS[state][LimitEvent.FOUND_QUEUE] for state in LimitState} == {LimitState.AWAITING_CONFIRMATION}


def test_every_transition_of_the_table_occurs_and_no_other(monkeypatch):
    fired = set()
    fire = LimitsInEffect._fire

    def record(self, name, event, earlier):
        fired.add((self.state_of(name), event))
        fire(self, name, event, earlier)

    monkeypatch.setattr(LimitsInEffect, "_fire", record)
    configurations = (LOWERED, UNLIMITED, QUEUE)
    for own, earlier, answers in product(configurations, (*configurations, None), product((False, True), repeat=3)):
        limits = leader(own, Evidence(*answers))
        if earlier is None:
            limits.created("foo")
        else:
            limits.found(stored(earlier))
        limits.review("foo")
        limits.moved_here(stored(QUEUE))
        limits.review("foo")
    assert fired == {(state, event) for state, row in TRANSITIONS.items() for event in row}


@pytest.mark.spec("O984", "B478")
@pytest.mark.parametrize("answers", list(product((False, True), repeat=3)))
@pytest.mark.parametrize(("earlier", "state", "needed"), WAITS)
def test_a_lowered_limit_applies_exactly_when_its_evidence_has_arrived(earlier, state, needed, answers):
    evidence = Evidence()
    limits = leader(LOWERED, evidence)
    limits.found(stored(earlier))
    assert limits.review("foo").max_msgs == earlier.max_msgs
    assert limits.state_of("foo") is state
    assert not limits.take_review_request()

    evidence.undisputed, evidence.quorum, evidence.confirmed = answers
    if limits.take_review_request():
        limits.review("foo")
    applies = all(getattr(evidence, name) for name in needed)
    assert limits.for_log("foo").max_msgs == (5 if applies else earlier.max_msgs)
    assert ("foo" in limits.overridden) != applies
    assert not limits.take_review_request()


@pytest.mark.parametrize("earlier", [wait[0] for wait in WAITS])
def test_evidence_for_reloaded_limits_does_not_count_for_the_old_ones(earlier):
    limits = leader(LOWERED, Evidence(undisputed=True, quorum=True, confirmed=True))
    limits.expect_reload()
    limits.found(stored(earlier))
    assert limits.review("foo").max_msgs == earlier.max_msgs
    limits.reload(StoreLimits(max_msgs=50).rules())
    assert limits.review("foo").max_msgs == 50


def test_a_higher_limit_needs_no_evidence():
    limits = leader(StoreLimits(max_msgs=100), Evidence())
    limits.found(stored(LOWERED))
    assert limits.review("foo").max_msgs == 100
    assert not limits.overridden


@pytest.mark.parametrize(("is_ft", "max_msgs"), [(False, 5), (True, 100)])
def test_a_quorum_is_enough_for_a_queue_that_refuses_but_an_ft_server_has_none(is_ft, max_msgs):
    limits = leader(StoreLimits(max_msgs=5, refuse_when_full=True), Evidence(quorum=True), is_ft=is_ft)
    limits.found(stored(StoreLimits(max_msgs=100, refuse_when_full=True)))
    assert limits.review("foo").max_msgs == max_msgs
    assert limits.for_log("foo").max_msgs == 0


def test_a_cluster_group_cannot_confirm_limits_for_a_queue_that_it_does_not_list():
    limits = leader(LOWERED, Evidence(undisputed=True, quorum=True, confirmed=True), is_cluster_group=True)
    limits.moved_here(stored(QUEUE))
    assert limits.review("foo").max_msgs == 100


def test_a_deleted_channel_waits_for_nothing():
    evidence = Evidence()
    limits = leader(LOWERED, evidence)
    limits.found(stored(UNLIMITED))
    limits.review("foo")
    limits.forget("foo")
    evidence.undisputed = True
    assert not limits.take_review_request()
    assert limits.state_of("foo") is LimitState.OWN


def test_a_channel_can_be_created_under_a_name_that_is_not_cleared_yet():
    limits = leader(LOWERED, Evidence())
    limits.found(stored(QUEUE))
    limits.review("foo")

    limits.created("foo")

    assert limits.state_of("foo") is LimitState.AWAITING_QUORUM


@pytest.mark.parametrize(("is_cluster_group", "max_msgs"), [(True, 0), (False, 5)])
def test_the_outbox_of_a_cluster_group_has_no_limits(is_cluster_group, max_msgs):
    limits = leader(LOWERED, Evidence(), is_cluster_group=is_cluster_group)
    assert limits.review(f"{OUTBOX_PREFIX}eu").max_msgs == max_msgs
    assert limits.waiting_limit(f"{OUTBOX_PREFIX}eu") == ""


@pytest.mark.parametrize(
    ("name", "ignored"),
    [
        ("foo", {"max_age_ns": 0, "max_inactivity_ns": 0}),
        (INTERNAL_CHANNEL_PREFIX + "foo", {"remove_acked": False, "refuse_when_full": False}),
    ],
)
def test_a_refusing_channel_never_expires_and_an_internal_one_is_never_a_work_queue(name, ignored):
    combined = replace(QUEUE.rules().global_limits, refuse_when_full=True, max_age_ns=1, max_inactivity_ns=1)
    rules = SimpleNamespace(limits_of=lambda _: combined)
    assert applicable_limits(rules, name) == replace(combined, **ignored)
