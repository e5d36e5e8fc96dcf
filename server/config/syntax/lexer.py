"""Scans the tokens of a NATS configuration file: keys, scalars, whitespace and include paths (O130-O137, O140). Pure.

A `Scanner` holds one text and an offset into it. Maps and arrays are parsed by `grammar`. Token boundaries match those
of nats-server, and are tested against its executable. Each method takes time linear in the text that it consumes.
"""

import math
import re
from bisect import bisect_right
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from server.config.units import INT64_MAX, INT64_MIN, PREFIXES, quote
from server.errors import OptionError

Scalar = bool | int | float | str | datetime
"""A scalar configuration value.

Integers fit in 64 bits, and datetimes are timezone-aware UTC. In strings, bytes that are not valid UTF-8 are
represented by surrogate escapes.
"""

END: Final = ""
"""The value of `Scanner.char` at the end of the text."""

NEW_LINES: Final = "\r\n"

_WHITESPACE_CHARACTERS: Final = r" \t\n\v\f\r\x85\xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000"
"""The characters of Go's `unicode.IsSpace`. Python's whitespace class also includes some control characters."""

_WHITESPACE: Final = re.compile(f"[{_WHITESPACE_CHARACTERS}]*")
_SPACES_AND_TABS: Final = re.compile(r"[ \t]*")
_COMMENT: Final = re.compile(r"(?:#|//)[^\r\n]*")
_KEY: Final = re.compile(rf"[^{_WHITESPACE_CHARACTERS}:=\[{{]*")
_WORD: Final = re.compile(r"[^ \t\r\n,;\]}'\\]*")
_PLAIN: Final = re.compile(r'[^"\\]*')
_BLOCK_END: Final = re.compile(r"\n\)(?=\r?\n|\Z)")
_DIGITS: Final = re.compile(r"-?[0-9]+")
_FRACTION: Final = re.compile(r"\.[0-9]+")
_ADDRESS: Final = re.compile(r"\.[0-9.:\-]*")
_SUFFIX: Final = re.compile(r"([kmgtpeKMGTPE])([bBiI]*)")
_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}Z")
_HEX_RUN: Final = re.compile(r"(?:\\x[0-9a-fA-F]{2})+")
_INCLUDE_PATH: Final = re.compile(r"[^ \t\r\n;}']*")

_GROUPED: Final = re.compile(r"-?[0-9]{1,3}(?:,[0-9]{3})+(?=[ \t]*(?:[\r\n;}#]|//|\Z))")

_KEY_AS_VALUE: Final = re.compile(r"[ \t]*[^\s:=]+[ \t]*[:=][ \t]+")

_NUMBER_ENDS: Final = frozenset((END, *" \t\r\n,;]}"))
BOOLEANS: Final = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", '"': '"', "\\": "\\"}
_FACTORS: Final = {"": 1000, "b": 1024, "i": 1024, "ib": 1024}
_INTEGER_LENGTH_MAX: Final = 4000
"""The number of digits at which an integer is rejected unparsed, because Python's `int` fails on very long input."""

HIDDEN: Final = "[hidden]"
_EXCERPT_MAX: Final = 80

_INVALID_INCLUDE_STARTS: Final = {
    "[": "start of an array",
    "{": "start of a map",
    "(": "start of a block",
    "-": "start of a number",
    "\\": "escape sequence",
    **dict.fromkeys("0123456789", "start of a number"),
    **dict.fromkeys(NEW_LINES, "new line"),
    **dict.fromkeys(("", ";", "}"), "nothing"),
}


@dataclass(frozen=True, slots=True)
class FilePosition:
    """The location of a character in a file. `line` and `column` start at 1, and columns count characters."""

    file: str
    line: int
    column: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}"


class GrammarError(OptionError):
    """A syntax error at `position` in a configuration file.

    `reason` uses the wording of nats-server where it has one (O130-O144). `advice` is an optional hint on how to fix
    the error.
    """

    def __init__(self, position: FilePosition, reason: str, advice: str = "") -> None:
        super().__init__(
            f"{position}: Parse error on line {position.line}: '{reason}'{advice and ': '}{advice}",
            option="--config",
        )
        self.position = position
        self.reason = reason


@dataclass(frozen=True, slots=True)
class VariableReference:
    """A variable reference, `$name`, used as a value (O142)."""

    name: str


@dataclass(frozen=True, slots=True)
class IgnoredNumber:
    """An integer with an unknown suffix, such as `1kbb`. The parser drops the entry that has this value (O131)."""

    shown: str
    """The token as it may appear in a warning: shortened if it is long, and hidden if it may be a secret."""


def excerpt(text: str) -> str:
    """Return `text`, truncated for use in a message. A token can be as long as the whole file."""
    return text if len(text) <= _EXCERPT_MAX else text[:_EXCERPT_MAX] + "..."


class Scanner:
    """A cursor over configuration text. `offset` is the index of the next character to read.

    For text that does not come from a file, pass `origin`, which is then reported as the position of every character.
    """

    def __init__(self, file: str, text: str, origin: FilePosition | None = None) -> None:
        self.text = text
        self.offset = 0
        self._file = file
        self._origin = origin
        self._line_starts: list[int] = [0]
        self._line_starts.extend(match.end() for match in re.finditer("\n", text))
        nul = text.find("\0")
        if nul >= 0:
            raise self.error("unexpected NUL character: save the file as UTF-8", nul)
        if text.startswith("\ufeff"):  # the byte order mark that some editors add
            self.offset = 1

    @property
    def char(self) -> str:
        return self.text[self.offset : self.offset + 1]

    def position(self, offset: int | None = None) -> FilePosition:
        if self._origin is not None:
            return self._origin
        offset = self.offset if offset is None else offset
        line = bisect_right(self._line_starts, offset)
        return FilePosition(self._file, line, offset - self._line_starts[line - 1] + 1)

    def error(self, reason: str, offset: int | None = None) -> GrammarError:
        return GrammarError(self.position(offset), reason)

    def trailing_text_error(self, reason: str) -> GrammarError:
        """Return a GrammarError for unexpected text after a value, with a hint at the likely cause."""
        line = self.text.rfind("\n", 0, self.offset) + 1
        if _KEY_AS_VALUE.fullmatch(self.text, line, self.offset):
            advice = "the key above has no value"
        elif self.char.isalnum():
            has_space = self.text[self.offset - 1].isspace()
            advice = "a value with spaces needs quotes" if has_space else "the whole value needs quotes"
        else:
            advice = ""
        return GrammarError(self.position(), f"{reason}, but got '{self.format_char()}' instead.", advice)

    def refuse_grouped_digits(self) -> None:
        """Raise GrammarError if the next value has thousands separators, as in `10,000`.

        That text would otherwise be parsed as 10, followed by the key `000` with the next line as its value.
        """
        if _GROUPED.match(self.text, self.offset):
            raise self.error("thousands separators are not allowed: write 10000, not 10,000")

    def format_char(self) -> str:
        """Return the next character, escaped for use in a one-line error message, or `EOF`."""
        if self.char == END:
            return "EOF"
        if self._origin is not None:  # an environment variable may hold a password
            return HIDDEN
        return quote(self.char)[1:-1]

    def skip_spaces(self) -> None:
        self.offset = self._end(_SPACES_AND_TABS)

    def skip_whitespace(self) -> None:
        self.offset = self._end(_WHITESPACE)

    def skip_comment(self) -> bool:
        """If a comment starts here, skip to the end of its line and return True (O140)."""
        match = _COMMENT.match(self.text, self.offset)
        if match is None:
            return False
        self.offset = match.end()
        return True

    def skip_gap(self, separators: str = "") -> None:
        while True:
            self.skip_whitespace()
            if self.char != END and self.char in separators:
                self.offset += 1
            elif not self.skip_comment():
                return

    def key(self) -> str:
        """Read a bare or quoted key. Escape sequences are not processed in quoted keys (O139)."""
        if self.char in ("'", '"'):
            return self._raw(self.char)
        if self.char in (":", "="):
            raise self.error(f"Unexpected key separator '{self.char}'")
        start = self.offset
        self.offset = self._end(_KEY)
        if self.offset == start or self.text[start] == "]":
            self.offset = start
            raise self.error(f"Expected a key but got '{self.format_char()}'")
        return self.text[start : self.offset]

    def include_path(self) -> str:
        """Read the path that follows the `include` keyword (O141)."""
        self.skip_spaces()
        if self.char in ("'", '"'):
            return self._raw(self.char)
        if self.char in _INVALID_INCLUDE_STARTS:
            raise self.error(f"Expected include value but found {_INVALID_INCLUDE_STARTS[self.char]}")
        start = self.offset
        self.offset = self._end(_INCLUDE_PATH)
        path = self.text[start : self.offset]
        self.offset += self.char == "'"
        return path

    def scalar(self, *, is_secret: bool) -> Scalar | VariableReference | IgnoredNumber:
        """Read a value that is not a map or an array. If `is_secret` is true, errors do not show the value."""
        char = self.char
        if char == "'":
            return self._raw(char)
        if char == '"':
            return self._quoted()
        if char == "(":
            return self._block()
        if char != END and char in NEW_LINES:
            raise self.error("Expected value but found new line")
        if char == ".":
            raise self.error("Floats must start with a digit")
        digits = _DIGITS.match(self.text, self.offset)
        if digits is not None:
            return self._number(digits[0], is_secret=is_secret)
        if char == "-":
            self.offset += 1
            raise self.error(f"Expected a digit but got '{self.format_char()}'.")
        return self._word()

    def _end(self, pattern: re.Pattern[str]) -> int:
        match = pattern.match(self.text, self.offset)
        assert match is not None  # these patterns match the empty string
        return match.end()

    def _raw(self, delimiter: str) -> str:
        """Read a string that is enclosed in the quote character `delimiter`, without processing escape sequences."""
        start = self.offset + 1
        end = self.text.find(delimiter, start)
        if end < 0:
            raise self.error("Unexpected EOF.")
        self.offset = end + 1
        return self.text[start:end]

    def _quoted(self) -> str:
        start = self.offset
        self.offset += 1
        parts: list[str] = []
        while True:
            begin = self.offset
            self.offset = self._end(_PLAIN)
            parts.append(self.text[begin : self.offset])
            if self.char == "\\":
                parts.append(self._escape())
            elif self.char == END:
                raise self.error("Unexpected EOF.", start)
            else:
                self.offset += 1
                return "".join(parts)

    def _escape(self) -> str:
        """Read one escape sequence, or a run of hexadecimal escapes, which may together encode UTF-8 characters."""
        run = _HEX_RUN.match(self.text, self.offset)
        if run is not None:
            self.offset = run.end()
            return bytes.fromhex(run[0].replace("\\x", "")).decode("utf-8", "surrogateescape")
        self.offset += 1
        letter = self.char
        if letter in _ESCAPES:
            self.offset += 1
            return _ESCAPES[letter]
        if letter == "x":
            raise self.error("Expected two hexadecimal digits after '\\x'")
        allowed = r"\xXX, \t, \n, \r, \", \\"
        raise self.error(
            f"Invalid escape character '{self.format_char()}'. "
            f"Only the following escape characters are allowed: {allowed}."
        )

    def _block(self) -> str:
        """Read a block string: the text between `(` and a `)` that is alone on its line (O137)."""
        end = _BLOCK_END.search(self.text, self.offset)
        if end is None:
            raise self.error("Unexpected EOF processing block.")
        start = self.offset + 1
        self.offset = end.end()
        return self.text[start : end.start() + 1]

    def _word(self) -> Scalar | VariableReference:
        start = self.offset
        text, is_plain = self._bare(start)
        if not is_plain:
            return text
        if text.startswith("$"):
            return VariableReference(text[1:])
        return BOOLEANS.get(text.lower(), text)

    def _bare(self, start: int) -> tuple[str, bool]:
        """Read the unquoted string at `start`. Also return whether it has no escapes and no apostrophe ends it."""
        parts: list[str] = []
        self.offset = self._end(_WORD)
        while self.char == "\\":
            parts.append(self.text[start : self.offset])
            parts.append(self._escape())
            start = self.offset
            self.offset = self._end(_WORD)
        parts.append(self.text[start : self.offset])
        is_plain = len(parts) == 1
        if self.char == "'":  # an apostrophe ends the string like a space, and is discarded
            self.offset += 1
            is_plain = False
        return "".join(parts), is_plain

    def _number(self, digits: str, *, is_secret: bool) -> Scalar | IgnoredNumber:
        start = self.offset
        self.offset += len(digits)
        char = self.char
        if char == ".":
            return self._float(digits, start, is_secret=is_secret)
        if char == "-" and digits[0] != "-":
            return self._date(digits, start, is_secret=is_secret)
        suffix = _SUFFIX.match(self.text, self.offset)
        if suffix is not None:
            return self._suffixed(digits, suffix, start, is_secret=is_secret)
        if char not in _NUMBER_ENDS and digits[0] != "-":
            self.offset += 1  # this character is taken literally, even if it is a backslash
            return self._bare(start)[0]
        return self._integer(digits, digits, start, is_secret=is_secret)

    def _suffixed(self, digits: str, suffix: re.Match[str], start: int, *, is_secret: bool) -> Scalar | IgnoredNumber:
        """Read a number with a size suffix, or a string if more characters follow the apparent suffix (O131, O136)."""
        self.offset = suffix.end()
        if self.char not in _NUMBER_ENDS:
            return self._bare(start)[0]
        text = self.text[start : self.offset]
        factor = _FACTORS.get(suffix[2].lower())
        if factor is None:
            self._integer(digits, text, start, is_secret=is_secret)
            return IgnoredNumber(_format_word(text, is_secret=is_secret))
        power = factor ** (PREFIXES.index(suffix[1].lower()) + 1)
        return self._integer(digits, text, start, factor=power, is_secret=is_secret)

    def _integer(self, digits: str, text: str, start: int, *, factor: int = 1, is_secret: bool) -> int:
        value = int(digits) * factor if len(digits) < _INTEGER_LENGTH_MAX else INT64_MAX + 1
        if not INT64_MIN <= value <= INT64_MAX:
            raise self.error(f"integer '{_format_word(text, is_secret=is_secret)}' is out of the range", start)
        return value

    def _float(self, digits: str, start: int, *, is_secret: bool) -> Scalar:
        """Read a float. If a second dot follows, as in an IP address, read a string instead (O132)."""
        fraction = _FRACTION.match(self.text, self.offset)
        if fraction is None:
            self.offset += 1
            raise self.error(f"Floats must have a digit after the '.', but got '{self.format_char()}' instead.")
        self.offset = fraction.end()
        address = _ADDRESS.match(self.text, self.offset)
        if address is not None:
            self.offset = address.end()
            return self.text[start : self.offset]
        text = digits + fraction[0]
        value = float(text)
        if math.isinf(value):
            raise self.error(f"float '{_format_word(text, is_secret=is_secret)}' is out of the range", start)
        return value

    def _date(self, digits: str, start: int, *, is_secret: bool) -> datetime:
        match = _DATE.match(self.text, start) if len(digits) == 4 else None
        if match is None:
            raise self.error("All ISO8601 dates must be in full Zulu form.", start)
        self.offset = match.end()
        try:
            return datetime.strptime(match[0], "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC)
        except ValueError as error:
            shown = _format_word(match[0], is_secret=is_secret)
            raise self.error(f"expected Zulu formatted DateTime, but got '{shown}'", start) from error


def _format_word(text: str, *, is_secret: bool) -> str:
    return HIDDEN if is_secret else excerpt(text)
