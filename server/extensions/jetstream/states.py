"""The stages of a mirror and of a source, and the transitions between them. Pure.

None of this is replicated: a new leader begins with a *check*, which reads the stream to find where to resume. A
transition that a table does not list is a bug.
"""

from enum import Enum, auto
from typing import Final, NamedTuple, TypeAlias


class Stage(Enum):
    """What a mirror or source is doing. Each value is the name of the method that runs that stage."""

    STANDBY = "wait_for_channel"
    """Another cluster group serves the source's channel."""
    CHECKING = "check"
    """The position is being derived from the stream and the replicated state, and is then committed."""
    COPYING = "copy"
    CONFIRMING = "confirm"
    """A source compares its position with the stream, and keeps its consumer if they agree."""
    FAILED = "back_off"
    ENDED = ""


class Event(Enum):
    """The outcome of a stage."""

    CHECKED = auto()
    PROGRESS = auto()
    """Messages were copied, or there are none to copy. Only this clears an error, since a check does not write."""
    CHECK_DUE = auto()
    INTERRUPTED = auto()
    """A source lost its JetStream consumer. This is reported as an error only if it follows another failure."""
    ERROR = auto()
    GONE = auto()
    """The channel is not served here."""


Table: TypeAlias = dict[Stage, dict[Event, Stage]]

_FAULTS: Final = {Event.INTERRUPTED: Stage.CHECKING, Event.ERROR: Stage.FAILED}
_MIRROR_FAULTS: Final = {**_FAULTS, Event.GONE: Stage.ENDED}
_SOURCE_FAULTS: Final = {**_FAULTS, Event.GONE: Stage.STANDBY}

MIRROR: Final[Table] = {
    Stage.CHECKING: {Event.CHECKED: Stage.COPYING, **_MIRROR_FAULTS},
    Stage.COPYING: {Event.PROGRESS: Stage.COPYING, Event.CHECK_DUE: Stage.CHECKING, **_MIRROR_FAULTS},
    Stage.FAILED: {Event.CHECK_DUE: Stage.CHECKING, Event.GONE: Stage.ENDED},
}

SOURCE: Final[Table] = {
    Stage.STANDBY: {Event.CHECK_DUE: Stage.CHECKING},
    Stage.CHECKING: {Event.CHECKED: Stage.COPYING, **_SOURCE_FAULTS},
    Stage.COPYING: {Event.PROGRESS: Stage.COPYING, Event.CHECK_DUE: Stage.CONFIRMING, **_SOURCE_FAULTS},
    Stage.CONFIRMING: {Event.CHECKED: Stage.COPYING, **_SOURCE_FAULTS},
    Stage.FAILED: {Event.CHECK_DUE: Stage.CHECKING, Event.GONE: Stage.STANDBY},
}


class State(NamedTuple):
    """The stage of a mirror or source, and its failures since it last made progress."""

    stage: Stage = Stage.CHECKING
    error: str = ""
    failures: int = 0
    interruptions: int = 0
    """How many of the latest failures in a row were lost consumers."""

    def after(self, table: Table, event: Event, reason: str = "") -> "State":
        if event is Event.INTERRUPTED and self.failures:
            return State(table[self.stage][Event.ERROR], reason, self.failures + 1, self.interruptions + 1)
        stage = table[self.stage][event]
        if event is Event.INTERRUPTED:
            return State(stage, "", 1, 1)
        if event is Event.ERROR:
            return State(stage, reason, self.failures + 1)
        return State(stage) if event in (Event.PROGRESS, Event.GONE) else self._replace(stage=stage)
