"""Every replicated state of a channel and of a durable, and the events that lead from one state to the next. Pure.

A channel has three states at once. Its *phase* says whether it accepts publishes, its *direction* how far the copying
has turned around, and it is *finished* or not. The direction follows the phase, or else a `source` entry, because the
leader runs the mirror or source that they demand. What those do from moment to moment is in `copying/stages.py`.

Of the four tables, only `PHASES` drives the server. `DIRECTIONS`, `FINISHED` and `DURABLES` describe transitions that
other modules implement. Only tests read them, so editing one of them does not change the server's behaviour.
"""

import json
from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, Final

from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.crossing import Crossing, current_crossing
from store.machine.extension_state import PUBLISHERS_KEY
from store.machine.state import Channel

FINISHED_KEY: Final = "jetstream.finished"
"""The extension state key for the settings that `stan-admin jetstream finish` has given the stream, as JSON."""

# A channel in another phase than OPEN is *switched*, and refuses publishes (O1320).
OPEN: Final = b""  # the configuration decides whether a mirror or a source runs
CLOSED: Final = b"closed"  # the mirror still runs
SOURCED: Final = b"source"  # the source of the binding's stream runs

PHASES: Final = {
    OPEN: {"move-publishers": CLOSED},
    CLOSED: {"mirror drained or blocked": SOURCED, "move-publishers --back": OPEN},
    SOURCED: {"move-publishers --back": OPEN},
}


class Direction(Enum):
    """What a channel's binding and crossing say about it and its stream."""

    UNBOUND = auto()  # the channel has no binding
    NEW = auto()  # the mirror has not reached JetStream yet
    MIRRORING = auto()
    BLOCKED = auto()  # the stream ends with another publisher's messages
    CROSSING = auto()  # a source has ended the mirror, and the channel owes messages to the stream
    REVERSED = auto()  # a source has ended the mirror, and nothing is owed


# These are the outcomes when a source ends the mirror, and when a mirror, which may be a new one, checks the stream.
_ENDS: Final = {"stream lacks nothing": Direction.REVERSED, "stream lacks messages": Direction.CROSSING}
_CHECKS: Final = {"stream matches": Direction.MIRRORING, "stream ends with a foreign message": Direction.BLOCKED}

DIRECTIONS: Final = {
    Direction.UNBOUND: {"mirror starts": Direction.NEW, **_CHECKS, **_ENDS},
    Direction.NEW: {**_CHECKS, **_ENDS},
    Direction.MIRRORING: {**_CHECKS, **_ENDS},
    Direction.BLOCKED: {**_CHECKS, **_ENDS},
    Direction.CROSSING: {"owed messages appended": Direction.REVERSED, **_CHECKS},
    Direction.REVERSED: {"stream loses the channel's messages": Direction.CROSSING, **_CHECKS},
}

# `finish` requires a source without an open crossing, or a mirror of dead letters (O1642).
FINISHED: Final = {False: {"finish": True}, True: {"finish": True, "move-publishers --back": False}}

# A durable is moved while it has a `MoveMark`. The broker enforces these rules, even without a bridge (O1280, O1660).
DURABLES: Final = {
    "online": {"close": "offline"},
    "offline": {"subscribe": "online", "move-durable": "moved"},
    "moved": {"move-durable": "moved", "move-durable --back": "offline"},
}


def phase_of(channel: Channel) -> bytes:
    return channel.extension_state.get(PUBLISHERS_KEY, OPEN)


def phase_after(channel: Channel, event: str) -> bytes | None:
    """Return the phase to which `event` leads, or None if it does not apply in the channel's present phase."""
    return PHASES[phase_of(channel)].get(event)


def is_switched(channel: Channel) -> bool:
    return phase_of(channel) != OPEN


def direction_of(channel: Channel) -> Direction:
    if (binding := binding_of(channel)) is None:
        return Direction.UNBOUND
    if binding.reversed_at:
        return Direction.CROSSING if open_crossing(channel, binding.stream) else Direction.REVERSED
    if binding.blocked_at:
        return Direction.BLOCKED
    return Direction.MIRRORING if binding.stream else Direction.NEW


def open_crossing(channel: Channel, stream: str) -> Crossing | None:
    """Return the crossing if the channel's direction is CROSSING, and it owes the messages to `stream`."""
    crossing = current_crossing(channel, stream)
    return crossing if crossing is not None and crossing.is_open else None


def has_stream_publishers(channel: Channel) -> bool:
    """Return whether applications publish to the stream. A block proves that even after its mirror has ended."""
    return phase_of(channel) == SOURCED or bool((binding_of(channel) or Binding()).blocked_at)


def finished_settings(values: Mapping[str, bytes]) -> dict[str, Any]:
    """Return the settings that `finish` has recorded in a channel's extension state. It is finished if it has any."""
    return dict(json.loads(values.get(FINISHED_KEY, b"{}")))
