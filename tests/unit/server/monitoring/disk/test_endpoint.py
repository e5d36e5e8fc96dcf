"""When `/streaming/diskz` measures and samples."""

import json
import threading
from dataclasses import replace

import pytest

from server.monitoring.disk import endpoint, report
from server.monitoring.endpoints.query import QueryError
from tests.support.monitoring.source import STANDALONE
from tests.unit.server.monitoring.disk_harness import GrowingNode

pytestmark = pytest.mark.asyncio


@pytest.mark.spec("O990")
async def test_requests_share_one_measurement_of_a_hanging_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    thawed, calls = threading.Event(), []

    def measure(*_directories: object) -> tuple[list[object], str]:
        calls.append(thawed.wait(60))
        return [], ""

    monkeypatch.setattr(endpoint, "measure", measure)
    monkeypatch.setattr(endpoint, "WAIT_S", 0)
    disk = endpoint.DiskEndpoint(GrowingNode().source, int)
    for _ in range(3):
        with pytest.raises(QueryError, match="still being measured"):
            await disk.respond("")
    thawed.set()
    monkeypatch.setattr(endpoint, "WAIT_S", 60)
    for _ in range(3):
        assert json.loads("".join((await disk.respond("")).body))["notes"] == [report.NOT_OPEN]
    assert calls == [True]


@pytest.mark.spec("O991")
@pytest.mark.parametrize("cause", ["disconnected", "lagging", "copying", "snapshot"])
async def test_catching_up_is_not_growth(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint, "WAIT_S", 60)
    node = GrowingNode()
    disk = endpoint.DiskEndpoint(node.source, lambda: node.now_s * 10**9)

    async def rate_after(count: int) -> float | None:
        node.publish("orders", count)
        node.now_s += 10
        await disk.sample_channels()
        return json.loads("".join((await disk.respond("channel=orders")).body))["channels"][0]["growth_bytes_per_s"]

    assert [await rate_after(10), await rate_after(10)] == [None, 1000]
    if cause == "snapshot":
        node.source.known = replace(node.state)
    else:
        lag = 10**6 if cause == "lagging" else 0
        node.source.process = replace(STANDALONE, is_in_sync=cause != "disconnected", lag_entries=lag)
        node.state.is_incomplete = cause == "copying"
        assert await rate_after(0) is None
        node.source.process, node.state.is_incomplete = STANDALONE, False
    assert [await rate_after(10**6), await rate_after(10)] == [None, 1000]
