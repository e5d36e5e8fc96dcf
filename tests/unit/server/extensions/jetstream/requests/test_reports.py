"""The status requests, with mirrors whose checks the test controls."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import pytest

from server.broker.channels import ChannelBridge
from server.config.models.jetstream import JetStreamOptions
from server.extensions.data_api.service import DataApi
from server.extensions.jetstream.requests.commands import handlers
from server.extensions.jetstream.requests.reports import (
    CHECK_TIMEOUT_S,
    CHECKING_MAX,
    NOT_CONNECTED,
    PAGE_MAX,
    TIMED_OUT,
)
from server.protocol.bridge_status import BridgeStatus
from tests.support.leader import harness as leader_harness
from tests.support.leader.data_requests import answers, ask, send
from tests.support.leader.harness import leading

VERB = "read.jetstream.status"


@dataclass
class FakeMirror:
    """A mirror whose lag becomes known when it is checked."""

    name: str
    hangs: bool = False
    lag: int = 0

    def bridge_status(self) -> BridgeStatus:
        return BridgeStatus(
            channel=self.name, stream=self.name, direction="to", last_sequence=0, lag=self.lag, trouble=""
        )

    async def refresh(self) -> None:
        if self.hangs:
            await asyncio.Event().wait()
        self.lag = 5


@pytest.fixture
def bridge(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Yield a fake bridge with a `leader`, mirrors (`copies`) and a `connection`. It replies once `started` is set."""
    bridge: Any = SimpleNamespace(copies=[], connection=SimpleNamespace(is_connected=True), started=asyncio.Event())
    bridge.started.set()

    def build(port: Any) -> list[DataApi]:
        port.connect(ChannelBridge(), None)
        extension = SimpleNamespace(port=port, jetstream=SimpleNamespace(link=bridge), complete=bridge.started.wait)
        extension.mirrors_and_sources = lambda: bridge.copies
        extension.runners = extension
        return [DataApi(port, handlers(extension))]

    monkeypatch.setattr(leader_harness, "build_extensions", build)
    with leading(jetstream=JetStreamOptions(mirror=("m.*", "m.0001", "z.>"))) as bridge.leader:
        yield bridge


@pytest.mark.spec("O750")
def test_pages_list_every_mirror_once_and_the_entries_that_match_none(bridge: Any) -> None:
    names = [f"m.{number:04}" for number in range(PAGE_MAX + 2)]
    bridge.copies += map(FakeMirror, reversed(names))
    first = ask(bridge.leader, VERB)
    second = ask(bridge.leader, VERB, after=first["copies"][-1]["channel"])
    assert [(page["is_cut"], page["unmatched"]) for page in (first, second)] == [(True, []), (False, ["z.>"])]
    assert [(row["channel"], row["lag"]) for row in first["copies"] + second["copies"]] == [(one, 5) for one in names]


@pytest.mark.spec("O750")
@pytest.mark.parametrize("hanging", [1, CHECKING_MAX])
def test_mirror_whose_check_times_out_is_reported_and_does_not_block_the_others(bridge: Any, hanging: int) -> None:
    bridge.copies += (FakeMirror(f"m.{number:04}", hangs=number < hanging) for number in range(20))
    send(bridge.leader, VERB)
    assert answers(bridge.leader) == []
    bridge.leader.loop.move(CHECK_TIMEOUT_S)
    (answer,) = answers(bridge.leader)
    troubles = [row["trouble"] for row in answer["result"]["copies"]]
    assert troubles == ([TIMED_OUT] + [""] * 19 if hanging == 1 else [TIMED_OUT] * 20)
    assert answer["result"]["is_stalled"] == (hanging == CHECKING_MAX)


@pytest.mark.spec("O750")
def test_status_does_not_wait_if_checks_are_off_or_jetstream_is_disconnected(bridge: Any) -> None:
    bridge.copies.append(FakeMirror("m.1", hangs=True))
    assert [row["trouble"] for row in ask(bridge.leader, VERB, check=False)["copies"]] == [TIMED_OUT]
    bridge.connection.is_connected = False
    assert [row["trouble"] for row in ask(bridge.leader, VERB)["copies"]] == [NOT_CONNECTED]


@pytest.mark.spec("O750")
def test_a_new_leader_reports_only_when_it_has_all_mirrors(bridge: Any) -> None:
    bridge.started.clear()
    send(bridge.leader, VERB)
    bridge.copies.append(FakeMirror("m.1"))
    bridge.leader.loop.call_soon(bridge.started.set)
    bridge.leader.loop.run()
    assert [len(answer["result"]["copies"]) for answer in answers(bridge.leader)] == [1]
