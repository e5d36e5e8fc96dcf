"""Parsing of times that operators type."""

import json
import logging
import time
from datetime import UTC, datetime

import pytest

from server.admin.access.times import AmbiguousError, parse_sequence, parse_time_ns, time_advice
from server.monitoring.json_text import rfc3339
from server.runtime.logs.output import JsonFormatter, LineFormatter

NOW = 1_700_000_000_000_000_000


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("90m", NOW - 5400 * 10**9),
        ("0s", NOW),
        ("now", NOW),
        ("-1h30m", NOW - 5400 * 10**9),
        ("--1h", None),
        ("-+1h", None),
        ("-1", None),
        ("0", None),
        ("20231114", int(datetime(2023, 11, 14).astimezone(UTC).timestamp()) * 10**9),
        ("2023W462T22:13:20Z", NOW),
        ("2023-11-14@23:13:20+01:00:00", NOW),
        ("2023-11-14T22:13:20Z", NOW),
        ("2023-11-14 23:13:20.5+01:00", NOW + 5 * 10**8),
        ("2023-11-14T22:13:20.123456789Z", NOW + 123_456_789),
        ("2023-11-14 22:13:20.000001 UTC", NOW + 1000),
        ("2023/11/14 23:13:20.5 +01:00", NOW + 5 * 10**8),
        ("20231114T221320Z", NOW),
        ("2023-11-14+01:00", None),
        ("2023-11-14T08.5", None),
        ("2023-11-14T22:13:20.1234567891Z", NOW + 123_456_000),
        ("2023-02-30", None),
        ("01/02/2023", None),
        ("Nov 14 22:13:20", None),
        ("+5m", None),
        (" ", None),
        ("1,000", None),
        ("2023-11-14", int(datetime(2023, 11, 14).astimezone(UTC).timestamp()) * 10**9),
        ("1969-01-01", 0),
        ("yesterday", None),
        ("", None),
        ("10", None),
    ],
)
def test_dates_times_and_relative_times_are_parsed(text: str, expected: int | None) -> None:
    assert parse_time_ns(text, NOW) == expected


@pytest.fixture
def central_europe(monkeypatch):
    """A local zone with daylight saving time."""
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.spec("O651")
@pytest.mark.usefixtures("central_europe")
def test_printed_timestamps_parse_back_to_the_same_instant():
    """Times from tables, JSON output and both log formats can be passed back as arguments."""
    for zone in (UTC, None):
        assert parse_time_ns(rfc3339(NOW + 999_999_999, zone), NOW) == NOW + 999_999_999
    record = logging.makeLogRecord({"created": NOW / 10**9 + 0.25, "levelno": logging.INFO, "msg": "text"})
    as_json = json.loads(JsonFormatter(pid=1, logtime=True).format(record))["time"]
    as_text = " ".join(LineFormatter(pid=1, logtime=True).format(record).split()[1:3])
    assert parse_time_ns(as_json, NOW) == parse_time_ns(as_text, NOW) == NOW + 250_000_000


@pytest.mark.spec("O651")
@pytest.mark.usefixtures("central_europe")
@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("2023-10-29T02:30", r"twice: append \+02:00 or \+01:00"),
        ("2023/10/29 02:30:00.000000", "twice"),
        ("2023-03-26T02:30", "skipped"),
    ],
)
def test_a_time_in_a_daylight_saving_change_needs_an_offset(text, reason):
    with pytest.raises(AmbiguousError, match=reason):
        parse_time_ns(text, NOW)
    assert parse_time_ns(f"{text}+02:00", NOW) == parse_time_ns(f"{text}+01:00", NOW) - 3600 * 10**9


@pytest.mark.spec("O650")
def test_digits_are_a_sequence_even_if_they_look_like_a_date():
    assert [parse_sequence(text) for text in ("0", "007", "20260331", "seq:20260331")] == [0, 7, 20260331, 20260331]
    assert {parse_sequence(text) for text in ("", " 7", "+7", "1_000", "1,000", "1.000", "\u0667")} == {None}


@pytest.mark.spec("O949")
def test_advice_spells_a_number_as_the_time_that_it_resembles():
    for text in ("1700000000", "1700000000000", "1700000000000000", "1700000000000000000", "1700000000.0"):
        assert parse_time_ns(time_advice(text).split()[-1], 0) == NOW
    assert time_advice("20231114").endswith("write 2023-11-14")
    assert time_advice("202311140830").endswith("write 2023-11-14T08:30:00")
    assert {time_advice(text) for text in ("4711", "20231399", "9999999999", str(2**63 - 1), "seq:1700000000")} == {""}
