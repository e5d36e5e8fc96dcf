"""Characters that web pages and word processors introduce into pasted text."""

import pytest

from server.config.syntax.pasted_text import odd_character, plain_text


@pytest.mark.spec("O130")
@pytest.mark.parametrize(
    ("pasted", "plain"),
    [
        ("\xa0\xa0id:\xa0orders\xa0\n", "  id: orders \n"),
        ("max: 4MB\xa0\xa0# four\xa0megabytes", "max: 4MB  # four\xa0megabytes"),
        ("routes: [nats://a:1\xa0,\u3000nats://b:1\u200b]", "routes: [nats://a:1 , nats://b:1 ]"),
        ("a: 1\n\ufeffstreaming\xa0{ }", "a: 1\n streaming { }"),
        ("\x1b[32mport: \x1b[1m4222\x1b[0m", "     port:     4222    "),
        ("id: \u201corders\u201d, dir: \u2018my data\u2019", "id: \"orders\", dir: 'my data'"),
        ("peers: [\u201ea\u201c,\u201db\u201d]", 'peers: ["a","b"]'),
        ('password: "\xa0\u201cx\u201d\xa0"', 'password: "\xa0\u201cx\u201d\xa0"'),
        ("password: '\u200bx' # \u201cit\u201d", "password: '\u200bx' # \u201cit\u201d"),
        ("name: a\xa0b\u201cc\u201d", "name: a\xa0b\u201cc\u201d"),
        ('name: \u201ca"b\u201d', 'name: \u201ca"b\u201d'),
        ("name: \u201c", "name: \u201c"),
        ("max: \u20131\nday: 1\u20132", "max: -1\nday: 1\u20132"),
        ("port\uff1a4222\n id\uff1a\u201cx\u201d, name: a\uff1ab", 'port:4222\n id:"x", name: a\uff1ab'),
        ("\n```conf\nport: 1\n```\n", "\n       \nport: 1\n   \n"),
        ("---\r\nport: 1", "   \r\nport: 1"),
        ("key: (\n---\n)\n", "key: (\n---\n)\n"),
    ],
)
def test_typographic_spaces_and_quotes_are_replaced_except_inside_strings(pasted: str, plain: str) -> None:
    """The length stays the same, so that positions in error messages remain correct."""
    assert plain_text(pasted) == plain
    assert len(plain) == len(pasted)
    assert plain_text(plain) == plain


@pytest.mark.spec("O19")
@pytest.mark.parametrize(
    ("text", "odd"),
    [
        ("\u201corders\u201d", "U+201C LEFT DOUBLE QUOTATION MARK"),
        ("ord\u200bers", "U+200B ZERO WIDTH SPACE"),
        ("/data\xa0", "U+00A0 NO-BREAK SPACE"),
        ("/data ", "U+0020 SPACE"),
        ("`orders`", "U+0060 GRAVE ACCENT"),
        ("/data\r", "U+000D control character"),
        ("a\ufeffb", "U+FEFF ZERO WIDTH NO-BREAK SPACE"),
        ("a\u200db", "U+200D ZERO WIDTH JOINER"),
        ("\uff4f\uff52", "U+FF4F FULLWIDTH LATIN SMALL LETTER O"),
        ("", ""),
        ("/Volumes/Anna\u2019s Disk \u2013 old/gr\xf6\xdfe", ""),
        ("/data/\u201cx\u201d/", ""),
        ('"orders"', ""),
        ("\u062f\u0627\u062f\u0647\u200c\u0647\u0627", ""),
        ("\U0001f469\u200d\U0001f52c", ""),
        ("/\u30c7\u30fc\u30bf\uff08\u672c\u756a\uff09", ""),
    ],
)
def test_invisible_and_lookalike_characters_are_found_but_ordinary_letters_are_not(text: str, odd: str) -> None:
    assert odd_character(text) == odd
