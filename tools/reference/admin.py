"""Generates the reference of `stan-admin` from its Typer application."""

import inspect
import re
import textwrap
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final, Literal, get_args, get_origin, get_type_hints

import typer
from typer.core import TyperArgument, TyperCommand, TyperGroup, TyperOption
from typer.models import ParameterInfo

from server.admin.access import server_config
from server.admin.main import app
from server.config.models.encryption import KEY_VARIABLE, OLD_KEYS_VARIABLE
from server.config.models.sql import SOURCE_VARIABLE

from .markdown import FaultError, block, code, codes, head, table

NAME: Final = "stan-admin.md"
PROGRAM: Final = "stan-admin"

_INTRODUCTION: Final = """\
Run `stan-admin`, or `tools/stan admin` in a checkout.
For tasks and examples, see [the guide](../operate/admin.md). Every command accepts `--help`.
"""

_CONNECTION_TITLE: Final = "Connection options"
_CONNECTION_MARKER: Final = "--actor"
"""A command with this option connects to NATS. The options that all such commands share are listed only once."""

_GENERAL_OPTIONS: Final = frozenset({"--json"})
"""Options that are not connection options, even though every command that connects to NATS has them."""

_COMMON_USES_MIN: Final = 2
"""An option that is identical in this many commands is described once, and only named in their sections."""

_DIRECT_VARIABLES: Final = {
    KEY_VARIABLE: "The encryption key. It takes precedence over `--encryption_key`.",
    server_config.VARIABLE: (
        "The configuration file of the server in this container. It supplies the connection options that are not given."
    ),
    OLD_KEYS_VARIABLE: "Previous encryption keys, one per line.",
    SOURCE_VARIABLE: "Used if `--sql_source` is not given.",
}
"""Environment variables that commands read themselves, so that Typer has no record of them."""

_PLACEHOLDERS: Final[Mapping[object, str]] = {int: "N", float: "NUMBER", Path: "PATH"}
_WIDTH: Final = 140

Command = TyperCommand | TyperGroup


@dataclass(frozen=True, slots=True)
class Parameter:
    """An argument or option as the page shows it. An argument has no `names`, and a flag has no `placeholder`."""

    names: tuple[str, ...]
    placeholder: str
    is_required: bool
    is_repeatable: bool
    default: str
    variable: str
    limits: str
    """The allowed range of a number as a sentence, or empty."""
    help: str


def page(application: typer.Typer = app) -> str:
    """Render the page. Raises FaultError if a command, argument or option has no help text."""
    root = typer.main.get_command(application)
    assert isinstance(root, TyperGroup)
    commands = dict(_walk(root, PROGRAM))
    parameters = {name: _parameters(command) for name, command in commands.items()}
    _check_help(commands, parameters)
    shared = _connection_options(list(parameters.values()))
    all_parameters = [one for found in parameters.values() for one in found]
    common = _common_options([one for one in all_parameters if one.names and one not in shared])
    index = [
        (f"[{code(name.removeprefix(f'{PROGRAM} '))}](#{name.replace(' ', '-')})", _summary(command))
        for name, command in commands.items()
        if not isinstance(command, TyperGroup)
    ]
    return "\n".join(
        (
            head("Commands of stan-admin", "server/admin/"),
            _INTRODUCTION,
            table(("command", "description"), index),
            *(_section(name, command, parameters[name], shared, common) for name, command in commands.items()),
            "## Common options\n\nEach command's section names those that it accepts.\n",
            _options(common),
            f"## {_CONNECTION_TITLE}\n\nEvery command that connects to NATS accepts these options.\n",
            _options(shared),
            "## Environment variables\n\nThe commands read these variables in addition to those of their options.\n",
            table(("variable", "meaning"), [(code(name), meaning) for name, meaning in _DIRECT_VARIABLES.items()]),
        )
    )


def _walk(command: object, name: str) -> Iterator[tuple[str, Command]]:
    """Yield a command and its visible subcommands with their full names, in the order of `--help`."""
    assert isinstance(command, TyperCommand | TyperGroup)
    if command.hidden:
        return
    yield name, command
    if isinstance(command, TyperGroup):
        for word, subcommand in command.commands.items():
            yield from _walk(subcommand, f"{name} {word}")


def _parameters(command: Command) -> list[Parameter]:
    hints = get_type_hints(inspect.unwrap(command.callback), include_extras=True) if command.callback else {}
    return [
        _parameter(one, get_args(hints.get(one.name or "")))
        for one in command.params
        if isinstance(one, TyperArgument | TyperOption) and not one.hidden
    ]


def _parameter(parameter: TyperArgument | TyperOption, annotation: tuple[object, ...]) -> Parameter:
    """Describe a parameter. `annotation` holds the arguments of its `Annotated[...]`.

    The type and range are read from the annotation because Typer's internal representation varies between versions.
    """
    names: tuple[str, ...] = ()
    if isinstance(parameter, TyperOption):
        names = (*parameter.opts, *parameter.secondary_opts)
        placeholder = "" if parameter.is_flag else parameter.metavar or _placeholder(annotation) or "TEXT"
    else:
        placeholder = (parameter.metavar or "").strip("[]") or _choices(annotation) or str(parameter.name).upper()
    default = parameter.default
    if isinstance(default, list | tuple):
        default = ",".join(map(str, default))
    return Parameter(
        names=names,
        placeholder=placeholder,
        is_required=parameter.required,
        is_repeatable=parameter.multiple or parameter.nargs < 0,
        default="" if default is None or default is False else str(default),
        variable=str(parameter.envvar or ""),
        limits=_limits(annotation),
        help=" ".join((parameter.help or "").split()),
    )


def _types(annotation: tuple[object, ...]) -> list[object]:
    """Return the annotated type and, for a union or a list, the types within it."""
    return [one for kind in annotation[:1] for one in (kind, *get_args(kind))]


def _placeholder(annotation: tuple[object, ...]) -> str:
    return _choices(annotation) or next((_PLACEHOLDERS[one] for one in _types(annotation) if one in _PLACEHOLDERS), "")


def _choices(annotation: tuple[object, ...]) -> str:
    """Return the allowed values of an enum or literal type as `a|b`, or an empty string for any other type."""
    for kind in _types(annotation):
        if isinstance(kind, type) and issubclass(kind, Enum):
            return "|".join(str(member.value) for member in kind)
        if get_origin(kind) is Literal:
            return "|".join(map(str, get_args(kind)))
    return ""


def _limits(annotation: tuple[object, ...]) -> str:
    return " ".join(
        f"{label}: {value}."
        for info in annotation
        if isinstance(info, ParameterInfo)
        for label, value in (("Minimum", info.min), ("Maximum", info.max))
        if value is not None
    )


def _check_help(commands: Mapping[str, Command], parameters: Mapping[str, Sequence[Parameter]]) -> None:
    missing = [name for name, command in commands.items() if not command.help]
    missing += [
        f"{name} {one.names[0] if one.names else one.placeholder}"
        for name, found in parameters.items()
        for one in found
        if not one.help
    ]
    if missing:
        raise FaultError(f"{name} has no help text" for name in missing)


def _connection_options(commands: Sequence[Sequence[Parameter]]) -> list[Parameter]:
    """Return the options that are identical in all commands that connect to NATS."""
    connecting = [found for found in commands if any(_CONNECTION_MARKER in one.names for one in found)]
    return [
        one
        for first in connecting[:1]
        for one in first
        if one.names and _GENERAL_OPTIONS.isdisjoint(one.names) and all(one in found for found in connecting)
    ]


def _common_options(options: Sequence[Parameter]) -> list[Parameter]:
    """Return the options that are shared and not required. Of several with one name, the most frequent qualifies."""
    common: dict[str, Parameter] = {}
    for option, uses in Counter(options).most_common():
        if uses >= _COMMON_USES_MIN and not option.is_required:
            common.setdefault(option.names[0], option)
    return [common[name] for name in sorted(common)]


def _section(
    name: str,
    command: Command,
    parameters: Sequence[Parameter],
    shared: Sequence[Parameter],
    common: Sequence[Parameter],
) -> str:
    connects = bool(shared) and all(one in parameters for one in shared)
    arguments = [one for one in parameters if not one.names]
    options = [one for one in parameters if one.names and one not in common and not (connects and one in shared)]
    links = [f"[{code(one.names[0])}](#common-options)" for one in parameters if one in common]
    if connects:
        links.append("[connection options](#connection-options)")
    level = "###" if len(name.split()) > 2 else "##"
    parts = [f"{level} {name}\n", *_paragraphs(command.help or "")]
    if parameters:
        parts.append(block(_usage(name, command, parameters), "text"))
    if arguments:
        parts.append(table(("argument", "description"), [(code(one.placeholder), _help(one)) for one in arguments]))
    if options:
        parts.append(_options(options))
    if links:
        parts.append(f"Common options: {', '.join(links)}.\n")
    return "\n".join(parts)


def _usage(name: str, command: Command, parameters: Sequence[Parameter]) -> str:
    words = [name]
    if any(one.names and not one.is_required for one in parameters):
        words.append("[OPTIONS]")
    words += [f"{one.names[0]} {one.placeholder}" for one in parameters if one.names and one.is_required]
    for one in parameters:
        if not one.names:
            word = one.placeholder + ("..." if one.is_repeatable else "")
            words.append(word if one.is_required else f"[{word}]")
    if isinstance(command, TyperGroup):
        words.append("COMMAND")
    return " ".join(words)


def _options(options: Sequence[Parameter]) -> str:
    rows = [
        (
            codes(one.names),
            code(one.placeholder),
            "required" if one.is_required else code(one.default),
            _help(one),
        )
        for one in options
    ]
    return table(("option", "value", "default", "description"), rows)


def _help(parameter: Parameter) -> str:
    sentences = (
        _escape(parameter.help),
        parameter.limits,
        "May be repeated." if parameter.is_repeatable else "",
        f"Environment variable: {code(parameter.variable)}." if parameter.variable else "",
    )
    return " ".join(filter(None, sentences))


def _summary(command: Command) -> str:
    """Return the first sentence of a command's help."""
    return _escape(re.split(r"(?<=\.) ", " ".join((command.help or "").split()))[0])


def _paragraphs(text: str) -> list[str]:
    return [
        textwrap.fill(_escape(" ".join(one.split())), _WIDTH, break_on_hyphens=False) + "\n"
        for one in text.split("\n\n")
    ]


def _escape(text: str) -> str:
    """Escape the characters of a plain help text that Markdown would interpret. Code spans are left unchanged."""
    return re.sub(r"(`[^`]*`)|([*<>\[\\])", lambda found: found[1] or f"\\{found[2]}", text)
