from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from server.extensions.jetstream.records import states
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.crossing import CROSSING_KEY, Crossing, begun
from server.extensions.jetstream.records.states import CLOSED, OPEN, SOURCED, Direction
from server.extensions.jetstream.records.status import BINDING_KEY
from store.machine.extension_state import PUBLISHERS_KEY

BLOCKED = Binding("S", blocked_at=3)
ENDED = BLOCKED.ended(3, 5)
OWING = begun(ENDED, ((3, 5),), 3)


def channel_with(binding: Binding | None = None, crossing: Crossing | None = None, phase: bytes = OPEN) -> Any:
    values = {
        BINDING_KEY: binding and binding.encode(),
        CROSSING_KEY: crossing and crossing.encode(),
        PUBLISHERS_KEY: phase,
    }
    return SimpleNamespace(extension_state={key: value for key, value in values.items() if value})


@pytest.mark.parametrize("table", [states.PHASES, states.DIRECTIONS, states.FINISHED, states.DURABLES])
def test_every_event_leads_to_a_state_of_its_table(table: dict[object, dict[str, object]]) -> None:
    assert {state for events in table.values() for state in events.values()} <= table.keys()


@pytest.mark.spec("O1320")
@pytest.mark.parametrize(
    ("event", "results"),
    [
        ("move-publishers", [CLOSED, None, None]),
        ("mirror drained or blocked", [None, SOURCED, None]),
        ("move-publishers --back", [None, OPEN, OPEN]),
    ],
)
def test_an_event_applies_only_in_some_phases(event: str, results: list[bytes | None]) -> None:
    assert [states.phase_after(channel_with(phase=phase), event) for phase in (OPEN, CLOSED, SOURCED)] == results


def test_the_records_of_a_switch_and_of_the_way_back_follow_the_table() -> None:
    finished = replace(OWING, channel_last=5)
    steps = [
        ("mirror starts", Binding(is_new=True), None),
        ("stream matches", Binding("S"), None),
        ("stream ends with a foreign message", BLOCKED, None),
        ("stream lacks messages", ENDED, OWING),
        ("owed messages appended", ENDED, finished),
        ("stream loses the channel's messages", ENDED, finished.rewound(4, 3)),
        ("stream matches", Binding("S"), OWING),
        ("stream lacks nothing", Binding("S").ended(9, 8), OWING),  # the abandoned crossing is void
    ]
    direction = states.direction_of(channel_with())
    visited = {direction}
    for event, binding, crossing in steps:
        direction = states.DIRECTIONS[direction][event]
        assert states.direction_of(channel_with(binding, crossing)) is direction, event
        visited.add(direction)
    assert visited == set(Direction)


def test_a_crossing_is_open_only_towards_its_own_stream() -> None:
    channel = channel_with(ENDED, OWING)
    assert [states.open_crossing(channel, stream) for stream in ("S", "other")] == [OWING, None]


def test_a_stream_has_publishers_after_a_switch_or_a_block() -> None:
    with_publishers = [channel_with(phase=SOURCED), channel_with(BLOCKED), channel_with(ENDED)]
    without = [channel_with(), channel_with(Binding("S"), phase=CLOSED)]
    assert list(map(states.has_stream_publishers, with_publishers + without)) == [True] * 3 + [False] * 2
