"""Repairs or rejects the characters that web pages, word processors and terminals add to pasted settings. Pure.

Such text looks correct but is parsed differently. No-break spaces, zero-width characters, ANSI colour codes and
Markdown fences become spaces. Curly quotes, long dashes before a number and full-width colons become their ASCII
equivalents. Positions in the file do not change. Characters inside straight quotes, comments or words are left
unchanged. An *odd character* is an invisible or typographic character in an option value that was probably pasted by
mistake.
"""

import re
import unicodedata
from typing import Final

from server.config.units import quote
from server.errors import OptionError

_INVISIBLE: Final = r"(?:[\xa0\u2000-\u200f\u202f\u2060\u3000\ufeff]|\x1b\[[0-9;]*m)+"
_DOUBLE: Final = "\u201c\u201d\u201e\u201f"
_SINGLE: Final = "\u2018\u2019\u201a\u201b"
DASHES: Final = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"
"""The Unicode dashes that can be mistaken for an ASCII hyphen."""
_WORD_START: Final = r"(?<![^\s:\uff1a=,;{}\[\]\"'])"
"""Regex fragment that matches at the start of a word: at the start of the text, or after whitespace or a delimiter."""
_WORD_END: Final = r"(?![^\s,;{}\[\]\"'#])"

_PASTED: Final = re.compile(
    f"[\xa0\u2000-\u200f\u202f\u2060\u3000\ufeff\x1b\uff1a{_DOUBLE}{_SINGLE}{DASHES}]|```|^---", re.MULTILINE
)
_TOKENS: Final = rf"""
      (?P<plain> "(?:[^"\\\n]|\\.)*" | '[^'\n]*' | (?<![^\s,;{{}}\[\]\"'])(?:\#|//)[^\r\n]* )
    | {_WORD_START}[{_DOUBLE}](?P<double>[^{_DOUBLE}"\\\r\n]*)[{_DOUBLE}]
    | {_WORD_START}[{_SINGLE}](?P<single>[^{_SINGLE}'\r\n]*)[{_SINGLE}]
    | {_WORD_START}(?P<minus>[{DASHES}])(?=[0-9])
    | ^(?P<key>[ \t]*[A-Za-z_][\w.\-]*[ \t]*)\uff1a
    | \A\s*(?:```\w*|---)(?=[ \t]*\r?\n) | ^[ \t]*```(?=\s*\Z)
    | {_WORD_START}{_INVISIBLE} | {_INVISIBLE}{_WORD_END}
"""
"""Compiled on first use, because that takes several milliseconds and few files need it."""

_ODD: Final = re.compile(
    rf"""
      [\x00-\x1f\x7f-\xa0\xad\u061c\u1680\u180e\u2000-\u200b\u200e\u200f\u2028-\u202f\u205f-\u206f\u3000\ufeff]
    | (?<![^\x00-\x7f])[\u200c\u200d] | [\u200c\u200d](?![^\x00-\x7f])
    | \A[ `{_DOUBLE}{_SINGLE}] | [ `{_DOUBLE}{_SINGLE}]\Z
    | \A[\uff01-\uff5e](?=[\uff01-\uff5e]*\Z)
    """,
    re.VERBOSE,
)
"""Matches an odd character.

These are invisible characters (except joiners between non-ASCII letters, which some scripts need), a space, backtick or
curly quote at either end of the value, and a value that consists only of full-width characters.
"""

_HOME: Final = re.compile(r"~[^/]*")


def plain_text(text: str) -> str:
    """Return `text` with pasted characters replaced by their ASCII equivalents. The length does not change."""
    return re.sub(_TOKENS, _plain, text, flags=re.VERBOSE | re.MULTILINE) if _PASTED.search(text) else text


def odd_character(text: str) -> str:
    """Return the code point and Unicode name of the first odd character in `text`, or "" if there is none."""
    match = _ODD.search(text)
    return "" if match is None else describe_character(match[0])


def reject_odd_characters(text: str, name: str, shown: str = "") -> None:
    """Raise OptionError if `text`, the value of the option `name`, contains an odd character.

    If `text` may be a secret, pass `shown`, which replaces it in the message.
    """
    if odd := odd_character(text):
        raise OptionError(f"option {name} has {odd} in {shown or quote(text)}: retype the value", option=name)


def check_path(path: str, name: str) -> None:
    """Raise OptionError if `path`, the value of the option `name`, has an odd character or an unexpanded `~`.

    The server would create a directory that is literally named `~`, where the operator would not find the data.
    """
    reject_odd_characters(path, name)
    unexpanded = _HOME.match(path)
    if unexpanded is not None:
        raise OptionError(
            f"option {name} cannot be {quote(path)}: {unexpanded[0]} was not expanded; use an absolute path, "
            f"or {quote('./' + path)} if you mean this literal name",
            option=name,
        )


def literal_warnings(text: str, name: str, *, is_path: bool) -> tuple[str, ...]:
    """Return a warning if the value of the option `name` has an odd character, or is a path with an unexpanded `~`.

    The original uses such values literally, so a deployment may depend on them (O19). Raises OptionError for NUL.
    """
    if "\0" in text:
        reject_odd_characters(text, name)
    if odd := odd_character(text):
        reason = f"it contains {odd}"
    elif is_path and (unexpanded := _HOME.match(text)):
        reason = f"{unexpanded[0]} was not expanded"
    else:
        return ()
    return (f"Option {name} is set to the literal value {quote(text)}: {reason}",)


def describe_character(char: str) -> str:
    """Return the code point and Unicode name of `char`, such as `U+2013 EN DASH`."""
    return f"U+{ord(char):04X} {unicodedata.name(char, 'control character')}"


def _plain(match: re.Match[str]) -> str:
    if match["plain"] is not None:
        return match[0]
    if match["minus"] is not None:
        return "-"
    if match["key"] is not None:
        return f"{match['key']}:"
    for group, delimiter in (("double", '"'), ("single", "'")):
        if match[group] is not None:
            return f"{delimiter}{match[group]}{delimiter}"
    return re.sub(r"[^\r\n]", " ", match[0])
