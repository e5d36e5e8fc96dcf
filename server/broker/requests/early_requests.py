"""With partitioning, buffers requests that arrive before their client's connect is applied (B143, O473).

Every server replies to a connect, and the client proceeds after the first reply. At that point this server may not have
read or applied the connect yet. The client's requests then wait for at most one second and are retried in order. They
do not delay other clients.

When a publish or ping times out, the client's further ones are refused without waiting, so that a lost client cannot
fill the buffer. A client ID outlives its connection, however, and the timeout of one connection must not fail the
requests of the next (O1435). Subscribe, close and connect requests therefore always wait their own second, and so do
publishes that name only a client ID while a connect with that ID is in progress.
"""

from collections import OrderedDict
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

from server.broker.shell import Cancellable, Shell
from stan_common.memory_budget import scaled

CONNECT_WAIT_NS: Final = 1_000_000_000
"""Maximum time that a request waits for its client's connect (B143, B425)."""

REFUSED_MAX: Final = 256
"""The most clients that are remembered as having timed out, so that their requests fail without waiting (B143)."""

REFUSED_KEY_MAX: Final = 256
"""The longest client ID or connection ID that is remembered as having timed out. It bounds the memory use."""

HELD_MAX_BYTES: Final = scaled(16 * 1024 * 1024, at_least=4 * 1024 * 1024)
"""Maximum total size of the buffered requests. A request that does not fit is refused immediately."""

REQUEST_BYTES: Final = 1024
"""Overhead that is counted for each buffered request in addition to its payload."""

Key = str | bytes
"""The identifier by which a request refers to its client: a client ID (str) or a connection ID (bytes)."""


@dataclass(frozen=True, slots=True)
class _HeldRequest:
    key: Key
    size: int
    due_ns: int
    retry: Callable[[], None]
    refuse: Callable[[], None]
    channel: str
    always_waits: bool


@dataclass(slots=True)
class EarlyRequests:
    """Buffers requests that arrive before their client's connect has been applied, in order of arrival."""

    shell: Shell
    connecting: Container[Key]
    """A live view of the client IDs whose connect is in progress."""
    _held: OrderedDict[int, _HeldRequest] = field(default_factory=OrderedDict)
    """The requests by arrival number. A plain dict becomes slow when entries are removed from its front."""
    _numbers: dict[Key, dict[int, None]] = field(default_factory=dict)
    """The arrival numbers of each client's requests, as an ordered set."""
    _refused: dict[Key, None] = field(default_factory=dict)
    """The clients whose publish or ping has timed out, oldest first."""
    _bytes: int = 0
    _count: int = 0
    """The arrival number of the latest request."""
    _timer: Cancellable | None = None

    def __post_init__(self) -> None:
        self.shell.at_end(self._numbers.clear)  # a connect may still be reported as applied, but nothing is retried

    def hold(
        self,
        key: Key,
        payload_bytes: int,
        *,
        retry: Callable[[], None],
        refuse: Callable[[], None],
        always_waits: bool = False,
        channel: str = "",
    ) -> None:
        """Buffer a request. Call `retry` when its client is registered, or `refuse` when the wait times out.

        `refuse` is called immediately if the buffer is full, or if the client has timed out before. A request with
        `always_waits` is not affected by the timeouts of other requests, and its own timeout affects no others.
        """
        size = payload_bytes + REQUEST_BYTES
        may_wait = always_waits or key in self.connecting or key not in self._refused
        if not may_wait or self._bytes + size > HELD_MAX_BYTES:
            refuse()
            return

        self._count += 1
        due_ns = self.shell.monotonic_ns() + CONNECT_WAIT_NS
        self._held[self._count] = _HeldRequest(key, size, due_ns, retry, refuse, channel, always_waits)
        self._numbers.setdefault(key, {})[self._count] = None
        self._bytes += size
        self._start_timer()

    def registered(self, client_id: str, conn_id: bytes) -> None:
        """Retry the buffered requests of a newly registered client, before any later request of that client."""
        numbers: list[int] = []
        for key in (client_id, conn_id):
            self._refused.pop(key, None)
            numbers += self._numbers.pop(key, ())

        # Requests name their client by either key, so sorting restores their order of arrival.
        for number in sorted(numbers):
            self._take(number).retry()
        if numbers:
            self.shell.finish_soon()  # a retried publish is otherwise not answered until the next read

    def retry_channel(self, channel: str) -> None:
        """Retry the buffered requests for one channel in order, although their clients are not registered.

        This is for a channel that is moving away. All are retried at once, so that later requests cannot overtake them.
        """
        numbers = [number for number, held in self._held.items() if held.channel == channel]
        for number in numbers:
            self._take_one(number).retry()

    @property
    def is_holding(self) -> bool:
        return bool(self._held)

    def is_wanted(self, key: Key) -> bool:
        """Return whether requests with this client ID or connection ID are waiting, or have timed out."""
        return key in self._numbers or key in self._refused

    def refuse(self, key: Key) -> None:
        """Refuse all buffered requests with this client ID or connection ID now."""
        for number in self._numbers.pop(key, ()):
            self._take(number).refuse()

    def _take(self, number: int) -> _HeldRequest:
        held = self._held.pop(number)
        self._bytes -= held.size
        return held

    def _take_one(self, number: int) -> _HeldRequest:
        """Remove a request, and leave the other requests of its client waiting."""
        held = self._take(number)
        del self._numbers[held.key][number]
        if not self._numbers[held.key]:
            del self._numbers[held.key]
        return held

    def _start_timer(self) -> None:
        """Set the timer for the oldest request, which is the first to time out, unless a timer is set."""
        if self._timer is None and self._held:
            oldest = next(iter(self._held.values()))
            delay_ns = max(oldest.due_ns - self.shell.monotonic_ns(), 0)
            self._timer = self.shell.call_later(delay_ns / 1e9, self._expire)

    def _expire(self) -> None:
        """Refuse the requests that have timed out. After a publish or ping, remember its client as having timed out."""
        self._timer = None
        now_ns = self.shell.monotonic_ns()
        late: list[_HeldRequest] = []
        while self._held:
            number, oldest = next(iter(self._held.items()))
            if oldest.due_ns > now_ns:
                break
            if oldest.always_waits or oldest.key in self.connecting:
                late.append(self._take_one(number))
                continue

            # The client's later publishes and pings fail with it, so that no immediate refusal overtakes theirs.
            failing = [later for later in self._numbers[oldest.key] if not self._held[later].always_waits]
            late += map(self._take_one, failing)
            if len(oldest.key) <= REFUSED_KEY_MAX:
                self._refused[oldest.key] = None
            if len(self._refused) > REFUSED_MAX:
                del self._refused[next(iter(self._refused))]

        self._start_timer()
        for held in late:
            held.refuse()
