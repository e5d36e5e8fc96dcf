"""The types of option values. Pure."""

from enum import StrEnum


class FlagKind(StrEnum):
    """The type of an option's value."""

    BOOL = "bool"
    INTEGER = "int"
    STRING = "string"
    DURATION = "duration"
    SIZE = "size"
    """A size in bytes, which the command line parser leaves as a string.

    The original reports an invalid size only when it evaluates the options, after parsing (O5, O10).
    """
    LIST = "list"
    DURATIONS = "list of durations"
