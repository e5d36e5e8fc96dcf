"""The life cycle that every extension implements, and the port through which it reaches the broker.

An extension exists for one leadership. The broker and the leader's life cycle know it only as an `Extension`, and it
knows them only as a `BrokerPort`.
"""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

from server.broker.ingest.batches import Batches, Done
from server.broker.ingest.core import Core
from server.broker.outgoing_requests import Requests
from server.broker.requests.administration import Administration
from server.broker.requests.channels import Channels
from server.broker.requests.partition import Partition
from server.broker.requests.publish import PublishGate
from server.broker.shell import Shell
from server.config.channel_limits import EffectiveLimits
from server.config.model import Options
from server.nats.message import Message
from server.nats.outbox import Outbox
from server.protocol.data_api import Request
from server.protocol.stan_pb2 import PubMsg
from store.entries.operations import Operation
from store.machine.state import Refusal, Result
from store.store import Store

T = TypeVar("T")

Respond: TypeAlias = Callable[[T | Refusal], None]
"""The callback that replies to a data API request with its result."""

Handlers: TypeAlias = dict[type[Request[Any]], Callable[[Any, Respond[Any]], None]]
"""The handler for each type of data API request. It calls `Respond` once, now or later, or raises RequestError."""


def replying(done: Respond[T], reply: Callable[[], T]) -> Done:
    """Return a callback for the result of an operation, which passes on a refusal, and otherwise `reply()`."""
    return lambda result: done(result if isinstance(result, Refusal) else reply())


class Extension:
    """A feature outside the STAN protocol. The leader calls these methods once each, in this order.

    The leadership can end at any point, so `stop` may follow any of the others, or none. The methods that return steps
    are run in time slices.
    """

    def data_handlers(self, _port: "BrokerPort", /) -> Handlers:
        """Return the handlers of the extension's own data API requests. This is called only if the API is enabled."""
        return {}

    def recover(self) -> Iterator[None]:
        """Restore whatever must be in place before the first client request arrives."""
        return iter(())

    def listen(self) -> None:
        """Subscribe to the extension's subjects. The broker has recovered its channels and subscriptions."""

    def start(self) -> Iterator[None]:
        """Start the background work. The broker has also recovered its clients."""
        return iter(())

    def stop(self) -> None:
        """Stop the background work, because the leadership is ending. A graceful shutdown calls this twice."""


@dataclass(frozen=True, slots=True)
class BrokerPort:
    """Everything that an extension may do: read the state, propose, append, listen, and observe applied entries."""

    options: Options
    store: Store
    """The replicated state and the stored messages. Extensions only read it, and change it with `propose`."""
    shell: Shell
    admin: Administration
    """The changes that involve more than a log entry, such as deleting a channel or closing a client."""
    _core: Core
    _batches: Batches
    _channels: Channels
    _gate: PublishGate
    _partition: Partition | None
    _outbox: Outbox
    _requests: Requests
    listen: Callable[[str, Callable[[Message], None]], object]
    """Passes the NATS messages on a subject to a handler until the leadership ends, but only under a valid lease."""
    observe: Callable[[Callable[[int], None]], None]
    """Registers a callback for applied entries. It receives the ID of each channel that has new messages to read."""

    # ---- reading

    @property
    def max_payload(self) -> int:
        """The size limit of a message or a reply, in bytes."""
        return self._core.max_payload

    @property
    def has_ended(self) -> bool:
        """Whether the leadership has ended, so that nothing can be proposed or appended any more."""
        return self._batches.is_stopped

    def serves(self, name: str) -> bool:
        """Return whether this server is responsible for the channel. Without partitioning, it always is."""
        return self._partition is None or self._partition.has(name)

    def limits_of(self, name: str) -> EffectiveLimits:
        """Return the configured limits of an existing channel."""
        return self._channels.limits_of(name)

    # ---- writing

    def propose(self, operation: Operation, done: Done | None = None) -> None:
        """Add `operation` to the log, after everything proposed or appended so far. `done` receives its result."""
        self._batches.add(operation, done)

    async def commit(self, operation: Operation) -> Result:
        """Propose `operation`, and return its result once it is applied or refused."""
        applied: asyncio.Future[Result] = self._batches.loop.create_future()
        self.propose(operation, lambda result: None if applied.done() else applied.set_result(result))
        return await applied

    def append(self, name: str, reply: str, data: bytes) -> None:
        """Publish a message to a channel. Raises RequestError if a client's publish would be refused.

        The caller must propose an operation before it yields to the event loop. That operation is in the same log entry
        as the message, so its result tells whether the message was stored.
        """
        channel = self._gate.storable(PubMsg(subject=name, reply=reply, data=data), name)
        self._batches.publish(channel, reply, data)

    # ---- NATS

    def send(self, subject: str | bytes, payload: bytes, reply: bytes = b"") -> None:
        """Send a NATS message. Does nothing if `subject` is empty."""
        self._outbox.send(subject, payload, reply)

    async def request(self, subject: str, payload: bytes, timeout_s: float) -> bytes | None:
        """Send a NATS request, and return the reply, or None if there is none in time."""
        answered: asyncio.Future[bytes | None] = self._batches.loop.create_future()
        self._requests.send(
            subject, payload, timeout_s, lambda answer: None if answered.done() else answered.set_result(answer)
        )
        return await answered
