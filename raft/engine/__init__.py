"""Wraps PySyncObj's elections, commit rule and append handling in `Consensus`. No other package imports PySyncObj."""

from .commands import CONFIGURATION, NO_OP, REGULAR
from .consensus import Consensus
from .ports import EnginePorts, RandomSource, Role, Timing

__all__ = [
    "CONFIGURATION",
    "NO_OP",
    "REGULAR",
    "Consensus",
    "EnginePorts",
    "RandomSource",
    "Role",
    "Timing",
]
