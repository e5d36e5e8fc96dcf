"""Runs one side of one channel move: takes its events in turn, and carries out the actions of `protocol.TABLE`."""

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from server.broker.loading import until_loaded
from server.broker.requests.partition import Diversion
from server.broker.requests.transfer import ChannelTransfer
from server.broker.shell import Cancellable
from server.cluster.subjects import moves_subject
from server.errors import RequestError
from server.extensions.moves import moves_pb2 as pb
from server.extensions.moves.protocol import TABLE, VERSION, MoveEvent, MoveId, MoveStage, record_of, stage_of
from server.extensions.port import BrokerPort
from store.entries.operations import Operation
from store.machine.state import Channel, Refusal

logger = logging.getLogger(__name__)

RETRY_S: Final = 0.25

RESTART_S: Final = 5.0

WAITING_MAX: Final = 32
"""Maximum number of messages that wait while an action runs. Further ones are dropped, and their sender retries."""


@dataclass(slots=True)
class Side:
    """The base class of the donor and the recipient. Nothing in it needs to survive a leader change."""

    port: BrokerPort
    transfer: ChannelTransfer
    move: MoveId
    trouble: str = ""
    """The error that delays the move on this side."""
    heard_ns: int = field(default=0, kw_only=True)
    """The monotonic time of the other side's last message, or else of this side's start."""
    _events: deque[tuple[MoveEvent, pb.Envelope, Callable[[], None] | None]] = field(default_factory=deque)
    _wake: Callable[[None], None] | None = None
    _timer: Cancellable | None = None

    @property
    def channel(self) -> Channel:
        return self.port.state.channels[self.move.channel]

    @property
    def stage(self) -> MoveStage:
        group = self.port.options.cluster_group
        return stage_of(self.move, group, record_of(self.port.state, self.move.channel, group))

    @property
    def peer(self) -> str:
        return self.move.recipient if self.port.options.cluster_group == self.move.donor else self.move.donor

    def is_over(self) -> bool:
        """Return whether nothing is left to do until another message arrives. If so, stop diverting requests."""
        raise NotImplementedError

    def diverts_to(self, diversion: Diversion | None) -> bool:
        """Return whether `diversion` receives the channel's requests. The channel's next move replaces it."""
        return diversion is not None and self.transfer.diversions.get(self.move.channel) is diversion

    def start(self, on_over: Callable[[], object]) -> None:
        self.heard_ns = self.port.shell.monotonic_ns()
        name = f'Moving channel "{self.move.channel}" from group "{self.move.donor}" to "{self.move.recipient}"'
        self.port.shell.start(partial(self._run, on_over), name, retry_s=RESTART_S)

    def post(
        self, event: MoveEvent, message: pb.Envelope | None = None, then: Callable[[], None] | None = None
    ) -> None:
        """Queue an event. `then` is called once it has been handled."""
        if event < MoveEvent.START:
            self.heard_ns = self.port.shell.monotonic_ns()
        if event >= MoveEvent.START or len(self._events) < WAITING_MAX:
            self._events.append((event, message or pb.Envelope(), then))
        if self._wake is not None:
            self._wake(None)

    async def _run(self, on_over: Callable[[], object]) -> None:
        while self._events or not self.is_over():
            if not self._events:
                if self._timer is None:
                    self.set_timer(RETRY_S)
                await self.port.shell.wait(partial(setattr, self, "_wake"))
                continue
            event, message, then = self._events.popleft()
            try:
                await until_loaded(self.port.shell, partial(self._act, event, message))
            except RequestError as error:
                if self.trouble != error.wire_text:
                    self.trouble = error.wire_text
                    text = 'Cannot move channel "%s" from group "%s" yet: %s'
                    logger.warning(text, self.move.channel, self.move.donor, self.trouble)
            if then is not None:
                then()
        if self._timer is not None:
            self._timer.cancel()
        on_over()

    async def _act(self, event: MoveEvent, message: pb.Envelope) -> None:
        """Run the action for `event`. It is rerun after waiting for the database, so it must read before it writes."""
        if (action := TABLE.get((self.stage, event))) is not None:
            await getattr(self, action)(message)

    def set_timer(self, delay_s: float) -> None:
        def fire() -> None:
            self._timer = None
            self.post(MoveEvent.TIMER)

        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.port.shell.call_later(delay_s, fire)

    def send(self, event: MoveEvent, **fields: Any) -> None:
        message = pb.Envelope(version=VERSION, move=self.move.message(), event=event, **fields)
        self.port.send(moves_subject(self.port.options.cluster_id, self.peer), message.SerializeToString(), is_own=True)

    def error(self, text: str) -> RequestError:
        return RequestError(text, field="channel", value=self.move.channel)

    async def until_done(self, begin: Callable[..., object], *arguments: object) -> None:
        """Call `begin` with `arguments` and a callback, and raise RequestError if the callback receives a refusal."""
        if isinstance(result := await self.port.shell.wait(partial(begin, *arguments)), Refusal):
            raise self.error(result.text)

    async def commit(self, operation: Operation) -> None:
        await self.until_done(self.port.propose, operation)
