"""The losses that are recorded if JetStream loses the last messages of a deleted channel."""

import asyncio
from types import SimpleNamespace

import pytest

from server.extensions.jetstream.copying import lost_end
from server.extensions.jetstream.records.binding import Binding

TIME = "2023-11-14T22:30:00Z"


@pytest.mark.spec("O727")
@pytest.mark.parametrize(
    ("offset", "start", "named"),
    [(0, 1, [6, 8]), (6, 1, [1, 2]), (-10, 19, []), (-10, 18, [18, 18]), (2, 5, [5, 6])],
)
def test_lost_messages_with_an_earlier_offset_are_counted_but_not_named(monkeypatch, caplog, offset, start, named):
    async def probe(*_arguments):
        return SimpleNamespace(timestamp_ns=0)

    monkeypatch.setattr(lost_end, "probe", probe)
    state = {"first_seq": 1, "last_seq": 5, "messages": 5, "last_ts": TIME}
    info = {"config": {"name": "A"}, "created": TIME, "state": state}
    last = 8 - offset
    remains = Binding("A", offset, start).remains({}, "A", last + 1, last, end=8, time_ns=1)

    result = asyncio.run(lost_end.checked(None, info, remains))

    assert (result.lost, list(result.lost_ranges)) == (3, named)
    assert "messages 6 to 8" in caplog.text
