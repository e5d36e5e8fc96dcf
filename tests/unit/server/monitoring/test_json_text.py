"""Writing JSON, timestamps and uptimes in the original's format."""

import json
import time
from datetime import UTC, timedelta, timezone

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.monitoring.json_text import array, close_object, encode, more_fields, next_key, open_object, rfc3339, uptime
from server.monitoring.response import Fragment

SECOND_NS = 10**9
MOMENT_NS = 1_932_452_430 * SECOND_NS
EAST = timezone(timedelta(hours=2))


@pytest.mark.spec("O324")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", '""'),
        ("foo.bar", '"foo.bar"'),
        ("foo.>", '"foo.\\u003e"'),
        ("<a href='x'>&amp;", "\"\\u003ca href='x'\\u003e\\u0026amp;\""),
        ("\u2028\u2029", '"\\u2028\\u2029"'),
        ('"\\/', '"\\"\\\\/"'),
        ("\n\r\t\b\f", '"\\n\\r\\t\\b\\f"'),
        ("\x00\x1b\x7f", '"\\u0000\\u001b\x7f"'),
        ("caf\u00e9 \U0001f600 \ufffd", '"caf\u00e9 \U0001f600 \ufffd"'),
    ],
)
def test_strings_are_escaped_as_in_go(text, expected):
    assert encode(text) == expected


@given(st.text())
def test_escaped_strings_round_trip(text):
    assert json.loads(encode(text)) == text


@pytest.mark.parametrize(
    ("value", "expected"), [(True, "true"), (2**64, "18446744073709551616"), (-1, "-1"), (0.1, "0.1"), (50.0, "50.0")]
)
def test_numbers_and_booleans_are_exact(value, expected):
    assert encode(value) == expected


@pytest.mark.spec("O324")
def test_keys_are_escaped_and_newlines_in_strings_are_not_indented():
    assert encode({"a.>": "x\ny"}, "  ") == '{\n    "a.\\u003e": "x\\ny"\n  }'


@pytest.mark.spec("O306")
@pytest.mark.parametrize("pad", ["", "    "])
def test_objects_have_a_field_on_each_line(pad):
    fields = {"a": 1, "b": {"x": [1, 2]}, "c": []}
    expected = json.dumps(fields, indent=2).replace("\n", "\n" + pad)
    assert encode(fields, pad) == expected
    parts = (open_object({"a": 1}, pad), more_fields({"b": fields["b"]}, pad), next_key("c", pad), "[]")
    assert "".join(parts) + close_object(pad) == expected


@pytest.mark.spec("O306")
@pytest.mark.parametrize("values", [[], [7], [7, 8, 9]])
def test_arrays_have_an_item_on_each_line(values):
    items = [[Fragment(str(value)[:1], 0), Fragment("", 0)] for value in values]
    assert "".join(part.text for part in array(items, "")) == json.dumps(values, indent=2)


@pytest.mark.spec("O311")
def test_array_items_are_generated_lazily():
    made = []

    def items():
        for number in range(3):
            made.append(number)
            yield [Fragment(str(number), 0)]

    parts = array(items(), "")
    assert next(parts).text == "[\n  "
    assert made == [0]


@pytest.mark.spec("O309")
@pytest.mark.parametrize(
    ("part_ns", "fraction"),
    [
        (0, ""),
        (1, ".000000001"),
        (123_456_789, ".123456789"),
        (500_000_000, ".5"),
        (10_000_000, ".01"),
        (999_999_990, ".99999999"),
        (100_000, ".0001"),
    ],
)
def test_fractional_seconds_have_no_trailing_zeros(part_ns, fraction):
    assert rfc3339(MOMENT_NS + part_ns, EAST) == f"2031-03-28T10:20:30{fraction}+02:00"


@pytest.mark.spec("O309")
@pytest.mark.parametrize(
    ("offset", "expected"),
    [
        (timedelta(0), "2031-03-28T08:20:30Z"),
        (timedelta(hours=-3, minutes=-30), "2031-03-28T04:50:30-03:30"),
        (timedelta(hours=5, minutes=45), "2031-03-28T14:05:30+05:45"),
        (timedelta(hours=-8), "2031-03-28T00:20:30-08:00"),
    ],
)
def test_zone_is_written_as_an_offset_or_z(offset, expected):
    assert rfc3339(MOMENT_NS, timezone(offset)) == expected


@pytest.mark.spec("O309")
@pytest.mark.parametrize(
    ("zone", "expected"), [("UTC", "2031-03-28T08:20:30Z"), ("XYZ-2", "2031-03-28T10:20:30+02:00")]
)
def test_default_zone_is_local_time(monkeypatch, zone, expected):
    monkeypatch.setenv("TZ", zone)
    time.tzset()
    try:
        assert rfc3339(MOMENT_NS, None) == expected
    finally:
        monkeypatch.undo()
        time.tzset()


def test_times_before_the_epoch_are_exact():
    assert rfc3339(-1, UTC) == "1969-12-31T23:59:59.999999999Z"


MINUTE, HOUR, DAY = 60, 3600, 86_400
YEAR = 365 * DAY


@pytest.mark.spec("O320")
@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        (0, "0s"),
        (5, "5s"),
        (MINUTE, "1m0s"),
        (MINUTE + 2, "1m2s"),
        (HOUR - 1, "59m59s"),
        (HOUR, "1h0m0s"),
        (HOUR + 2 * MINUTE + 3, "1h2m3s"),
        (DAY + 10, "1d0h0m10s"),
        (DAY + 2 * HOUR + 3 * MINUTE + 4, "1d2h3m4s"),
        (YEAR - 1, "364d23h59m59s"),
        (YEAR, "1y0d0h0m0s"),
        (YEAR + 2 * DAY + 3 * HOUR + 4 * MINUTE + 5, "1y2d3h4m5s"),
    ],
)
def test_uptime_has_whole_seconds_and_no_leading_zero_units(seconds, expected):
    assert uptime(seconds * SECOND_NS) == expected
    assert uptime(seconds * SECOND_NS + SECOND_NS - 1) == expected


def test_negative_uptime_is_shown_as_zero():
    assert uptime(-1) == "0s"
