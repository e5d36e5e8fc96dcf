"""Replaces line numbers of the generated nats-server.conf with configuration keys in error messages. Pure."""

import re
from collections.abc import Sequence
from typing import Final

from server.config.syntax.render import INDENT

from .command import CONFIG_NAME

_ENTRY: Final = re.compile(r"""( *)(?:(?:"([^"]+)"|'([^']+)'|([^\s:"'{}\[\],]+))(?=: | \{))?""")
"""Matches the indentation and key of a line in the generated file. Array items and closing braces have no key."""
# A path matches only at the start of a word, because a trace line can have a word of a million characters.
_POSITION: Final = re.compile(rf"(?:(?<!\S)\S*/)?{re.escape(CONFIG_NAME)}:(\d+):\d+:? ")
_WRONG_TYPE: Final = re.compile(r"interface conversion: interface \{\} is (.+), not (.+)")
"""Matches nats-server's error message for a value of the wrong type."""


def keys_by_line(text: str) -> list[str]:
    """Return the dotted configuration key for each line of a generated nats-server.conf, for use in error messages."""
    keys: list[str] = []
    path: list[str] = []
    for line in text.split("\n"):
        match = _ENTRY.match(line)
        assert match is not None  # the pattern also matches the empty string
        depth = len(match[1]) // len(INDENT)
        path = [*path[:depth], match[2] or match[3] or match[4] or ""]
        keys.append(".".join(filter(None, path)))
    return keys


def replace_positions_with_keys(message: str, keys: Sequence[str]) -> str:
    """Rewrite a nats-server log message so that it names configuration keys instead of lines of the generated file.

    The generated configuration file has been removed, so the operator could not look up a line number.
    """

    def named(match: re.Match[str]) -> str:
        line = int(match[1])
        key = keys[line - 1] if 0 < line <= len(keys) else ""
        return f'configuration, key "{key}": ' if key else "configuration: "

    if CONFIG_NAME not in message:
        return message
    return _WRONG_TYPE.sub(r"value is expected to be \2, got \1", _POSITION.sub(named, message))
