"""Workers whose database fails while an operator has paused them, run against the real core.

The workers are those of `poisoned`, and so is the verdict: exactly the poison messages become dead letters.
"""

import json
from dataclasses import dataclass
from typing import Final

import pytest
from hypothesis import strategies as st

from server.protocol.subjects import Subjects
from tests.model.poisoned import Run, Scenario, Worker
from tests.support.leader.harness import CLUSTER_ID

RELOAD_TICKS: Final = 3
"""How long `max_deliveries` is unset."""


@dataclass(frozen=True)
class Outage:
    """A period in which no message can be processed, and all services of the channel `foo` are paused."""

    first_tick: int
    ticks: int
    sends_naks: bool = False
    """Whether the workers reject the messages that they still have. Otherwise they leave them unacknowledged."""
    has_reload: bool = False
    """Whether the operator removes `max_deliveries` at the start of the pause, and then restores it."""
    has_failover: bool = False
    """Whether the server crashes just before the resume."""


outages = st.builds(
    Outage,
    first_tick=st.integers(1, 12) | st.integers(1, 200),
    ticks=st.integers(RELOAD_TICKS + 2, 150),
    sends_naks=st.booleans(),
    has_reload=st.booleans(),
    has_failover=st.booleans(),
)


class PausedRun(Run):
    def __init__(self, scenario: Scenario, outage: Outage, patches: pytest.MonkeyPatch) -> None:
        super().__init__(scenario, patches)
        self.outage = outage
        self.disruptions += 1 + outage.has_reload + outage.has_failover
        self.services = sorted(place for place in self.places if place[0] == "foo")

    def _tick(self, tick: int) -> None:
        outage = self.outage
        elapsed = tick - outage.first_tick
        if elapsed == 0:
            self._pause()
        if outage.has_reload and elapsed in (0, RELOAD_TICKS):
            self.attempts.blur()  # the deliveries on other channels need not count either
            self.core.reload(max_deliveries=self.scenario.max_deliveries if elapsed else 0)
        if outage.has_failover and elapsed == outage.ticks - 1:
            self._restart(is_crash=True)
        if elapsed == outage.ticks:
            self._resume()
        super()._tick(tick)

    def _pause(self) -> None:
        for place in self.services:
            self.core.set_paused(place, is_paused=True)
            self._confirm()
            self.pauses.paused.add(place)
            self.attempts.excuse(place)

    def _resume(self) -> None:
        self._take_events()
        for place in self.services:
            self.pauses.resume(place, self.core.wall_ns())
            self.core.set_paused(place, is_paused=False)
            self._confirm()

    def _confirm(self) -> None:
        self._take_events()
        answer = self.answers.pop("r.pause")
        assert b'"result"' in answer, answer

    def _process(self, worker: Worker, inbox: str, tick: int) -> None:
        buffer = worker.handlers[inbox].buffer
        if self._place(worker, buffer[0].subject) not in self.pauses.paused:
            super()._process(worker, inbox, tick)
            return

        seq = buffer.popleft().sequence
        if self.outage.sends_naks:
            self.attempts.restart_behind(inbox, seq)
            self.attempts.rejected(inbox, seq, is_final=False)
            nak = {"action": "nak", "client": worker.client_id, "channel": "foo", "inbox": inbox, "sequence": seq}
            self.core.feed(self.core.leader.message(Subjects(CLUSTER_ID).ping, json.dumps(nak).encode(), "r.nak"))


def check_outage(scenario: Scenario, outage: Outage) -> None:
    """Raise DisagreementError if a paused service is sent a message, or a healthy message becomes a dead letter."""
    with pytest.MonkeyPatch.context() as patches:
        run = PausedRun(scenario, outage, patches)
        try:
            run.check()
        finally:
            run.core.close()
