"""Applies backpressure by pausing reads from NATS or refusing publishes.

`server/broker/ingest/backpressure.py` decides when. Reads also pause while the lease has lapsed (B401). The lease is
renewed, or the leadership ends, long before the NATS server would disconnect this node as a slow consumer.
"""

import asyncio
from dataclasses import dataclass, field
from typing import Final

from server.broker.ingest.backpressure import BackpressurePolicy, Intake
from server.broker.ingest.batches import Batches
from server.broker.publish_gate import PublishGate
from server.nats.connection import NatsConnection
from server.node.leader.shell import LeaderShell

RECHECK_S: Final = 0.1


@dataclass(slots=True)
class FlowControl:
    """Pauses and resumes reads from the NATS connection. The end of the leadership lifts any pause."""

    shell: LeaderShell
    loop: asyncio.AbstractEventLoop
    connection: NatsConnection
    batches: Batches
    publish_gate: PublishGate
    _policy: BackpressurePolicy = field(default_factory=BackpressurePolicy)
    _is_paused: bool = False
    _timer: asyncio.TimerHandle | None = None
    """While reads are paused, the timer that checks whether they can resume. A graceful shutdown does not cancel it."""

    def __post_init__(self) -> None:
        self.shell.at_end(self._resume)

    def update(self) -> None:
        """Apply or lift backpressure, after the size of the backlog or the validity of the lease (B401) has changed."""
        if self.shell.is_ended:
            return
        intake = self._policy.intake(self.batches.waiting_bytes, self.shell.monotonic_ns())
        self.publish_gate.set_full(intake is Intake.NO_PUBLISHES)

        may_read = not self.shell.is_suspended and intake is not Intake.NOTHING
        if may_read:
            self._resume()
        elif not self._is_paused:
            self._is_paused = True
            self.connection.pause_reading()
            self._timer = self.loop.call_later(RECHECK_S, self._recheck)

    def _resume(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self.connection.resume_reading()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _recheck(self) -> None:
        # The timer is set first, so that `update` cancels it if reading resumes.
        self._timer = self.loop.call_later(RECHECK_S, self._recheck)
        self.update()
