"""The layout of tables in `stan-admin`, and the formatting of their cells."""

import io
import sys

import pytest
from rich.cells import cell_len
from rich.console import Console

from server.admin.terminal.columns import Column, Columns, byte_size, duration, rate, short, uptime

COLUMNS = (Column("NAME"), Column("OTHER"), Column("NUMBER", is_number=True, rank=1), Column("LAST", rank=2))


def lines(rows, width, **options):
    """Return the printed lines of a table with these rows."""
    out = io.StringIO()
    Console(file=out, width=width).print(Columns(COLUMNS, rows, **options))
    return out.getvalue().split("\n")[:-1]


def test_a_very_long_name_does_not_widen_other_rows_in_a_pipe():
    assert lines([("x" * 250, "a", "1", ""), ("b", "c", "2", "")], sys.maxsize)[1:] == [
        "x" * 250 + "  a           1",
        "b     c           2",
    ]


def test_columns_fit_their_content_and_numbers_are_right_aligned():
    assert lines([("a", "long text", "7", "x"), ("bc", "", "12345678", "")], 80) == [
        "NAME  OTHER        NUMBER  LAST",
        "a     long text         7  x",
        "bc               12345678",
    ]


def test_long_names_wrap_without_exceeding_the_width():
    found = lines([("日本語" * 10, "n" * 30, "7", "x")], 40)
    assert all(cell_len(line) <= 40 for line in found)
    assert "".join(line[:19].split("  ")[0] for line in found[1:]).startswith("日本語")
    assert sum(line.count("語") for line in found) == 10
    assert sum(line.count("n") for line in found) == 30


def test_truncated_rows_take_one_line_and_end_in_an_ellipsis():
    found = lines([("a" * 50, "b" * 50, "7", "x")], 50, truncate=True)
    assert len(found) == 2
    assert found[1].count("…") == 2
    assert cell_len(found[1]) <= 50


@pytest.mark.parametrize(
    ("width", "heading"),
    [(80, "NAME  OTHER  NUMBER  LAST"), (24, "NAME  OTHER  NUMBER"), (18, "NAME  OTHER"), (3, "NAME  OTHER")],
)
def test_least_important_columns_are_dropped_when_there_is_no_room(width, heading):
    found = Columns(COLUMNS, [("a", "b", "1", "c")])
    out = io.StringIO()
    Console(file=out, width=width, soft_wrap=True).print(found)
    assert out.getvalue().split("\n")[0] == heading


def test_control_characters_and_markup_in_names_are_shown_literally():
    text = "\n".join(lines([("\x1b[31m\x9b2J", "[bold]x[/] :smile:", "1", "\u202eabc\n")], 80))
    assert r"\x1b[31m\x9b2J" in text
    assert "[bold]x[/] :smile:" in text
    assert r"\u202eabc\n" in text
    assert text.replace("\n", "").isprintable()


def test_a_table_of_ten_thousand_rows_prints_a_header_and_one_line_per_row():
    found = lines([(f"orders.{number}", "x", "1", "") for number in range(10_000)], 80)
    assert len(found) == 10_001


@pytest.mark.parametrize(
    ("number", "base", "text"),
    [
        (0, 1000, "0"),
        (99_999, 1000, "99999"),
        (100_000, 1000, "100K"),
        (12_345_678, 1000, "12.3M"),
        (999_999, 1000, "1000K"),
        (1024**3, 1024, "1.0G"),
        (10**30, 1000, "1000000000000E"),
    ],
)
def test_numbers_are_abbreviated_only_when_they_are_long(number, base, text):
    assert short(number, base=base) == text


def test_low_rates_get_one_decimal():
    assert [rate(one) for one in (None, 0, 0.25, 9.96, 12.4, 123_456)] == ["-", "0", "0.2", "10.0", "12", "123K"]


def test_sizes_have_binary_units_and_may_be_negative():
    sizes = (0, 0.5, 1023, 1024, -1536, 10 * 2**20, 2**50)
    assert [byte_size(one) for one in sizes] == ["0 B", "0.5 B", "1023 B", "1.0 KiB", "-1.5 KiB", "10 MiB", "1.0 PiB"]


def test_duration_shows_its_two_largest_units():
    assert [duration(one) for one in (-1, 7, 7505, 90_000)] == ["0s", "7s", "2h5m", "1d1h"]


def test_uptime_shows_its_two_largest_units():
    assert [uptime(one) for one in ("1y3d4h5m6s", "2h5m0s", "7s", "-")] == ["1y3d", "2h5m", "7s", "-"]
