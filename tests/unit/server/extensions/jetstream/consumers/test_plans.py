"""The choice of a durable's consumer, its position and its settings."""

import re
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.config.channel_limits import EffectiveLimits
from server.errors import ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.consumers.plans import (
    FINISHED,
    PAUSED_UNTIL,
    STATE,
    DurableIdentity,
    adoption_counts,
    choose,
    delivery_settings,
    finished_metadata,
    is_unused,
    push_settings,
)
from store.entries.holders import Holders
from store.machine.state import FormerMember, QueueGroup

ME = DurableIdentity("cluster", "orders", "billing", "main", "")
HERE = DurablePosition(2, ((3, 3),))
UNIQUE = ME.consumer_names()[-1]
S = 1_000_000_000


def made(origin=ME, position=HERE, state=FINISHED):
    return finished_metadata(origin, 1, position) | {STATE: state}


def described(existing):
    return {name: {"config": {"metadata": metadata}} for name, metadata in existing.items()}


def choice(name, *, is_finished=False, leftovers=()):
    return name, "adopt" if is_finished else "create", list(leftovers)


def chosen(existing, wanted=None, *, origin=ME, taken=(), on_conflict=None):
    return choose(origin, HERE, described(existing), taken, wanted=wanted, on_conflict=on_conflict)


OTHER = made(replace(ME, client="shipping"))
UNFINISHED = made(state="preparing")


@pytest.mark.spec("O740", "O741")
@pytest.mark.parametrize(
    ("existing", "wanted", "expected"),
    [
        ({}, None, choice("main")),
        ({"main": made()}, None, choice("main", is_finished=True)),
        ({"main": UNFINISHED}, None, choice("main", leftovers=("main",))),
        ({"main": made(position=DurablePosition(1), state="preparing")}, None, choice("main", leftovers=("main",))),
        ({"mine": UNFINISHED}, None, choice("main", leftovers=("mine",))),
        ({"main": OTHER}, None, "created for another durable"),
        ({"main": OTHER | {STATE: "preparing"}}, None, "was left unfinished"),
        ({"main": made(replace(ME, cluster="other"))}, None, "created for another durable"),
        ({"main": made(replace(ME, channel="other"))}, None, "created for another durable"),
        ({UNIQUE: made()}, None, choice(UNIQUE, is_finished=True)),
        ({"main": {}, "mine": made()}, None, choice("mine", is_finished=True)),
        ({"main": made(position=DurablePosition(1)), "mine": made()}, None, choice("mine", is_finished=True)),
        ({"main": made(position=DurablePosition(1))}, "mine", choice("mine")),
        ({"main": {}}, "mine", choice("mine")),
        ({"main": {}}, None, ("main", "replace", [])),
        ({"mine": {"_nats.level": "1"}}, "mine", ("mine", "replace", [])),
        ({"mine": OTHER}, "mine", '"mine" exists, but was created for another durable'),
        ({"main": made(position=DurablePosition(2))}, None, ("main", "replace", [])),
        ({"main": made(position=DurablePosition(2, ((4, 4),)))}, "main", ("main", "replace", [])),
        ({"mine": made(position=DurablePosition(2))}, None, ("mine", "replace", [])),
    ],
)
def test_consumer_name_is_chosen_or_refused_according_to_the_existing_consumers(existing, wanted, expected):
    if isinstance(expected, tuple):
        assert chosen(existing, wanted) == expected
    else:
        with pytest.raises(ServerError, match=expected):
            chosen(existing, wanted)


@pytest.mark.spec("O1288")
@pytest.mark.parametrize("action", ["adopt", "replace"])
@pytest.mark.parametrize("metadata", [{}, made(), made(position=DurablePosition(1))])
def test_operator_decides_about_an_existing_consumer_unless_a_mark_names_it(action, metadata):
    assert chosen({"main": metadata}, on_conflict=action) == ("main", action, [])
    for existing in ({"main": metadata}, {}):
        with pytest.raises(ServerError, match="belongs to another durable"):
            chosen(existing, taken={"main"}, on_conflict=action)


@pytest.mark.spec("O1288")
@pytest.mark.parametrize("config", [{"pause_until": PAUSED_UNTIL}, {"metadata": OTHER | {STATE: "preparing"}}])
def test_unfinished_consumer_is_never_adopted(config):
    existing = {"main": {"config": config}}
    assert choose(ME, HERE, existing, (), wanted="main", on_conflict="replace").action == "replace"
    with pytest.raises(ServerError, match="was left unfinished"):
        choose(ME, HERE, existing, (), wanted="main", on_conflict="adopt")


@pytest.mark.spec("O741")
@pytest.mark.parametrize(("durable", "group", "name"), [("a.b", "c", "a-b-c"), ("a%b", "", "a-b-[0-9a-f]{10}")])
def test_default_name_has_a_digest_only_if_jetstream_cannot_use_the_plain_one(durable, group, name):
    assert re.fullmatch(name, replace(ME, durable=durable, queue_group=group).default_name())


@pytest.mark.spec("O1294")
@pytest.mark.parametrize(
    ("floor", "deliveries", "delivered", "pending", "counts"),
    [(0, 0, 0, 0, (2, 0)), (2, 2, 2, 0, (1, 1)), (5, 5, 5, 0, (0, 3)), (0, 0, 10, 0, (0, 8)), (0, 2, 12, 2, (2, 8))],
)
def test_adoption_counts_allow_for_a_replicated_consumer_without_acks(floor, deliveries, delivered, pending, counts):
    consumer = {"config": {}, "ack_floor": {"stream_seq": floor}, "num_ack_pending": pending}
    consumer["delivered"] = {"consumer_seq": deliveries, "stream_seq": delivered}
    assert adoption_counts(consumer, HERE, 1) == counts


def group(last=0, pending=(), **fields):
    return QueueGroup(1, 1, "d", "g", Holders.of(last, dict.fromkeys(pending, 1)), **fields)


@given(st.sets(st.integers(1, 12)), st.integers(0, 3), st.integers(1, 18))
def test_position_is_the_set_of_unacknowledged_sequences(pending, offset, start):
    position = DurablePosition.of(group(12, pending), offset).starting_at(start)
    expected = [seq + offset for seq in (*sorted(pending), *range(13, 30)) if start <= seq + offset < 20]
    acked = {seq for first, last in position.acked for seq in range(first, last + 1)}
    assert [seq for seq in range(position.first, 20) if seq not in acked] == expected
    assert position.first == expected[0]
    for end in range(20):
        assert position.unacked_before(end) == sum(seq < end for seq in expected)


@pytest.mark.spec("O743")
@pytest.mark.parametrize(
    ("max_deliveries", "backoff_s", "is_prepared", "max_deliver", "expected_s"),
    [
        (0, (), True, -1, []),
        (0, (60, 600), True, -1, [5, 60, 600]),
        (5, (60, 600), True, 5, [5, 60, 600]),
        (2, (60, 600), False, 2, [5, 60]),
        (1, (60,), False, 1, [5]),
        (1, (), True, 2, []),
    ],
)
def test_consumer_settings_never_use_up_the_last_attempt_of_a_pending_message(
    max_deliveries, backoff_s, is_prepared, max_deliver, expected_s
):
    limits = EffectiveLimits(0, 0, 0, 0, 0, max_deliveries, "", tuple(one * S for one in backoff_s))
    one = group(last_member=FormerMember(max_in_flight=1, ack_wait_s=5), peak_in_flight=4)
    settings, notes = delivery_settings(one, limits, None, is_prepared=is_prepared)
    assert settings.pop("backoff", []) == [one * S for one in expected_s]
    assert settings == {"ack_wait": 5 * S, "max_ack_pending": 4, "max_deliver": max_deliver}
    assert bool(notes) == (is_prepared and max_deliveries > 0)


@pytest.mark.spec("O743")
def test_consumer_never_gives_up_a_message_that_would_have_become_a_dead_letter():
    limits = EffectiveLimits(0, 0, 0, 0, 0, 1, "dead", (60 * S,))
    one = group(last_member=FormerMember(max_in_flight=1, ack_wait_s=5), peak_in_flight=4)
    settings, (note,) = delivery_settings(one, limits, None, is_prepared=True)
    assert (settings["max_deliver"], settings["backoff"]) == (-1, [5 * S, 60 * S])
    assert "no dead letters" in note

    # A move of many channels prints equal notes only once.
    other = EffectiveLimits(0, 0, 0, 0, 0, 1, "dead.other", (60 * S,))
    assert delivery_settings(one, other, None, is_prepared=True)[1] == [note]


@pytest.mark.spec("O743")
def test_queue_group_without_recorded_settings_gets_defaults_and_a_note():
    settings, (note,) = delivery_settings(group(), EffectiveLimits(0, 0, 0, 0, 0), None, is_prepared=False)
    assert settings == {"ack_wait": 30 * S, "max_ack_pending": 1024, "max_deliver": -1}
    assert "--max-ack-pending" in note


@pytest.mark.parametrize("subject", ["a b", "a.*", "a..b", "a\r\nPUB x 0", "$JS.API.STREAM.PURGE.x", "_STAN.pub.x"])
def test_invalid_deliver_subject_is_refused(subject):
    with pytest.raises(ServerError, match="deliver subject cannot be"):
        push_settings(ME, "main", subject)


def test_work_queue_settings_that_the_consumer_lacks_are_named():
    limits = EffectiveLimits(0, 1, 0, 0, 0, refuse_when_full=True, single_active=True)
    _, (order,) = delivery_settings(group(), limits, 5, is_prepared=False)
    assert order.endswith("--max-ack-pending 1")


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"max_deliver": -1, "max_waiting": 512}, True),
        ({"max_deliver": 3}, False),
        ({"flow_control": True}, False),
        ({"max_deliver": 3, "metadata": {"stan_state": "finished"}}, True),
    ],
)
def test_consumer_with_settings_of_its_own_is_not_replaced_unasked(config, expected):
    assert is_unused({"config": config, "delivered": {"consumer_seq": 0}}, [""]) is expected
