"""The order in which mirrors write."""

import asyncio

import pytest

from server.extensions.jetstream.copying import write_turns
from server.extensions.jetstream.copying.write_turns import WriteTurns

pytestmark = [pytest.mark.spec("O1600"), pytest.mark.asyncio]


class Writers:
    """Mirrors that keep their turn until they are cancelled."""

    def __init__(self, names: str) -> None:
        self.turns = WriteTurns(is_serial=True)
        self.started = ""
        self.tasks = {name: asyncio.create_task(self._write(name)) for name in names}

    async def _write(self, name: str) -> None:
        async with self.turns.turn(name, is_urgent=name.isupper()):
            self.started += name
            await asyncio.Event().wait()

    async def settled(self, cancelled: str = "") -> str:
        for name in cancelled:
            self.tasks[name].cancel()
        for _ in range(20):
            await asyncio.sleep(0)
        return self.started


async def test_one_mirror_writes_at_a_time_unless_somebody_waits_for_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_turns, "TURN_MAX_S", 3600)
    writers = Writers("abcdE")
    assert await writers.settled() == "aE"

    for name in "acc":
        writers.turns.hurry(name)
    assert await writers.settled() == "aEc"
    assert await writers.settled(cancelled="Ec") == "aEc"
    assert await writers.settled(cancelled="a") == "aEcb"
    assert await writers.settled(cancelled="b") == "aEcbd"
    await writers.settled(cancelled="d")


async def test_write_that_is_not_answered_does_not_stall_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_turns, "TURN_MAX_S", 0)
    writers = Writers("abc")
    assert await writers.settled() == "abc"
    await writers.settled(cancelled="abc")
