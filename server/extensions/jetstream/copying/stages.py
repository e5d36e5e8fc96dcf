"""The stages of a mirror and of a source, and the transitions between them. Pure.

None of this is replicated: a new leader begins with a *check*, which reads the stream to find where to resume. A
transition that a table does not list is a bug.
"""

from enum import Enum, auto
from typing import Final, NamedTuple


class BridgeStage(Enum):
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


class BridgeEvent(Enum):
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


type Table = dict[BridgeStage, dict[BridgeEvent, BridgeStage]]

_FAULTS: Final = {BridgeEvent.INTERRUPTED: BridgeStage.CHECKING, BridgeEvent.ERROR: BridgeStage.FAILED}
_MIRROR_FAULTS: Final = {**_FAULTS, BridgeEvent.GONE: BridgeStage.ENDED}
_SOURCE_FAULTS: Final = {**_FAULTS, BridgeEvent.GONE: BridgeStage.STANDBY}

MIRROR: Final[Table] = {
    BridgeStage.CHECKING: {BridgeEvent.CHECKED: BridgeStage.COPYING, **_MIRROR_FAULTS},
    BridgeStage.COPYING: {
        BridgeEvent.PROGRESS: BridgeStage.COPYING,
        BridgeEvent.CHECK_DUE: BridgeStage.CHECKING,
        **_MIRROR_FAULTS,
    },
    BridgeStage.FAILED: {BridgeEvent.CHECK_DUE: BridgeStage.CHECKING, BridgeEvent.GONE: BridgeStage.ENDED},
}

SOURCE: Final[Table] = {
    BridgeStage.STANDBY: {BridgeEvent.CHECK_DUE: BridgeStage.CHECKING},
    BridgeStage.CHECKING: {BridgeEvent.CHECKED: BridgeStage.COPYING, **_SOURCE_FAULTS},
    BridgeStage.COPYING: {
        BridgeEvent.PROGRESS: BridgeStage.COPYING,
        BridgeEvent.CHECK_DUE: BridgeStage.CONFIRMING,
        **_SOURCE_FAULTS,
    },
    BridgeStage.CONFIRMING: {BridgeEvent.CHECKED: BridgeStage.COPYING, **_SOURCE_FAULTS},
    BridgeStage.FAILED: {BridgeEvent.CHECK_DUE: BridgeStage.CHECKING, BridgeEvent.GONE: BridgeStage.STANDBY},
}


class BridgeState(NamedTuple):
    """The stage of a mirror or source, and its failures since it last made progress."""

    stage: BridgeStage = BridgeStage.CHECKING
    error: str = ""
    failures: int = 0
    interruptions: int = 0
    """How many of the latest failures in a row were lost consumers."""

    def after(self, table: Table, event: BridgeEvent, reason: str = "") -> BridgeState:
        if event is BridgeEvent.INTERRUPTED and self.failures:
            return BridgeState(table[self.stage][BridgeEvent.ERROR], reason, self.failures + 1, self.interruptions + 1)
        stage = table[self.stage][event]
        if event is BridgeEvent.INTERRUPTED:
            return BridgeState(stage, "", 1, 1)
        if event is BridgeEvent.ERROR:
            return BridgeState(stage, reason, self.failures + 1)
        return BridgeState(stage) if event in (BridgeEvent.PROGRESS, BridgeEvent.GONE) else self._replace(stage=stage)
