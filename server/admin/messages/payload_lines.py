"""Splits the input of `messages publish --lines` into payloads as it arrives (O1427, O1428). Pure.

A payload is a line's bytes without its LF or CRLF. Only a byte order mark makes the command convert anything.
"""

import codecs
import json
import re
from collections.abc import Callable, Iterator
from typing import Final

from server.admin.messages.lines import DETECTION_BYTES, ChangedInputError, ListedMessage, Place, UnpublishableError
from server.errors import ServerError

_LEADING_MARKS: Final = re.compile(rb"\A(?:%b)+" % codecs.BOM_UTF8)
"""Byte order marks at the start of a line. Each of several joined files can bring one."""


class PayloadLines:
    """Converts chunks of input into one message for each line that follows the line `after` and is not empty.

    `max_bytes` limits a payload, and thereby the memory. `notify` is called at most once for each kind of oddity.
    """

    def __init__(self, after: Place, max_bytes: int, notify: Callable[[str], None]) -> None:
        self.empty_lines = 0
        self._after = after
        self._max_bytes = max_bytes
        self._notify = notify
        self._head: bytes | None = b""
        """The first bytes, until they show the encoding. None once that is known."""
        self._decoder: codecs.IncrementalDecoder | None = None
        self._number = 1
        """The number of the line that is being read."""
        self._start = bytearray()
        """The part of that line that was in earlier chunks."""
        self._had_other_encoding = False
        self._had_inner_mark = False

    def feed(self, chunk: bytes) -> Iterator[ListedMessage]:
        """Yield the messages that `chunk` completes. An empty chunk ends the input. Raises ServerError."""
        *lines, rest = self._convert(chunk).split(b"\n")
        if lines:
            lines[0] = bytes(self._start) + lines[0]
            self._start.clear()
        for line in lines:
            if message := self._read_line(line):
                yield message

        self._start += rest
        if self._number <= self._after.line:
            del self._start[1:]  # a line of any length can be skipped
        elif len(self._start) > self._max_bytes + len(codecs.BOM_UTF8 + b"\r"):
            self._check(_payload_of(bytes(self._start)))
        if not chunk:
            yield from self._finish()

    def _finish(self) -> Iterator[ListedMessage]:
        if self._start and (message := self._read_line(bytes(self._start))):
            self._notify(f"{message.place} has no line ending, and is taken as complete")
            yield message
        if self._number <= self._after.line:
            raise ChangedInputError(f"{self._after.option} does not fit this input: it ends at line {self._number - 1}")

    def _convert(self, chunk: bytes) -> bytes:
        """Convert the UTF-16 or UTF-32 that a byte order mark announces to UTF-8."""
        is_final = not chunk
        if self._head is not None:
            chunk = self._head + chunk
            if len(chunk) < DETECTION_BYTES and b"\n" not in chunk and not is_final:
                self._head = chunk
                return b""
            self._head = None

            # The other results are guesses from NUL bytes, which would also turn binary data into text.
            if (encoding := json.detect_encoding(chunk)) in ("utf-16", "utf-32"):
                # Lone surrogates are kept, to fail only their own line.
                self._decoder = codecs.getincrementaldecoder(encoding)("surrogatepass")

        if self._decoder is None:
            return chunk
        try:
            return self._decoder.decode(chunk, is_final).encode(errors="surrogatepass")
        except UnicodeDecodeError as error:
            raise ServerError(f"line {self._number} or a later one is not {error.encoding}: {error.reason}") from None

    def _read_line(self, line: bytes) -> ListedMessage | None:
        message = None
        if self._number > self._after.line:
            if payload := _payload_of(line):
                self._check(payload)
                message = ListedMessage(Place(self._number), payload, "")
            else:
                if not self.empty_lines:
                    self._notify(f"line {self._number} is empty: empty lines are not published")
                self.empty_lines += 1
        self._number += 1
        return message

    def _check(self, payload: bytes) -> None:
        """Raise ServerError if the payload is too large, or shows that the input does not have one on each line."""
        number = self._number
        if 0 in payload:
            raise UnpublishableError(
                Place(number),
                f"line {number} contains a NUL byte, allowed: text. Convert UTF-16 without a byte order mark to UTF-8,"
                " and publish binary payloads as JSON with base64, without --lines",
            )
        if number == 1 and b"\r" in payload:
            raise ServerError(r"line 1 contains a CR, allowed line endings: LF or CRLF (`tr '\r' '\n'` converts CR)")
        if number == 1 and payload in (b"[", b"{"):
            raise ServerError(
                "line 1 begins JSON that spans several lines. Omit --lines for the output of `messages ls --json`."
                " Otherwise put each payload on one line, with `jq -c .` or, for a list, `jq -c '.[]'`"
            )
        if len(payload) > self._max_bytes:
            raise UnpublishableError(
                Place(number),
                f"line {number} exceeds the size limit, allowed: {self._max_bytes} bytes"
                " (max_payload minus the protocol overhead)",
            )

        if payload.isascii():
            return
        if codecs.BOM_UTF8 in payload and not self._had_inner_mark:
            self._had_inner_mark = True
            self._notify(
                f"line {number} contains a byte order mark: if files were joined, one lacks its last line ending"
            )
        if self._had_other_encoding:
            return
        try:
            payload.decode()
        except UnicodeDecodeError:
            if self._decoder is not None:
                problem = f"line {number} is not valid Unicode: it has half of a surrogate pair"
                raise UnpublishableError(Place(number), problem) from None
            self._had_other_encoding = True
            self._notify(f"line {number} is not UTF-8: the bytes of such lines are published unchanged")


def _payload_of(line: bytes) -> bytes:
    return _LEADING_MARKS.sub(b"", line.removesuffix(b"\r"))
