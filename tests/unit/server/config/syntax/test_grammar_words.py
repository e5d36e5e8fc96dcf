"""How the configuration parser turns tokens into values, and its errors for invalid tokens."""

from datetime import UTC, datetime

import pytest

from server.config.syntax.grammar import parse_file, plain
from server.config.syntax.lexer import FilePosition, GrammarError, Scalar, Scanner

READ: list[tuple[str, Scalar]] = [
    ("0", 0),
    ("-5", -5),
    ("0123", 123),
    ("1k", 1000),
    ("1K", 1000),
    ("-2kb", -2048),
    ("1ki", 1024),
    ("1KiB", 1024),
    ("1m", 10**6),
    ("64MB", 64 << 20),
    ("2g", 2 * 10**9),
    ("1Gi", 1 << 30),
    ("1t", 10**12),
    ("1tib", 1 << 40),
    ("1p", 10**15),
    ("7e", 7 * 10**18),
    ("7eb", 7 << 60),
    ("9223372036854775807", (1 << 63) - 1),
    ("-9223372036854775808", -(1 << 63)),
    ("1.0", 1.0),
    ("-0.25", -0.25),
    ("1.2.3", "1.2.3"),
    ("127.0.0.1:4222", "127.0.0.1:4222"),
    ("true", True),
    ("YES", True),
    ("On", True),
    ("false", False),
    ("no", False),
    ("OFF", False),
    ("'true'", "true"),
    ("truest", "truest"),
    ("2016-05-04T10:11:12Z", datetime(2016, 5, 4, 10, 11, 12, tzinfo=UTC)),
    ("abc", "abc"),
    ("a#b//c", "a#b//c"),
    ("#b", "#b"),
    ("10s", "10s"),
    ("1h30m", "1h30m"),
    ("2m30s", "2m30s"),
    ("12abc", "12abc"),
    ("1kbx", "1kbx"),
    ("4222:1", "4222:1"),
    ("\u0663", "\u0663"),
    ('a\\tb\\n\\r\\"\\\\', 'a\tb\n\r"\\'),
    ("\\x41", "A"),
    ("\\xc3\\xa9", "\u00e9"),
    ("\\xff", "\udcff"),
    ("\\x31", "1"),
    ("abc'", "abc"),
    ("'a\\n'", "a\\n"),
    ('"a\\n \\x41"', "a\n A"),
    ('"a\nb"', "a\nb"),
    ('"4222"', "4222"),
    ("(\n a\n b\n)", "\n a\n b\n"),
    ("(a)\n)b\n)", "a)\n)b\n"),
    ("(\r\n a\r\n)\r", "\r\n a\r\n"),
    ("$2a$11$abc", "$2a$11$abc"),
]


@pytest.mark.spec("O131-O137")
@pytest.mark.parametrize(("word", "value"), READ)
def test_tokens_become_values_of_the_right_type(word: str, value: Scalar) -> None:
    tree = plain(parse_file("f", {}, lambda _: f"a: {word}\nb: 1").root)
    assert tree == {"a": value, "b": 1}
    assert isinstance(tree, dict)
    assert type(tree["a"]) is type(value)


@pytest.mark.spec("O130", "O135")
@pytest.mark.parametrize("end", ["", "\n", "\r\n", " ", "\t# c", ",", ";", "}"])
@pytest.mark.parametrize("word", ["5", "1kb", "1.5", "true", "ab", "'q'", '"q"', "1.2.3", "2016-05-04T10:11:12Z"])
def test_value_does_not_depend_on_the_delimiter_after_it(word: str, end: str) -> None:
    assert Scanner("f", word + end).scalar(is_secret=False) == Scanner("f", word).scalar(is_secret=False)


REFUSED = [
    ("1.", 3, r"Floats must have a digit after the '.', but got '\n' instead."),
    (".5", 1, "Floats must start with a digit"),
    ("-x", 2, "Expected a digit but got 'x'."),
    ("9223372036854775808", 1, "integer '9223372036854775808' is out of the range"),
    ("9223372036854775807k", 1, "integer '9223372036854775807k' is out of the range"),
    ("9" * 310 + ".0", 1, f"float '{'9' * 80}...' is out of the range"),
    ("9" * 10000, 1, f"integer '{'9' * 80}...' is out of the range"),
    ("2016-05-04", 1, "All ISO8601 dates must be in full Zulu form."),
    ("10-5", 1, "All ISO8601 dates must be in full Zulu form."),
    ("2016-02-30T10:11:12Z", 1, "expected Zulu formatted DateTime, but got '2016-02-30T10:11:12Z'"),
    ('"abc', 1, "Unexpected EOF."),
    ("'abc", 1, "Unexpected EOF."),
    ("(\nabc\n )", 1, "Unexpected EOF processing block."),
    (
        '"a\\qb"',
        4,
        r"Invalid escape character 'q'. Only the following escape characters are allowed: \xXX, \t, \n, \r, \", \\.",
    ),
    ("a\\x4g", 3, r"Expected two hexadecimal digits after '\x'"),
]


@pytest.mark.spec("O131-O137")
@pytest.mark.parametrize(("word", "column", "reason"), REFUSED)
def test_invalid_token_gives_its_position_and_the_message_of_the_original(word: str, column: int, reason: str) -> None:
    with pytest.raises(GrammarError) as caught:
        Scanner("f", f"{word}\n").scalar(is_secret=False)
    assert caught.value.position == FilePosition("f", 1, column)
    assert caught.value.reason == reason
    assert str(caught.value) == f"f:1:{column}: Parse error on line 1: '{reason}'"


@pytest.mark.parametrize("word", ["99999999999999999999", "9" * 400 + ".0", "2016-02-30T10:11:12Z"])
@pytest.mark.parametrize("key", ["password", "PASS", "token", "nkey_seed", "encryption_key"])
def test_invalid_password_is_not_shown_in_the_error(key: str, word: str) -> None:
    with pytest.raises(GrammarError) as caught:
        parse_file("f", {}, lambda _: f"{key}: {word}")
    assert word not in str(caught.value)
    assert "[hidden]" in str(caught.value)


@pytest.mark.spec("O131")
def test_dropped_password_is_not_shown_in_the_warning() -> None:
    parsed = parse_file("f", {}, lambda _: "password: 123kbb")
    assert len(parsed.warnings) == 1
    assert "123" not in parsed.warnings[0]


def test_positions_in_a_configuration_file_count_lines_and_characters_from_one() -> None:
    """A non-ASCII character is one column, and CRLF is one line break."""
    scanner = Scanner("f", "a\r\n\u00e9\u00e9x")
    assert [str(scanner.position(offset)) for offset in (0, 3, 5, 6)] == ["f:1:1", "f:2:1", "f:2:3", "f:2:4"]


def test_file_with_nul_bytes_is_refused() -> None:
    with pytest.raises(GrammarError, match="NUL") as caught:
        parse_file("f", {}, lambda _: "a: 1\nb\0: 2")
    assert str(caught.value.position) == "f:2:2"
