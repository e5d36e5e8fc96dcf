"""Reads the configuration files given with `-c` and `-sc` (O17, O150), and files that hold one secret.

A single file supplies both the NATS and the streaming settings. With two files, the NATS settings come only from `-c`
and the streaming settings only from `-sc`.
"""

import errno
import json
import os
import re
import stat
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from pydantic import SecretStr

from server.config.models.checks import SECRET_MAX_BYTES
from server.config.reading import nats_section, streaming_section
from server.config.reading.nats_section import NatsSettings
from server.config.reading.streaming_section import Settings
from server.config.syntax.grammar import ConfigBlock, ParsedFile, parse_file
from server.config.syntax.lexer import FilePosition
from server.config.syntax.pasted_text import describe_character, plain_text
from server.config.units import quote
from server.errors import OptionError, os_reason

FILE_MAX_BYTES: Final = 16 * 1024 * 1024

_STRING_OR_COMMENT: Final = re.compile(rb""""(?:[^"\\\n]|\\.)*"|'[^'\n]*'|(?<!\S)(?P<comment>(?:#|//)[^\r\n]*)""")


@dataclass(slots=True)
class FileSettings:
    """The streaming and NATS settings from the configuration files. Both are empty if no file was given."""

    streaming: Settings = field(default_factory=Settings)
    nats: NatsSettings = field(default_factory=NatsSettings)
    warnings: list[str] = field(default_factory=list)
    """Warnings about the files' encoding or syntax, or about a file as a whole, rather than about one setting."""
    misplaced: str = ""
    """The error message if a key of `streaming.jetstream` is in NATS's own `jetstream` section, or else empty."""
    empty_file: str = ""
    """The path of a configuration file that has no settings, or ""."""


def read_files(nats_file: str, streaming_file: str, environ: Mapping[str, str]) -> FileSettings:
    """Read the files given with `-c` (`nats_file`) and `-sc` (`streaming_file`). An empty path means not given.

    Raises OptionError or GrammarError. Both are ConfigErrors whose message names the file or the position in it.
    """
    settings = FileSettings()
    roots: dict[str, ConfigBlock] = {}
    for path, option in ((nats_file, "--config"), (streaming_file, "--stan_config")):
        if path and path not in roots:
            parsed = _parse(path, option, environ, settings.warnings)
            roots[path] = parsed.root
            settings.warnings += parsed.warnings
            if not parsed.root.entries:
                text = f"{path}: config has no values or is empty"
                if not nats_file:  # as in the original (O144)
                    raise OptionError(text, option=option)
                settings.empty_file = path
                settings.warnings.append(text)
    streaming_root = roots.get(streaming_file or nats_file)
    nats_root = roots.get(nats_file or streaming_file)
    if streaming_root is not None:
        settings.streaming = streaming_section.read(streaming_root)
        if streaming_root is not nats_root:
            settings.warnings += nats_section.unknown_keys(streaming_root)
            if not settings.streaming.is_flat and (text := nats_section.misplaced_jetstream_key(streaming_root)):
                settings.warnings.append(text)
    if nats_root is not None:
        settings.nats = nats_section.read(nats_root)
        settings.misplaced = nats_section.misplaced_jetstream_key(nats_root)
    return settings


def read_secret(
    path: str, kind: str = "cluster secret file", option: str = "--cluster_secret_file"
) -> tuple[SecretStr, tuple[str, ...]]:
    """Return the secret in a file without one trailing newline, and warnings about its permissions or format.

    Raises OptionError, whose message names the file. `kind` and `option` describe it in messages, which never contain
    the secret.
    """
    name = f"{kind} {quote(path)}"
    try:
        with open(path, "rb") as file:  # noqa: PTH123  a Path would make "" the working directory
            mode = os.fstat(file.fileno()).st_mode
            content = file.read(SECRET_MAX_BYTES + 2)
    except OSError as error:
        raise OptionError(f"{name} cannot be read: {os_reason(error)}", option=option) from error
    content = content.removesuffix(b"\n")
    if not 0 < len(content) <= SECRET_MAX_BYTES:
        raise OptionError(f"{name} must contain 1 to {SECRET_MAX_BYTES} bytes", option=option)
    try:
        secret = content.decode()
    except UnicodeDecodeError:
        # Not chained: the cause would show the content.
        raise OptionError(f"{name} must contain valid UTF-8", option=option) from None
    warnings = []
    if mode & (stat.S_IRGRP | stat.S_IROTH):
        warnings.append(f"{name} is readable by other users")
    if warning := invisible_characters_warning(name, secret):
        warnings.append(warning)
    return SecretStr(secret), tuple(warnings)


def invisible_characters_warning(name: str, secret: str) -> str:
    """Return a warning if an editor seems to have added characters to the secret in the file `name`, or else "".

    They are not removed, because other nodes may use them, and data may have been encrypted with them.
    """
    if not secret.startswith("\ufeff") and not secret[-1].isspace():
        return ""
    return (
        f"{name} has a byte order mark, or a trailing carriage return, space or empty line. "
        "These count as part of the secret: remove them only if its other copies lack them"
    )


def _parse(path: str, option: str, environ: Mapping[str, str], warnings: list[str]) -> ParsedFile:
    try:
        return parse_file(path, environ, partial(_read, warnings=warnings))
    except OSError as error:
        text = f"error opening config file: open {path}: {os_reason(error)}"
        raise OptionError(text, option=option) from error


def _read(path: str, *, warnings: list[str]) -> str:
    with open(path, "rb") as file:  # noqa: PTH123  a Path would make "" the working directory
        content = file.read(FILE_MAX_BYTES + 1)
    if len(content) > FILE_MAX_BYTES:
        raise OSError(errno.EFBIG, f"larger than {FILE_MAX_BYTES} bytes", path)
    encoding = json.detect_encoding(content).removesuffix("-sig")  # the lexer skips the byte order mark of UTF-8
    if encoding == "utf-8":  # comments may have any encoding (O822)
        content = _STRING_OR_COMMENT.sub(
            lambda match: match[0].decode(errors="replace").encode() if match["comment"] else match[0], content
        )
    try:
        written = content.decode(encoding)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        # Not chained: the cause would show the content.
        raise OSError(
            errno.EILSEQ, f"line {line} is not valid {encoding.upper()}: save the file as UTF-8", path
        ) from None
    text = plain_text(written)
    quotes = next((place for place, char in enumerate(text) if char != written[place] and char in "\"'"), None)
    if quotes is not None:
        line, column = text.count("\n", 0, quotes) + 1, quotes - text.rfind("\n", 0, quotes)
        warnings.append(
            f"{FilePosition(path, line, column)}: {describe_character(written[quotes])} is read as {text[quotes]}"
        )
    return text
