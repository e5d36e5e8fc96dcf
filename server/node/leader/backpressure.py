"""Applies backpressure by pausing reads from NATS or refusing publishes.

`server/broker/ingest/backpressure.py` decides when. Reads also pause while the lease has lapsed (B401). The lease is
renewed, or the leadership ends, long before the NATS server would disconnect this node as a slow consumer.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from server.broker.ingest.backpressure import BackpressurePolicy, Intake
from server.broker.ingest.batches import Batches
from server.broker.ingest.lease_gate import LeaseGate
from server.broker.requests.publish import PublishGate
from server.nats.connection import NatsConnection

RECHECK_S: Final = 0.1
"""The interval between checks of whether paused reading should resume, in seconds."""


@dataclass(slots=True)
class FlowControl:
    """Applies backpressure on the leader by pausing and resuming reads from the NATS connection.

    When this node stops being the leader, any pause is lifted.
    """

    connection: NatsConnection
    lease: LeaseGate
    batches: Batches
    gate: PublishGate
    loop: asyncio.AbstractEventLoop
    monotonic_ns: Callable[[], int]
    _patience: BackpressurePolicy = field(default_factory=BackpressurePolicy)
    _is_paused: bool = False
    _is_over: bool = False
    _timer: asyncio.TimerHandle | None = None
    """The timer for the next recheck. It is set only while reading is paused."""

    def update(self) -> None:
        """Apply or lift backpressure: pause or resume reading from NATS, and refuse or accept publishes.

        This is called when the amount of data waiting to be proposed or the validity of the leader lease (B401)
        changes.
        """
        if self._is_over:
            return
        intake = self._patience.intake(self.batches.waiting_bytes, self.monotonic_ns())
        self.gate.set_full(intake is Intake.NO_PUBLISHES)
        if self.lease.is_open and intake is not Intake.NOTHING:
            self._resume()
        elif not self._is_paused:
            self._is_paused = True
            self.connection.pause_reading()
            self._timer = self.loop.call_later(RECHECK_S, self._recheck)

    def end(self) -> None:
        """Resume reading and ignore further updates, because the leadership has ended."""
        self._is_over = True
        self._resume()

    def _resume(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self.connection.resume_reading()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _recheck(self) -> None:
        self._timer = self.loop.call_later(RECHECK_S, self._recheck)
        self.update()
