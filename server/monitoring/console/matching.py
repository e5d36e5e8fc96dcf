"""Decides whether a payload contains the text that an operator has typed or pasted into the console (O1465). Pure.

Whitespace is ignored, because the console indents JSON. A payload matches if any of these forms contains the text:

- the stored bytes;
- the displayed text, in which misleading characters are escaped;
- the text with its JSON escapes decoded, which is compared with the search text decoded in the same way;
- either column of the hex view.
"""

import json
import re
from typing import Final

from server.monitoring.console.details import PAYLOAD_MAX_BYTES

_WHITESPACE: Final = b" \t\n\r"
_NO_BREAK_SPACE: Final = "\xa0".encode()  # a browser may copy it as a plain space

_MISLEADING: Final = re.compile(
    r"[\0-\t\v-\x1f\x7f-\x9f\xad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]"
    r"|(?<![^\0-\x7f])[\u200c\u200d\U000e0000-\U000e007f]+"
)
"""The characters that the console escapes. `MISLEADING` in payload.js must be the same."""

_NOT_STORED: Final = re.compile(
    r"^(?:u?[0-9a-f]{0,3}$|[tr]|u[0-9a-f]{4}|(?:00|20|06|18|fe|ff|db|dc)[0-9a-f]{2}|[068bcef][0-9a-f]{2}|[0-9a-f]{1,2})"
    r"|\\(?:u[0-9a-f]{0,4}|[tr])?|\ufffd"
)
"""The parts of a search text that the display may have added. The text may begin or end inside an escape."""

_WHOLE_ESCAPES: Final = re.compile(r"(?:\\u(?!d[89a-f]|005c|0020|000[9ad]|00a0)[0-9a-f]{4})+")
"""Escapes that `_decode` turns into one character each."""

_UNFINISHED_ESCAPE: Final = re.compile(r"(?i)(?:\\ud[89ab][0-9a-f]{2})?(?:\\(?:u[0-9a-f]{0,3})?)?$")
_HEX_OFFSET: Final = re.compile(r"(?:^|\s)[0-9a-f]{1,4}  (?=[0-9a-f]{2} )(?<!\s[0-9a-f]{2}  )")
_HEX_BYTES: Final = re.compile(r"(?:[0-9a-f]? )?((?:[0-9a-f]{2}(?: |$))*)")
_HEX_ROW_BYTES: Final = 16
_HEX_LETTERS: Final = bytes(byte if 32 <= byte < 127 else ord(".") for byte in range(256))

_ESCAPE: Final = re.compile(rb"\\u[0-9a-fA-F]{4}")
_OTHER_BACKSLASH: Final = re.compile(rb"\\(?!u[0-9a-fA-F]{4})")
_ASCII_ESCAPE: Final = re.compile(rb"\\u00[0-7aA]")
"""The escapes that can be part of a match for an ASCII text, including the no-break space."""


class DisplayedText:
    """A `PayloadPattern` for the text of the console's search field."""

    def __init__(self, text: str) -> None:
        self._text = _without_whitespace(text.encode())
        # Escaping a payload is slow, so it is done only if the payload has the longest part that must be stored.
        self._stored_part = max((_without_whitespace(part.encode()) for part in _NOT_STORED.split(text)), key=len)
        if _WHOLE_ESCAPES.fullmatch(text):
            self._stored_part = self._text  # decoding finds the characters that are displayed in this way

        whole = _UNFINISHED_ESCAPE.sub("", text)
        with_escaped_controls = json.dumps(whole, ensure_ascii=False)[1:-1]
        self._decoded = {_decode(form.encode()) for form in (whole, with_escaped_controls)} - {b""}
        self._is_ascii = all(form.isascii() for form in self._decoded)

        self._hex_bytes = _bytes_in_hex_view(text)
        may_be_letters = "." in text and len(text) <= _HEX_ROW_BYTES
        self._hex_letters = text.encode() if may_be_letters else b""

    def may_be_in(self, data: bytes) -> bool:
        compact = _without_whitespace(data)
        return self._stored_part in compact or self._is_in_decoded(compact) or self._is_in_hex_view(data)

    def is_in(self, payload: bytes) -> bool:
        compact = _without_whitespace(payload)
        if self._text in compact or self._is_in_decoded(compact) or self._is_in_hex_view(payload):
            return True
        return self._text in _without_whitespace(displayed(payload).encode())

    def _is_in_decoded(self, compact: bytes) -> bool:
        if b"\\" not in compact:
            decoded = compact
        elif self._is_ascii and not _ASCII_ESCAPE.search(compact):
            decoded = compact.replace(b"\\", b"")
        else:
            decoded = _decode(compact)
        for form in self._decoded:  # noqa: SIM110  a generator would cost more than the comparisons
            if form in decoded:
                return True
        return False

    def _is_in_hex_view(self, data: bytes) -> bool:
        if self._hex_bytes and self._hex_bytes in data:
            return True
        return bool(self._hex_letters) and self._hex_letters in data.translate(_HEX_LETTERS)


def displayed(payload: bytes) -> str:
    """Return the payload as the console's text view shows it."""
    text = payload[:PAYLOAD_MAX_BYTES].decode(errors="replace")
    return _MISLEADING.sub(lambda found: _escape(found[0]), text)


def _escape(characters: str) -> str:
    if characters in ("\t", "\r"):
        return json.dumps(characters)[1:-1]
    return "\\u" + characters.encode("utf-16-be").hex(" ", 2).replace(" ", "\\u")


def _without_whitespace(data: bytes) -> bytes:
    compact = data.translate(None, _WHITESPACE)
    return compact.replace(_NO_BREAK_SPACE, b"") if _NO_BREAK_SPACE[0] in compact else compact


def _decode(data: bytes) -> bytes:
    """Decode the Unicode escapes, and drop whitespace and all other backslashes, as in an escaped slash or quote.

    The codecs do this several times as fast as a regular expression, and need no valid JSON.
    """
    if _ESCAPE.search(data):
        # The codec reads Latin-1, so other characters must become escapes first.
        escaped = _OTHER_BACKSLASH.sub(b"", data).decode(errors="replace").encode("raw_unicode_escape")
        text = escaped.decode("raw_unicode_escape")
        try:
            data = text.encode()
        except UnicodeEncodeError:  # UTF-16 joins the surrogate pairs
            data = text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace").encode()
    return _without_whitespace(data.replace(b"\\", b""))


def _bytes_in_hex_view(text: str) -> bytes:
    """Return the bytes of a text that was copied from the hex view, without its offsets and letters.

    A single byte is ignored, because any two-digit number looks like one.
    """
    rows = (_HEX_BYTES.match(row) for row in _HEX_OFFSET.split(text))
    data = bytes.fromhex("".join(row[1] for row in rows if row))
    is_hex_view = _HEX_OFFSET.search(text) or re.fullmatch(r"[0-9a-f ]+(?:  .*)?", text)
    return data if is_hex_view and len(data) > 1 else b""
