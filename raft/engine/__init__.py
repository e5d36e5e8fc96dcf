"""The PySyncObj state machine (`machine`), behind the interface `Consensus`. No other package imports PySyncObj."""

from .codec import CONFIGURATION, NO_OP, REGULAR
from .consensus import SUCCESS, Consensus
from .ports import ConsensusPorts, RandomSource, ResultCallback, Role, Timing

__all__ = [
    "CONFIGURATION",
    "NO_OP",
    "REGULAR",
    "SUCCESS",
    "Consensus",
    "ConsensusPorts",
    "RandomSource",
    "ResultCallback",
    "Role",
    "Timing",
]
