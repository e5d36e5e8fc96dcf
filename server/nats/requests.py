"""Sends the server's requests to clients, such as liveness checks, and receives the replies on one wildcard inbox."""

import asyncio
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from server.nats.message import Message
from server.nats.outbox import Outbox

OnReply = Callable[[bytes | None], None]
"""Callback that is called once: with the first reply's payload, or with None after a timeout or "no responders"."""


@dataclass(slots=True)
class _PendingRequest:
    """A request that is waiting for its reply."""

    timeout_s: float
    on_reply: OnReply
    timer: asyncio.TimerHandle


def _always() -> bool:
    return True


class UnmatchedReplyHandler(Protocol):
    """Callback for messages on the inbox that match no pending request."""

    def __call__(self, token: bytes, *, is_no_responders: bool) -> None:
        """Handle one unmatched message. `token` is the last token of its subject."""


@dataclass(slots=True)
class Requests:
    """The server's requests to clients that are waiting for a reply.

    Each instance has a new inbox, so it gets no replies to requests from this node's earlier terms as leader.
    """

    outbox: Outbox
    loop: asyncio.AbstractEventLoop
    confirm: Callable[[], bool] = _always
    """Returns whether this node is still certain to be the leader, that is, whether its lease is valid (B401).

    Without the lease, client replies are not read. A request timeout is then ignored, and `resume` restarts it later.
    """
    inbox_prefix: str = field(default_factory=lambda: f"_INBOX.{secrets.token_hex(11)}")
    on_unmatched: UnmatchedReplyHandler | None = None
    _pending: dict[bytes, _PendingRequest] = field(default_factory=dict)
    _count: int = 0

    @property
    def subject(self) -> str:
        """The wildcard subject on which all replies arrive."""
        return f"{self.inbox_prefix}.*"

    def send(self, subject: str, payload: bytes, timeout_s: float, on_reply: OnReply) -> None:
        """Send a request. `on_reply` is called once, after `timeout_s` at the latest."""
        self._count += 1
        reply = f"{self.inbox_prefix}.{self._count}".encode()
        self._pending[reply] = _PendingRequest(
            timeout_s, on_reply, self.loop.call_later(timeout_s, self._expired, reply)
        )
        self.outbox.send(subject, payload, reply)

    def handle(self, message: Message) -> None:
        """Handle a message on the inbox. A "no responders" status from NATS counts as a missing reply (B51)."""
        request = self._pending.pop(message.subject, None)
        is_status = message.headers.startswith(b"NATS/1.0 503") and not message.payload
        if request is not None:
            request.timer.cancel()
            request.on_reply(None if is_status else message.payload)
        elif self.on_unmatched is not None:
            self.on_unmatched(message.subject.rpartition(b".")[2], is_no_responders=is_status)

    def resume(self) -> None:
        """Restart the timeouts of all pending requests, as no replies were read while the leader lease had lapsed."""
        for reply, request in self._pending.items():
            request.timer.cancel()
            request.timer = self.loop.call_later(request.timeout_s, self._expired, reply)

    def cancel_all(self) -> None:
        """Drop all pending requests without calling their callbacks. Called when leadership is lost."""
        for request in self._pending.values():
            request.timer.cancel()
        self._pending.clear()

    def _expired(self, reply: bytes) -> None:
        if self.confirm():
            self._pending.pop(reply).on_reply(None)
