"""Parses the command line of `stan-pub`, `stan-sub` or `stan-bench` by Go's flag rules, and runs the command.

The exit status is 0 on success or after help, 130 after Ctrl-C, and 1 on error. An error is one line on stderr,
followed by the usage text if the command line is invalid. The original Go tools exit with 0 after some errors.
"""

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Final

from server.cli.flags import Flag, FlagError, FlagValue, parse
from server.cli.printing import EXIT_FAILED, fail, print_output
from server.config.flag_kind import FlagKind
from server.config.units import quote
from server.errors import ServerError
from server.runtime.standard_streams import prepare_streams

EXIT_INTERRUPTED: Final = 128 + signal.SIGINT

EXIT_BROKEN_PIPE: Final = 128 + 13
"""The exit status that a shell reports for a process killed by SIGPIPE."""

_OPTION_WIDTH: Final = 34
_HELP: Final = Flag(("h", "help"), FlagKind.BOOL, "help", "Options", "", "Show this help and exit")


class UsageError(Exception):
    """The command line is invalid. The message is printed, followed by the usage text."""


@dataclass(frozen=True, slots=True)
class Command:
    """The syntax of a command. `arguments` holds the names of its positional arguments, for the usage text."""

    name: str
    arguments: tuple[str, ...]
    flags: tuple[Flag, ...]

    def usage(self) -> str:
        lines = ["", f"Usage: {self.name} [options] {' '.join(f'<{word}>' for word in self.arguments)}"]
        flags = (*self.flags, _HELP)
        for section in dict.fromkeys(flag.section for flag in flags):
            lines += ["", f"{section}:", *(_usage_line(flag) for flag in flags if flag.section == section)]
        return "\n".join(lines) + "\n"


class Values:
    """The parsed option values, looked up by the name in each flag's `target`. An omitted option has its default."""

    def __init__(self, command: Command, given: dict[str, FlagValue]) -> None:
        targets = {name: flag.target for flag in (*command.flags, _HELP) for name in flag.names}
        self._values: dict[str, FlagValue] = {}
        for name, value in given.items():  # ordered by last occurrence, so the last alias given wins
            self._values[targets[name]] = value
        self._defaults = {flag.target: flag.default for flag in command.flags}

    def text(self, target: str) -> str:
        """Return the value of a string option. Raises UsageError if it is not valid UTF-8."""
        text = str(self._values.get(target, self._defaults[target]))
        try:
            text.encode()
        except UnicodeEncodeError as error:
            raise UsageError(f"invalid value {quote(text)}: it must be UTF-8") from error
        return text

    def number(self, target: str) -> int:
        return int(str(self._values.get(target, self._defaults[target] or 0)))

    def is_on(self, target: str) -> bool:
        return self._values.get(target) is True


Body = Callable[[Values, tuple[str, ...]], Coroutine[None, None, int]]
"""The implementation of a command. It takes the options and positional arguments, and returns the exit status."""


def run(command: Command, body: Body, argv: Sequence[str] | None = None) -> int:
    """Parse `argv`, which excludes the program name, run `body`, and return the exit status."""
    prepare_streams()
    try:
        line = parse(sys.argv[1:] if argv is None else argv, (*command.flags, _HELP))
        values = Values(command, line.given)
        if values.is_on("help"):
            print_output(command.usage())
            return 0
        _check_arguments(command, line.words)
        return asyncio.run(body(values, line.words))
    except (FlagError, UsageError) as error:
        fail(str(error))
        fail(command.usage().rstrip("\n"))
        return EXIT_FAILED
    except ServerError as error:
        return fail(str(error))
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED


def _check_arguments(command: Command, arguments: tuple[str, ...]) -> None:
    """Raise UsageError for missing or surplus arguments.

    The original Go tools silently ignore surplus arguments, including options placed after the subject.
    """
    if len(arguments) < len(command.arguments):
        raise UsageError(f"Error: A {command.arguments[len(arguments)]} must be specified.")
    if len(arguments) > len(command.arguments):
        extra = quote(arguments[len(command.arguments)])
        raise UsageError(f"Error: Unexpected argument {extra}: options must precede the {command.arguments[0]}.")


def print_stderr(text: str) -> None:
    """Print `text` on stderr, where the original Go example clients print nearly everything.

    If the pipe is closed (`stan-sub foo 2>&1 | head -1`), the process exits, as the original tools do.
    """
    try:
        sys.stderr.write(f"{text}\n")
        sys.stderr.flush()
    except BrokenPipeError:
        os._exit(EXIT_BROKEN_PIPE)


def _usage_line(flag: Flag) -> str:
    names = ", ".join(f"-{name}" if len(name) <= 2 else f"--{name}" for name in flag.names)
    text = f"    {names}{f' <{flag.placeholder}>' if flag.placeholder else ''}"
    return f"{text:<{_OPTION_WIDTH}} {flag.meaning}{f' (default: {flag.default})' if flag.default else ''}"
