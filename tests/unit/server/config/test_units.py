"""Integers, durations and sizes, in both directions."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.config.units import (
    INT64_MAX,
    INT64_MIN,
    format_duration,
    friendly_bytes,
    parse_duration,
    parse_integer,
    parse_size,
    quote,
)

INT64 = st.integers(INT64_MIN, INT64_MAX)


@pytest.mark.spec("O3")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("0", 0),
        ("-0", 0),
        ("42", 42),
        ("+42", 42),
        ("-1", -1),
        ("0x1F", 31),
        ("0X_1f", 31),
        ("-0o17", -15),
        ("0O17", 15),
        ("0b101", 5),
        ("0B1", 1),
        ("017", 15),
        ("0_7", 7),
        ("00", 0),
        ("1_000_000", 1_000_000),
        ("9223372036854775807", INT64_MAX),
        ("-9223372036854775808", INT64_MIN),
        ("0x7fffffffffffffff", INT64_MAX),
    ],
)
def test_integers_may_have_a_sign_a_base_prefix_and_underscores(text: str, expected: int) -> None:
    assert parse_integer(text) == expected


@pytest.mark.spec("O9")
@pytest.mark.parametrize(
    "text", ["", " 1", "1 ", "abc", "1.5", "1k", "08", "_1", "1_", "1__0", "0x", "--1", "+-1", "1\n", "\u0661", "0b2"]
)
def test_invalid_integers_get_the_parse_error_of_go(text: str) -> None:
    with pytest.raises(ValueError, match=r"^parse error$"):
        parse_integer(text)


@pytest.mark.spec("O3", "O9")
@pytest.mark.parametrize(
    "text", ["9223372036854775808", "-9223372036854775809", "99999999999999999999", "9" * 5000, "0x8000000000000000"]
)
def test_integers_beyond_64_bits_are_out_of_range(text: str) -> None:
    with pytest.raises(ValueError, match=r"^value out of range$"):
        parse_integer(text)


@pytest.mark.spec("O3")
@given(INT64)
def test_every_integer_reads_back_in_all_four_bases(value: int) -> None:
    assert [parse_integer(form) for form in (str(value), f"{value:#x}", f"{value:#o}", f"{value:#b}")] == [value] * 4


@pytest.mark.spec("O4")
@pytest.mark.parametrize(
    ("text", "expected_ns"),
    [
        ("0", 0),
        ("+0", 0),
        ("0s", 0),
        ("1ns", 1),
        ("1us", 1_000),
        ("1\u00b5s", 1_000),
        ("1\u03bcs", 1_000),
        ("1ms", 1_000_000),
        ("30s", 30_000_000_000),
        ("2h45m", 9_900_000_000_000),
        ("1.5h", 5_400_000_000_000),
        (".5s", 500_000_000),
        ("1.s", 1_000_000_000),
        ("-1s", -1_000_000_000),
        ("+1m", 60_000_000_000),
        ("1h1h", 7_200_000_000_000),
        ("7d", 604_800_000_000_000),
        ("1.5d12h", 172_800_000_000_000),
        (".5d", 43_200_000_000_000),
        ("1d.5h", 88_200_000_000_000),
        ("24 h", 86_400_000_000_000),
        ("1h 30m", 5_400_000_000_000),
        ("0.3333333333333333333h", 1_199_999_999_999),
        ("1.9ns", 1),
        ("9223372036854775807ns", INT64_MAX),
        ("-9223372036854775808ns", INT64_MIN),
        ("00000000000000000000001s", 1_000_000_000),
    ],
)
def test_durations_are_parsed_into_nanoseconds(text: str, expected_ns: int) -> None:
    """The syntax is that of Go durations, extended with days and spaces."""
    assert parse_duration(text) == expected_ns


@pytest.mark.spec("O153")
@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", 'time: invalid duration ""'),
        ("-", 'time: invalid duration "-"'),
        ("foo", 'time: invalid duration "foo"'),
        (".s", 'time: invalid duration ".s"'),
        (" 1s", 'time: invalid duration " 1s"'),
        ("10", 'time: missing unit in duration "10"'),
        ("1s5", 'time: missing unit in duration "1s5"'),
        ("1 week", 'time: unknown unit "week" in duration "1 week"'),
        ("30days", 'time: unknown unit "days" in duration "30days"'),
        ("1d ", 'time: unknown unit "d " in duration "1d "'),
        ("1 0s", 'time: unknown unit " " in duration "1 0s"'),
        ("d", 'time: invalid duration "d"'),
        ("999999d", 'time: invalid duration "999999d"'),
        ("1L0m", 'time: unknown unit "L" in duration "1L0m"'),
        ("1s ", 'time: unknown unit "s " in duration "1s "'),
        ("9223372036854775808ns", 'time: invalid duration "9223372036854775808ns"'),
        ("2562048h", 'time: invalid duration "2562048h"'),
    ],
)
def test_invalid_durations_get_the_errors_of_go(text: str, reason: str) -> None:
    with pytest.raises(ValueError) as caught:
        parse_duration(text)
    assert str(caught.value) == reason


@pytest.mark.spec("O4")
@pytest.mark.slow
def test_duration_with_thousands_of_digits_is_refused() -> None:
    with pytest.raises(ValueError, match="invalid duration"):
        parse_duration("9" * 5000 + "s")


@pytest.mark.spec("O4")
@pytest.mark.parametrize(
    ("value_ns", "expected"),
    [
        (0, "0s"),
        (1, "1ns"),
        (1_500, "1.5\u00b5s"),
        (100_000_000, "100ms"),
        (1_500_000_000, "1.5s"),
        (120_000_000_000, "2m0s"),
        (3_600_000_000_000, "1h0m0s"),
        (9_900_000_000_000, "2h45m0s"),
        (2_592_000_000_000_000, "720h0m0s"),
        (-1_000_000_000, "-1s"),
        (60_000_000_001, "1m0.000000001s"),
    ],
)
def test_durations_print_as_in_go(value_ns: int, expected: str) -> None:
    assert format_duration(value_ns) == expected


@pytest.mark.spec("O4")
@given(INT64)
def test_every_duration_reads_back(value_ns: int) -> None:
    assert parse_duration(format_duration(value_ns)) == value_ns


@pytest.mark.spec("O5", "O131")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("0", 0),
        ("-1", -1),
        ("500", 500),
        ("1k", 1000),
        ("1K", 1000),
        ("1KB", 1024),
        ("1kb", 1024),
        ("1ki", 1024),
        ("1KiB", 1024),
        ("64MB", 64 << 20),
        ("64 MB", 64 << 20),
        ("64mib", 64 << 20),
        ("2g", 2_000_000_000),
        ("1gi", 1 << 30),
        ("1t", 10**12),
        ("1TB", 1 << 40),
        ("1p", 10**15),
        ("7EB", 7 << 60),
        ("9e", 9 * 10**18),
    ],
)
def test_sizes_with_unit_suffixes_are_parsed_into_bytes(text: str, expected: int) -> None:
    """A suffix such as `k` is a power of 1000, and `kb` or `ki` a power of 1024. Case is ignored."""
    assert parse_size(text) == expected


@pytest.mark.spec("O5")
@pytest.mark.parametrize(
    "text",
    ["", "k", "12abc", "1kbb", "1 ", "1.5k", "+1", "0x10", "1b", "1_000", "8EB", "10e", "9" * 5000, "1\n", "1\u212a"],
)
def test_invalid_sizes_are_refused(text: str) -> None:
    with pytest.raises(ValueError):
        parse_size(text)


@pytest.mark.spec("O212")
@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (0, "0 B"),
        (500, "500 B"),
        (1023, "1023 B"),
        (1024, "1.00 KB"),
        (1536, "1.50 KB"),
        (1_024_000_000, "976.56 MB"),
        (1 << 30, "1.00 GB"),
        (1 << 40, "1.00 TB"),
        (1 << 50, "1.00 PB"),
        (1 << 60, "1.00 EB"),
        (INT64_MAX, "8.00 EB"),
    ],
)
def test_byte_counts_print_with_two_decimals_in_powers_of_1024(value: int, expected: str) -> None:
    assert friendly_bytes(value) == expected


@pytest.mark.spec("O9")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("abc", '"abc"'),
        ('a"b\\', '"a\\"b\\\\"'),
        ("a\nb\t", '"a\\nb\\t"'),
        ("\x1b\x7f", '"\\x1b\\x7f"'),
        ("\u00e9\u4e16", '"\u00e9\u4e16"'),
        ("\u200b", '"\\u200b"'),
        ("\U000e0001", '"\\U000e0001"'),
        (b"\xff".decode("utf-8", "surrogateescape"), '"\\xff"'),
    ],
)
def test_quoting_uses_go_escapes_to_keep_a_message_on_one_line(text: str, expected: str) -> None:
    assert quote(text) == expected
