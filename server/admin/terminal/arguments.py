"""Defines shared arguments, and rejects empty and ambiguous ones for the commands that destroy data (O670).

The check reads the raw command line, because the parser discards the evidence: it keeps only the last value of a
repeated option, converts `1.000` to an integer, and treats an empty environment variable as unset.
"""

import inspect
import os
import re
from collections.abc import Iterator
from typing import Annotated, Any, Final, get_args, get_type_hints

import typer
from typer.core import TyperArgument, TyperGroup, TyperOption

from server.admin.terminal.output import fail

TIME_FORMS: Final = (
    "a time such as 2026-01-31T08:30 (local, unless it ends with Z or +01:00), now, or how long ago, such as 90m; "
    "a time must be later than 1970-01-01T00:00Z and not in the future"
)

KEEPING_DATA: Final = frozenset(
    (
        "backup",
        "channels move",
        "clients close",
        "cluster add",
        "cluster remove",
        "cluster transfer",
        "compact",
        "dead-letters replay",
        "encrypt",
        "messages copy",
        "record-backup",
        "restore",
    )
)
"""The commands that accept `--yes` but destroy no data, so a script may pass an unset option as empty.

Listing the exemptions means that a new command with `--yes` is checked by default. `backup --keep` is checked too.
"""

UNCHECKED: Final = frozenset(
    (
        "--user",
        "--pass",
        "--auth",
        "--credentials",
        "--nkey",
        "--tls_client_cacert",
        "--tls_client_cert",
        "--tls_client_key",
        "--cluster_group",
        "--actor",
    )
)
"""The options that may be empty or repeated, because they do not select which data is destroyed."""

_OWNERS: Final = frozenset(("--client", "--group"))
"""The options that name a durable's owner. One may be empty if the other is set, so scripts can always pass both."""

USAGE_STATUS: Final = 2
"""Exit status for an ambiguous number. The parser uses the same status for a number that is out of range."""

_THOUSANDS: Final = re.compile(r"\d\.000(?!\d)")
"""Matches a number such as `1.000`, which the user may mean as a thousand, but the parser reads as 1."""

_FORMS: Final = {
    "CHANNEL": "a channel name",
    "DURABLE": "a durable name",
    "[DURABLE]": "a durable name",
    "DURATION": "a duration such as 30d",
    "FROM": "a channel name",
    "GROUP": "a group name",
    "ID": "an ID",
    "NAME": "a name",
    "SEQ": "a sequence",
    "TIME": TIME_FORMS,
    "TO": "a channel name",
    "URL": "a URL",
    "URL[,URL]": "URLs separated by commas",
}
"""A description of the allowed values for each placeholder in `--help`."""

Parameter = TyperArgument | TyperOption

Channel = Annotated[str, typer.Argument(metavar="CHANNEL", help="Name of the channel.")]

Channels = Annotated[
    list[str],
    typer.Argument(
        metavar="CHANNEL",
        help="Channel names or quoted patterns: * matches one token, and > matches all remaining tokens.",
    ),
]


def addresses(text: str) -> tuple[str, ...]:
    """Split a list of URLs separated by commas or spaces. An empty list yields a single empty string."""
    return tuple(text.replace(",", " ").split()) or ("",)


def check_arguments(ctx: Any, args: list[str]) -> None:
    """Exit with an error if the command line `args` would destroy data, and has an empty or ambiguous value.

    `ctx` is the parser's context for the root of the command tree.
    """
    command, words, path = ctx.command, list(args), []
    while isinstance(command, TyperGroup) and words:
        word = words.pop(0)
        if word != "--":
            command = command.commands.get(word)
            path.append(word)
    if command is not None:
        parameters = command.get_params(ctx)
        removes_backups = path == ["backup"] and any(word.partition("=")[0] == "--keep" for word in words)
        keeps_data = " ".join(path) in KEEPING_DATA and not removes_backups
        if not keeps_data and any("--yes" in parameter.opts for parameter in parameters):
            # Typer's wrapper lacks the annotations that were assigned to the function.
            _check(parameters, get_type_hints(inspect.unwrap(command.callback)), words)


def _check(parameters: list[Parameter], types: dict[str, Any], words: list[str]) -> None:
    given = list(_values(parameters, words))
    if any(label in ("-h", "--help") for _, label, _ in given):
        return

    seen: dict[Parameter, str] = {}
    has_owner = any(value for _, label, value in given if label in _OWNERS)
    for parameter, label, value in given:
        if value is None or label in UNCHECKED:
            continue
        may_be_empty = has_owner and label in _OWNERS
        if not may_be_empty:
            _check_value(parameter, types.get(parameter.name or ""), label, value)
        if isinstance(parameter, TyperOption) and not parameter.multiple:
            _check_repetition(label, seen.setdefault(parameter, value), value)

    _check_environment([parameter for parameter in parameters if parameter not in seen], types)


def _check_repetition(label: str, first: str, value: str) -> None:
    if value != first:
        is_secret = label == "--server"  # a URL may hold a password
        both = "different values" if is_secret else f"{first!r} and {value!r}"
        fail(f"{label} is given twice, with {both}, allowed: one value")


def _check_environment(parameters: list[Parameter], types: dict[str, Any]) -> None:
    """Check the environment variables that supply the values of `parameters`."""
    for parameter in parameters:
        if isinstance(parameter.envvar, str):
            value = os.environ.get(parameter.envvar)
            # An empty variable is harmless unless a default, such as the local NATS server, would replace it.
            if value is not None and parameter.default:
                _check_value(parameter, types.get(parameter.name or ""), parameter.envvar, value)


def _values(parameters: list[Parameter], words: list[str]) -> Iterator[tuple[Parameter, str, str | None]]:
    """Yield each parameter on the command line with its name for errors and its value, which is None for a flag.

    Unknown options and surplus arguments are skipped, because the parser reports them.
    """
    options = {name: option for option in parameters if isinstance(option, TyperOption) for name in option.opts}
    arguments = [argument for argument in parameters if isinstance(argument, TyperArgument)]
    remaining, has_options = iter(words), True
    for word in remaining:
        is_option = has_options and word.startswith("-") and word != "-"
        name = word.partition("=")[0]
        if is_option and word == "--":
            has_options = False
        elif is_option and name in options:
            yield options[name], name, _option_value(word, remaining, options)
        elif not is_option and arguments:
            takes_the_rest = arguments[0].nargs < 0
            argument = arguments[0] if takes_the_rest else arguments.pop(0)
            yield argument, argument.metavar or str(argument.name).upper(), word


def _option_value(word: str, remaining: Iterator[str], options: dict[str, TyperOption]) -> str | None:
    """Return the value of the option in `word`, which follows `=` or is consumed from `remaining`, or else None."""
    name, equals, attached = word.partition("=")
    if equals:
        return attached
    if options[name].is_flag:
        return None

    value = next(remaining, None)
    following = (value or "").partition("=")[0]
    if following in options and following != "-h":  # -h may be a name or a password
        fail(
            f"{name} has no value: it is followed by the option {following},"
            f" allowed: {name} VALUE, or {name}=VALUE if the value looks like an option"
        )
    return value


def _check_value(parameter: Parameter, annotation: Any, label: str, value: str) -> None:
    if int in (annotation, *get_args(annotation)) and _THOUSANDS.search(value):
        fail(f"{label} cannot be {value!r}, allowed: digits without a full stop, such as 1000", USAGE_STATUS)
    if not value:
        fail(f"{label} cannot be {value!r}, allowed: {_allowed(parameter)}")


def _allowed(parameter: Parameter) -> str:
    """Describe a parameter's valid values for an error, based on its `--help` placeholder, such as `first|last|SEQ`."""
    return ", ".join(
        form if form.islower() else _FORMS.get(form, "a value that is not empty (see --help)")
        for form in (parameter.metavar or "").split("|")
    )
