"""The checker of the moves to JetStream finds planted damage, and accepts only what the manual allows."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.support.jetstream_moves.checker import (
    DURABLES,
    JETSTREAM,
    ORDERED,
    QUEUE,
    STAN,
    DurableMove,
    History,
    Outage,
    Processing,
    Publish,
    PublishersMove,
    check,
)
from tests.support.jetstream_moves.plan import SERVERS, plan

MINUTE_NS = 60_000_000_000


def at(minute: float) -> int:
    return int(minute * MINUTE_NS)


def publish(side: str, number: int, minute: float, outcome: str = "acked") -> Publish:
    return Publish(side, number, at(minute), at(minute) + 1, outcome)


def process(history: History, durable: str, side: str, number: int, minute: float, **flags: bool) -> None:
    history.processings.append(Processing(durable, side, number, number, at(minute), **flags))
    history.processings.sort(key=lambda one: one.time_ns)


def journey() -> History:
    """Return a correct history of six messages, each of which is published in the minute of its number.

    JetStream's publisher writes 3 and 4. The consumer of ORDERED processes them, and the durable repeats them.
    """
    history = History(
        publishes=[publish(JETSTREAM if number in (3, 4) else STAN, number, number) for number in range(1, 7)],
        publisher_moves=[PublishersMove(JETSTREAM, at(2.3), at(2.4), 2), PublishersMove(STAN, at(4.3), at(4.4), 4)],
        durable_moves=[
            DurableMove(ORDERED, JETSTREAM, at(2.6), 3, True),
            DurableMove(ORDERED, STAN, at(4.6), 3, False),
        ],
        stored={side: {number: number for number in range(1, 7)} for side in (STAN, JETSTREAM)},
    )
    for number in range(1, 7):
        process(history, QUEUE, STAN, number, number + 0.1)
        process(history, ORDERED, JETSTREAM if number in (3, 4) else STAN, number, number + 0.1)
    process(history, ORDERED, STAN, 3, 4.7)
    process(history, ORDERED, STAN, 4, 4.8)
    return history


def rules(history: History) -> set[str]:
    return {violation.invariant for violation in check(history)}


def forget(history: History, durable: str, side: str, number: int) -> None:
    lost = (durable, side, number)
    history.processings = [one for one in history.processings if (one.durable, one.side, one.number) != lost]


def store(history: History, side: str, *numbers: int) -> None:
    history.stored[side] = dict(enumerate(numbers, 1))


def change(moves: list, index: int, **changes: object) -> None:
    moves[index] = replace(moves[index], **changes)


def process_late(history: History) -> None:
    forget(history, ORDERED, STAN, 5)
    process(history, ORDERED, STAN, 5, 7)


def skip_until_the_way_back(history: History) -> None:
    change(history.durable_moves, 0, resumes_at=5)
    forget(history, ORDERED, JETSTREAM, 3)
    forget(history, ORDERED, JETSTREAM, 4)


def accept_after_the_move(history: History) -> None:
    change(history.publishes, 2, side=STAN)


DAMAGE: dict[str, tuple[str, Callable[[History], object]]] = {
    "a worker misses a message": ("lost", lambda history: forget(history, QUEUE, STAN, 4)),
    "the stream lacks a message": ("lost", lambda history: store(history, JETSTREAM, 1, 2, 3, 4, 6)),
    "the channel lacks a message": ("lost", lambda history: store(history, STAN, 1, 2, 3, 5, 6)),
    "a message is copied back": ("stored", lambda history: store(history, STAN, 1, 2, 3, 4, 5, 6, 5)),
    "a refused message is stored": ("stored", lambda history: change(history.publishes, 1, outcome="refused")),
    "the stream has another order": ("order", lambda history: store(history, JETSTREAM, 1, 2, 3, 4, 6, 5)),
    "a message is processed late": ("order", process_late),
    "the consumer repeats the durable": ("repeat", lambda history: process(history, ORDERED, JETSTREAM, 2, 2.7)),
    "the durable repeats itself": ("repeat", lambda history: process(history, ORDERED, STAN, 2, 4.65)),
    "a reset has no effect": ("repeat", lambda history: change(history.durable_moves, 1, resumes_at=5, is_reset=True)),
    "the consumer starts too late": ("status", skip_until_the_way_back),
    "the durable is not marked": ("status", lambda history: change(history.durable_moves, 0, is_marked=False)),
    "the durable stays marked": ("status", lambda history: change(history.durable_moves, 1, is_marked=True)),
    "the mirror has not finished": ("status", lambda history: change(history.publisher_moves, 0, stream_last=1)),
    "the channel stays open": ("status", accept_after_the_move),
    "the channel stays closed": ("status", lambda history: history.publishes.append(publish(STAN, 7, 7, "refused"))),
}


def test_correct_history_passes() -> None:
    assert check(journey()) == []


@pytest.mark.parametrize("name", DAMAGE)
def test_damage_is_found(name: str) -> None:
    rule, damage = DAMAGE[name]
    history = journey()
    damage(history)
    assert rules(history) == {rule}


def test_crossing_excuses_only_its_own_order() -> None:
    history = journey()
    change(history.publisher_moves, 0, is_crossing=True)
    store(history, JETSTREAM, 2, 1, 3, 4, 5, 6)
    assert rules(history) == set()

    store(history, JETSTREAM, 2, 1, 4, 3, 5, 6)
    assert rules(history) == {"order"}


@pytest.mark.parametrize(("minute", "expected"), [(1.1, set()), (3, {"repeat"})])
def test_kill_excuses_only_the_acks_around_it(minute: float, expected: set[str]) -> None:
    history = journey()
    process(history, QUEUE, STAN, 1, 7)
    history.outages.append(Outage(at(minute), at(minute) + 1, hits_jetstream=False))
    assert rules(history) == expected


@pytest.mark.parametrize("hits_jetstream", [True, False])
def test_only_a_kill_of_jetstream_excuses_the_acks_that_a_consumer_inherits(hits_jetstream: bool) -> None:
    history = journey()
    process(history, ORDERED, JETSTREAM, 2, 2.7, is_redelivered=True)
    history.outages.append(Outage(at(2.6), at(2.6) + 1, hits_jetstream))
    assert rules(history) == (set() if hits_jetstream else {"repeat"})


def test_plan_alternates_the_direction_of_each_subject_and_spares_victims() -> None:
    moves = plan(1, 200, without=["leader", "command"])
    for subject in ("publishers", *DURABLES):
        directions = [move.is_back for move in moves if move.subject == subject]
        assert directions == [bool(index % 2) for index in range(len(directions))]
    assert {move.server for move in moves} == {"", *SERVERS} - {"leader"}
    assert not any(move.kills_command for move in moves)
    assert moves == plan(1, 200, without=["leader", "command"])
