"""Sends the server's requests to clients, such as liveness checks, and receives the replies on one wildcard inbox."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from server.broker.shell import Cancellable, Shell
from server.nats.reader import Message

OnReply = Callable[[bytes | None], None]
"""Callback that is called once: with the first reply's payload, or with None after a timeout or "no responders"."""


class UnmatchedReplyHandler(Protocol):
    """Receives the messages on the inbox that match no pending request. `Probes` implements it."""

    def handle(self, token: bytes, *, is_no_responders: bool) -> None:
        """Handle one unmatched message. `token` is the last token of its subject."""


@dataclass(slots=True)
class OutgoingRequests:
    """The server's requests that are waiting for a reply."""

    shell: Shell
    inbox_prefix: str
    unmatched: UnmatchedReplyHandler
    _pending: dict[bytes, tuple[Callable[[Message | None], None], Cancellable]] = field(default_factory=dict)
    """The callback and the timeout of each request, by its reply subject. After a timeout, the callback gets None."""
    _count: int = 0

    @property
    def subject(self) -> str:
        return f"{self.inbox_prefix}.*"

    def send(self, subject: str, payload: bytes, timeout_s: float, on_reply: OnReply, *, is_own: bool = False) -> None:
        """Send a request. `on_reply` is called once, unless the leadership ends first.

        See `OutputBuffer.send` for `is_own`.
        """

        def finish(message: Message | None) -> None:
            on_reply(None if message is None or _is_no_responders(message) else message.payload)

        self.shell.output.send(subject, payload, self._expect(timeout_s, finish), is_own=is_own)

    def check_no_responders(self, subject: str, timeout_s: float, done: Callable[[bool], None]) -> None:
        """Send an empty request. `done` receives whether NATS has reported that nobody subscribes to `subject`."""
        reply = self._expect(timeout_s, lambda message: done(message is not None and _is_no_responders(message)))
        self.shell.output.send(subject, b"", reply)

    def _expect(self, timeout_s: float, finish: Callable[[Message | None], None]) -> bytes:
        """Register a request, and return its reply subject."""
        self._count += 1
        reply = f"{self.inbox_prefix}.{self._count}".encode()
        timer = self.shell.set_timeout(timeout_s, partial(self._expired, reply))
        self._pending[reply] = (finish, timer)
        return reply

    def handle(self, message: Message) -> None:
        """Handle a message on the inbox. A "no responders" status from NATS counts as a missing reply (B51)."""
        request = self._pending.pop(message.subject, None)
        if request is not None:
            finish, timer = request
            timer.cancel()
            finish(message)
        else:
            _, _, token = message.subject.rpartition(b".")
            self.unmatched.handle(token, is_no_responders=_is_no_responders(message))

    def _expired(self, reply: bytes) -> None:
        finish, _ = self._pending.pop(reply)
        finish(None)


def _is_no_responders(message: Message) -> bool:
    return message.headers.startswith(b"NATS/1.0 503") and not message.payload
