"""A valid value, other than the default, for a channel setting of each type."""

from typing import Any, NamedTuple

from server.config.flag_kind import FlagKind


class Sample(NamedTuple):
    value: Any
    flag: str
    in_file: object
    """The value in a configuration file, and in the JSON of `-t`."""
    in_table: str
    """The text in the table of `-t`."""
    text: str
    """The text in the banner and the console."""


SAMPLES = {
    FlagKind.BOOL: Sample(value=True, flag="true", in_file=True, in_table="true", text="true"),
    FlagKind.INTEGER: Sample(7, "7", 7, "7", "7"),
    FlagKind.SIZE: Sample(2048, "2KB", 2048, "2.00 KB", "2.00 KB"),
    FlagKind.STRING: Sample("Other", "Other", "Other", "Other", '"Other"'),
    FlagKind.DURATION: Sample(90 * 10**9, "90s", "1m30s", "1m30s", "1m30s"),
    FlagKind.DURATIONS: Sample((10**9, 2 * 10**9), "1s,2s", ["1s", "2s"], "1s 2s", "1s, 2s"),
    FlagKind.LIST: Sample(("A", "b"), "A,b", ["A", "b"], "A b", '"A", "b"'),
}
