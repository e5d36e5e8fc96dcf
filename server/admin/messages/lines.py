"""Parses the output of `messages ls --json` and `messages get --json` as it arrives, also after `jq`. Pure.

A message is a JSON object, either on one line or indented over several. Its first line identifies it, so no two may
share a line. Messages may be in lists, whose brackets have lines of their own. Commas between messages are optional.
"""

import codecs
import json
import re
from base64 import b64decode
from collections.abc import Iterator
from typing import Final, NamedTuple

from server.errors import ServerError
from server.protocol.data_api import format_value

LINE_MAX_CHARS: Final = 65 * 1024 * 1024
"""The limit of a message's text. It suffices for the largest message that the server stores (48 MiB), in base64."""

OBJECT_MAX_LINES: Final = 10_000

DETECTION_BYTES: Final = 4
"""The number of bytes that `json.detect_encoding` needs. A pipe may deliver fewer at first."""

_ALLOWED: Final = "messages as `messages ls --json` or `jq .` prints them"

_OTHER_LAYOUT: Final = " (`jq .` converts any other layout)"

_OTHER_FORMAT: Final = ". To publish each line as a payload, pass --lines"

_STRING: Final = re.compile(r'"[^"\\]*+(?:\\.[^"\\]*+)*+"?')


class Place(NamedTuple):
    """A message's first line in the input, and its sequence in the source channel, or 0 if it does not state one."""

    line: int = 0
    sequence: int = 0

    def __str__(self) -> str:
        return f"line {self.line}" + (f" (sequence {self.sequence})" if self.sequence else "")

    @property
    def option(self) -> str:
        return f"--resume-after {self.line}" + (f":{self.sequence}" if self.sequence else "")


class ListedMessage(NamedTuple):
    """A message of the input."""

    place: Place
    data: bytes
    reply: str


class MessageLines:
    """Converts chunks of input into the messages that follow the line `after`.

    That line must have the expected sequence, because a repeated listing may begin at a later message.
    """

    def __init__(self, after: Place) -> None:
        self._after = after
        self._head = b""
        self._decoder: codecs.IncrementalDecoder | None = None
        self._parts: list[str] = []
        self._length = 0
        self._number = 1
        self._is_in_list = False
        self._is_empty = True
        self._had_message = False
        self._object: _IndentedObject | None = None

    def feed(self, chunk: bytes) -> Iterator[ListedMessage]:
        """Yield the messages that `chunk` completes. An empty chunk ends the input. Raises ServerError."""
        pieces = self._decode(chunk).split("\n")
        for index, piece in enumerate(pieces, 1):
            self._parts.append(piece)
            self._length += len(piece)
            if self._length > LINE_MAX_CHARS:
                raise ServerError(
                    f"line {self._number} exceeds {LINE_MAX_CHARS:,} characters, allowed: {_ALLOWED}{_OTHER_LAYOUT}"
                )
            if index < len(pieces) or (not chunk and self._length):
                line = "".join(self._parts)
                self._parts = []
                self._length = 0
                yield from self._read_line(line.strip("\ufeff \t\r"))
                self._number += 1
        if not chunk:
            self._check_end()

    def _decode(self, chunk: bytes) -> str:
        """Decode UTF-8, or the UTF-16 that PowerShell writes. Invalid bytes are kept, to fail only their own line."""
        is_final = not chunk
        if self._decoder is None:
            chunk = self._head = self._head + chunk
            if len(chunk) < DETECTION_BYTES and not is_final:
                return ""
            encoding = json.detect_encoding(chunk)
            errors = "surrogateescape" if encoding.startswith("utf-8") else "surrogatepass"
            self._decoder = codecs.getincrementaldecoder(encoding)(errors)
        try:
            return self._decoder.decode(chunk, is_final)
        except UnicodeDecodeError:
            raise ServerError(f"line {self._number} ends in the middle of a character") from None

    def _read_line(self, line: str) -> Iterator[ListedMessage]:
        number, after = self._number, self._after
        self._is_empty &= not line
        if self._object is None and line == "{" and number >= after.line:
            self._object = _IndentedObject(number)
        if self._object is not None:
            if (fields := self._object.add(line)) is not None:
                first = self._object.first_line
                self._object = None
                if first == after.line:
                    self._check_resumed(fields)
                else:
                    yield self._convert(first, fields)
            return
        if number == after.line:
            self._check_resumed(_fields(line) or {})
        if line in ("[", "[]", "]"):
            if self._is_in_list and line != "]" and number > after.line:
                raise ServerError(f'line {number} begins a list, but the previous list was cut off before its "]"')
            self._is_in_list = line == "["
        elif line and number > after.line:
            if (fields := _fields(line)) is None:
                problem = "begins a list and has more after it" if line[0] == "[" else "is not a complete JSON object"
                allowed = _ALLOWED + _OTHER_LAYOUT if line[0] in "[{" else _ALLOWED
                raise ServerError(f"line {number} {problem}: {format_value(line)}, allowed: {allowed}{self._hint()}")
            yield self._convert(number, fields)

    def _convert(self, number: int, fields: dict[str, object]) -> ListedMessage:
        try:
            message = _message(number, fields)
        except ServerError as error:
            if "data" in fields and fields.get("encoding") in ("text", "base64"):
                raise
            raise ServerError(f"{error}{self._hint()}") from None
        self._had_message = True
        return message

    def _hint(self) -> str:
        """Suggest --lines, unless the input has turned out to be a listing."""
        return "" if self._had_message else _OTHER_FORMAT

    def _check_resumed(self, fields: dict[str, object]) -> None:
        after = self._after
        if after.sequence and _sequence(fields) != after.sequence:
            raise self._changed(f"line {after.line} does not have sequence {after.sequence}")
        self._had_message = "encoding" in fields

    def _check_end(self) -> None:
        if self._object is not None:
            raise self._object.unclosed(f"the input ends at line {self._number - 1}")
        if self._is_empty:
            raise ServerError("the input is empty: did `messages ls --json` fail?")
        if self._number <= self._after.line:
            raise self._changed(f"it ends at line {self._number - 1}")
        if self._is_in_list:
            raise ServerError(f'the input was cut off: it ends at line {self._number - 1} without the closing "]"')

    def _changed(self, reason: str) -> ChangedInputError:
        after = self._after
        advice = f". Omit the option, and list the messages with --from {after.sequence + 1}" if after.sequence else ""
        return ChangedInputError(f"{after.option} does not fit this input: {reason}{advice}")


class ChangedInputError(ServerError):
    """The input differs from that of the run which is being resumed."""


class UnpublishableError(ServerError):
    """The message at `place` can never be published, so a resumed run must omit it."""

    def __init__(self, place: Place, text: str) -> None:
        super().__init__(text)
        self.place = place


class _IndentedObject:
    """Collects the lines of a JSON object that begins with a line of its own for its brace."""

    def __init__(self, first_line: int) -> None:
        self.first_line = first_line
        self._lines: list[str] = []
        self._length = self._depth = 0

    def add(self, line: str) -> dict[str, object] | None:
        """Return the object's fields if `line` is its last. Raises ServerError."""
        self._lines.append(line)
        self._length += len(line)
        structure = _STRING.sub("", line)  # a JSON string cannot span lines
        self._depth += structure.count("{") - structure.count("}")
        if self._depth <= 0:
            self._lines[-1] = line.removesuffix(",")
            return self._parse()
        if self._length > LINE_MAX_CHARS or len(self._lines) >= OBJECT_MAX_LINES:
            raise self.unclosed(f"it exceeds {OBJECT_MAX_LINES:,} lines or {LINE_MAX_CHARS:,} characters")
        return None

    def unclosed(self, reason: str) -> ServerError:
        return ServerError(f'the message that begins at line {self.first_line} has no closing "}}": {reason}')

    def _parse(self) -> dict[str, object]:
        try:
            return dict(json.loads("\n".join(self._lines), object_pairs_hook=self._unique))
        except json.JSONDecodeError as error:
            number, line = self.first_line + error.lineno - 1, self._lines[error.lineno - 1]
            raise ServerError(f"line {number} is not valid JSON ({error.msg}): {format_value(line)}") from None
        except (ValueError, RecursionError) as error:
            raise ServerError(f"the message that begins at line {self.first_line} cannot be read: {error}") from None

    @staticmethod
    def _unique(pairs: list[tuple[str, object]]) -> dict[str, object]:
        """Reject a repeated field: if the lines between two messages are lost, the second would replace the first."""
        fields: dict[str, object] = {}
        for name, value in pairs:
            if name in fields:
                raise ValueError(f"{format_value(name)} is given twice, allowed: each field once")
            fields[name] = value
        return fields


def _fields(line: str) -> dict[str, object] | None:
    try:
        fields = json.loads(line.removesuffix(","))
    except ValueError, RecursionError:
        return None
    return fields if isinstance(fields, dict) else None


def _sequence(fields: dict[str, object]) -> int:
    sequence = fields.get("sequence")
    return sequence if type(sequence) is int and sequence > 0 else 0


def _message(number: int, fields: dict[str, object]) -> ListedMessage:
    def invalid(name: str, allowed: str) -> ServerError:
        problem = f"cannot be {format_value(fields[name])}" if name in fields else "is missing"
        return ServerError(f'line {number}: "{name}" {problem}, allowed: {allowed}')

    def encoded(name: str) -> bytes:
        if not isinstance(value := fields.get(name), str):
            raise invalid(name, "a string")
        try:
            return value.encode()
        except UnicodeEncodeError:
            raise invalid(name, "text in UTF-8, or in UTF-16 with a byte order mark") from None

    data = encoded("data")
    if fields.get("encoding") == "base64":
        try:
            data = b64decode(data, validate=True)
        except ValueError:
            raise invalid("data", "base64") from None
    elif fields.get("encoding") != "text":
        raise invalid("encoding", '"text" or "base64"')
    if fields.get("size", len(data)) != len(data):  # for example, a shell has converted the character set
        raise invalid("size", f'{len(data)}, the bytes in "data" (if you changed "data" on purpose, remove "size")')
    return ListedMessage(Place(number, _sequence(fields)), data, encoded("reply").decode() if "reply" in fields else "")
