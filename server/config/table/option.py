"""The types that describe an option. Pure. It avoids pydantic, whose import would delay command line parsing."""

from dataclasses import dataclass

from server.config.flag_kind import FlagKind
from server.config.units import format_duration, parse_duration, parse_integer, parse_size
from server.errors import OptionError


@dataclass(frozen=True, slots=True)
class Range:
    """The valid values of a number or duration, and the error message for any other."""

    minimum: int
    error: str = "option {option} must be {minimum} or more, got {value}"
    maximum: float = float("inf")

    def __contains__(self, value: int) -> bool:
        return self.minimum <= value <= self.maximum


@dataclass(frozen=True, slots=True)
class Option:
    """One setting, with its flag, its configuration key, or both."""

    target: str
    """The name of the setting: a field of `Options`, `group.field` for a nested model, or `nats:` followed by a path in
    the embedded NATS server's configuration. It is empty if the option has no effect.
    """
    kind: FlagKind
    meaning: str
    flag: str = ""
    """The names of the option's flag, separated by spaces."""
    key: str = ""
    """The key and its aliases in a configuration file, separated by spaces.

    A prefix such as `cluster.` selects a block inside `streaming`, and `nats.` selects the top level of the file.
    """
    default: str = ""
    """The default value, written as on the command line."""
    valid: Range | None = None
    key_meaning: str = ""
    """The description of the configuration key in the reference, if it differs from the flag's help text."""
    placeholder: str | None = None
    """The word that stands for the flag's value in the help text, or None to show the name of its type."""

    @property
    def default_value(self) -> object:
        match self.kind:
            case FlagKind.BOOL:
                return self.default == "true"
            case FlagKind.INTEGER:
                return parse_integer(self.default)
            case FlagKind.SIZE:
                return parse_size(self.default)
            case FlagKind.DURATION:
                return parse_duration(self.default)
            case FlagKind.STRING:
                return self.default
            case _:
                return ()

    def check(self, value: int) -> None:
        if self.valid is not None and value not in self.valid:
            name = f"--{self.flag.split()[-1]}" if self.flag else self.key.split()[0].rpartition(".")[2]
            shown = format_duration(value) if self.kind is FlagKind.DURATION else value
            text = self.valid.error.format(option=name, value=shown, minimum=self.valid.minimum)
            raise OptionError(text, option=name)
