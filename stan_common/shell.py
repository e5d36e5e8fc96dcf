"""Builds the command lines that errors, logs and problems suggest (O855). Pure.

Any client can choose the name of a channel or durable, and an operator pastes these lines into a shell. So every name
or path in a suggested command goes through this module.
"""

import shlex
from collections.abc import Iterable, Sequence


def command_line(command: str, arguments: Sequence[object] = (), options: Sequence[object] = ()) -> str:
    """Return `command`, which is fixed text such as "nats stream edit", with its quoted arguments and options."""
    is_like_an_option = any(str(argument).startswith("-") for argument in arguments)
    words = (*options, "--", *arguments) if is_like_an_option else (*arguments, *options)
    return shell_join((*command.split(), *words))


def shell_join(words: Iterable[object]) -> str:
    return " ".join(map(shell_quote, words))


def shell_quote(value: object) -> str:
    """Quote one word for Bash.

    The result is printable, so escaping it for a terminal does not change it. It has no backtick, which would seem to
    end the command in a sentence, and no backslash in plain single quotes, where fish reads one as an escape.
    """
    # No argument can contain a NUL. Bash would cut the word there, and the command would affect another name.
    word = str(value).replace("\0", r"\x00")
    if word.isprintable() and "`" not in word and "\\" not in word:
        return shlex.quote(word)
    return f"$'{''.join(map(_escape, word.encode(errors='surrogateescape')))}'"


def _escape(byte: int) -> str:
    is_plain = 32 <= byte < 127 and byte not in b"`'\\!"
    return chr(byte) if is_plain else f"\\{byte:03o}"
