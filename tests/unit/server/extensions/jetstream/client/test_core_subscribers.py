"""The check for core NATS subscribers, with servers that the integration tests do not have."""

import json
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from server.extensions.jetstream.client import core_subscribers
from server.extensions.jetstream.client.api import JetStreamError

pytestmark = [pytest.mark.spec("O1303"), pytest.mark.asyncio]

FROM_CLIENT, FROM_ROUTE = {"type": "in", "kind": 0}, {"type": "in", "kind": 1}
TO_ROUTE = {"type": "eg", "kind": 1}


class Link:
    """Answers each write with `reports`."""

    def __init__(self, version: tuple[int, ...], *reports: dict[str, object]) -> None:
        self.connection = SimpleNamespace(version=version)
        self.reports = reports
        self.writes = 0

    def listen(self, _subject: str, callback: Callable[[bytes, str], None]) -> None:
        self.callback = callback

    def unsubscribe(self, _sid: None) -> None:
        pass

    def write(self, _frames: object) -> bool:
        self.writes += 1
        for report in self.reports:
            self.callback(json.dumps(report).encode(), "")
        return True


async def test_no_trace_is_sent_to_a_server_that_would_deliver_it(caplog: pytest.LogCaptureFixture) -> None:
    link = Link((2, 10, 29))
    await core_subscribers.require_none(link, "a")
    assert (link.writes, "before 2.11" in caplog.text) == (0, True)


async def test_report_of_another_server_may_arrive_first() -> None:
    remote = {"events": [FROM_ROUTE, {"type": "eg", "kind": 0, "sub": "a"}]}
    link = Link((2, 11, 0), {"events": [FROM_ROUTE]}, {"hops": 2, "events": [FROM_CLIENT, TO_ROUTE, TO_ROUTE]}, remote)
    with pytest.raises(JetStreamError, match='subscribes to "a"'):
        await core_subscribers.require_none(link, "a")


@pytest.mark.parametrize(
    "report",
    [{"hops": 1, "events": [FROM_CLIENT, TO_ROUTE]}, {"events": [FROM_CLIENT, TO_ROUTE | {"error": "not supported"}]}],
)
async def test_silence_is_an_error_only_from_the_own_server(
    report: dict[str, object], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(core_subscribers, "REQUEST_TIMEOUT_S", 0)
    await core_subscribers.require_none(Link((2, 11, 0), report), "a")
    assert "Another NATS server does not show" in caplog.text

    with pytest.raises(JetStreamError, match="does not answer a trace"):
        await core_subscribers.require_none(Link((2, 11, 0)), "a")
