"""Maintains one connection to NATS: reconnects indefinitely, resubscribes, and drops writes while disconnected.

A subject is *refused* or *denied* if the NATS server does not let this connection use it. NATS answers a PING after all
earlier lines, so a PONG confirms that they were processed. Received bytes go unparsed to `InputReceiver.on_data`, which
passes control lines (such as PING or -ERR) back to `on_control`.

`on_connected` is called after the SUB lines were written and before the first `on_data` of that transport.
`on_disconnected` is called after its last `on_data`. `on_closed` is called once, as the very last callback. Callbacks
must not block.
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any, Final, NotRequired, TypedDict

from server.clock import monotonic_ns
from server.config.nats_urls import QueueGroupMode
from server.errors import NatsUnavailableError
from server.runtime.signals import SIGNAL_SPREAD_S
from stan_common.memory_budget import scaled
from stan_common.rate_limit import RateLimit

from . import control
from .address import Address, candidates, discovered, parse
from .dial import NO_SERVERS, DialError, DialResult, Security, dial
from .lines import frame, pub_head, sub_line
from .optional_subjects import OptionalSubjects
from .queue_groups import QueueGroups, version_of
from .refusals import Refusals
from .subscriptions import NatsSubscriptions
from .wire import InputReceiver, Wire

RECONNECT_WAIT_S: Final = 0.25
"""Seconds between two attempts to reconnect, each of which tries every known NATS server once (O243)."""

WRITE_HIGH_WATER: Final = scaled(8 * 1024 * 1024, at_least=256 * 1024)
"""High-water mark of the write buffer, in bytes. With asyncio's default of 64 KiB, writing would pause constantly."""

WRITE_BUFFER_MAX: Final = 256 * 1024 * 1024
"""Size of the write buffer above which writes are dropped. At this point the NATS server has stopped reading."""

UNJOINED_MIN_BYTES: Final = 256 * 1024
"""The size from which a part of a write gets its own system call, which is cheaper than concatenating the parts."""

PING_INTERVAL_S: Final = 20.0

UNRESPONSIVE_S: Final = 5.0
"""Monitoring reports the NATS server as unresponsive if it sends nothing for this long after a periodic ping."""

MISSED_PINGS_MAX: Final = 2
"""Number of consecutive ping intervals without any received byte after which the connection is dropped as stale."""

FIRST_PONG_S: Final = 5.0
"""Timeout for the first bytes from the NATS server after the handshake.

It detects a connection that the server closed just after the handshake, before this side had installed its asyncio
protocol. That close would otherwise go unnoticed.
"""

CLOSE_TIMEOUT_S: Final = 2.0

DEFAULT_MAX_PAYLOAD: Final = 1024 * 1024
"""Maximum message size until a NATS server announces its own limit, in bytes. This is the NATS default."""

REPEAT_INTERVAL_NS: Final = 10_000_000_000


logger = logging.getLogger(__name__)


class ConnectOptions(TypedDict):
    """The keyword arguments that all NATS connections of a process have in common."""

    servers: Sequence[str]
    security: Security
    follows_announced: bool
    on_closed: Callable[[str], None]
    stops_with_nats: NotRequired[Callable[[], bool]]


class NatsConnection:
    """A connection called `name` to any one of `servers` (URLs). All methods must run on the event loop's thread.

    The constructor raises ConfigError if a URL is invalid.
    """

    def __init__(  # noqa: PLR0913  # independent settings and callbacks
        self,
        *,
        name: str,
        servers: Sequence[str],
        receiver: InputReceiver,
        on_connected: Callable[[], None],
        on_disconnected: Callable[[str], None] | None,
        on_closed: Callable[[str], None] | None,
        on_writable: Callable[[], None] | None,
        security: Security,
        follows_announced: bool = True,
        reply_probe_subject: str = "",
        queue_groups: QueueGroupMode = "never",
        stops_with_nats: Callable[[], bool] | None = None,
    ) -> None:
        """Create the connection without connecting.

        With `follows_announced`, the connection also reconnects to servers that the configured ones announce. This is
        turned off for the embedded server, because it is restarted anyway, and nodes that depend on each other's
        embedded servers would fail together.

        `reply_probe_subject` is a sample of the subjects on which this server sends replies. If publishing to it is not
        permitted, that is treated like a refused subscription.

        `queue_groups` decides whether subscriptions may use NATS queue groups to exclude messages published earlier.

        `stops_with_nats` is given for the embedded server, which can get the same stop signal as this process. It
        returns whether this process is stopping, in which case a lost connection is not logged (O1237).
        """
        self.name = name
        self._configured = tuple(parse(url) for url in servers)
        self._security = security
        self._receiver = receiver
        self._on_connected = on_connected
        self._on_disconnected = on_disconnected
        self._on_closed = on_closed
        self._on_writable = on_writable
        self._follows_announced = follows_announced
        self._stops_with_nats = stops_with_nats
        self._discovered: tuple[Address, ...] = ()
        self._queue_groups = QueueGroups(queue_groups)
        self._subscriptions = NatsSubscriptions(self._queue_groups)
        self._has_warned_of_queues = False
        self._answers_on = reply_probe_subject
        self._refusals = Refusals()
        self.optional_subjects = OptionalSubjects()
        self._permissions_changed = asyncio.Event()
        """Set when the NATS server may have started to permit a subject that it denied. It wakes `wait_permitted`."""
        self._dial_result: DialResult | None = None
        self._transport: asyncio.Transport | None = None
        self._wire: Wire | None = None
        """The asyncio protocol of `_transport`. Both are None exactly while the connection is down."""
        self._lost: asyncio.Future[None] | None = None
        self._pongs: deque[asyncio.Future[None] | None] = deque()
        """The waiter, if any, of each unanswered PING. It is empty while the connection is down."""
        self._timer: asyncio.TimerHandle | None = None
        self._ping_interval_s = PING_INTERVAL_S
        self._missed_pings = 0
        self._pinged_s: float | None = None
        """The event loop's time at which the oldest unanswered periodic ping was sent."""
        self._writing_paused = False
        self._reading_paused = False
        self._max_payload = DEFAULT_MAX_PAYLOAD
        self.version: tuple[int, ...] = ()
        """The version of the NATS server, or () before the first connection."""
        self._reconnect_task: asyncio.Task[None] | None = None
        self._next_attempt_s = 0.0
        """The event loop's time before which no reconnect is attempted, even if the last one succeeded."""
        self._clients_moving: asyncio.TimerHandle | None = None
        """This timer runs for `RECONNECT_WAIT_S` after a loss, while that server's other clients find the next one."""
        self._closing = False
        self._log_limit = RateLimit(REPEAT_INTERVAL_NS)

    @property
    def is_unresponsive(self) -> bool:
        """Return whether the NATS server has sent nothing for `UNRESPONSIVE_S` after a periodic ping."""
        if self._wire is None or self._wire.has_received or self._reading_paused or self._pinged_s is None:
            return False
        return asyncio.get_running_loop().time() - self._pinged_s >= UNRESPONSIVE_S

    @property
    def is_connected(self) -> bool:
        return self._transport is not None

    @property
    def is_writable(self) -> bool:
        """Whether to deliver: the connection is up, its write buffer has room, and clients have had time to follow.

        A message for a subscriber that is still reconnecting would be lost until its ack wait expires.
        """
        return self._transport is not None and not self._writing_paused and self._clients_moving is None

    @property
    def uses_queue_groups(self) -> bool:
        return self._queue_groups.are_used

    @property
    def max_payload(self) -> int:
        """The largest message that the NATS server accepts, in bytes. It can change with every connect and INFO."""
        return self._max_payload

    @property
    def connected_url(self) -> str:
        """The URL of the current NATS server, with credentials redacted. Empty while disconnected."""
        return self._dial_result.address.shown if self._dial_result is not None and self.is_connected else ""

    @property
    def client(self) -> str:
        """The client ID and IP address under which NATS logs and monitors this connection. Empty while disconnected."""
        info = self._dial_result.info if self._dial_result is not None and self.is_connected else {}
        return " ".join(f"{name}={info[name]}" for name in ("client_id", "client_ip") if name in info)

    @property
    def refusal(self) -> str:
        """The NATS server's error if it currently denies a subscription or the replies to clients, otherwise ""."""
        return self._refusals.first_error

    def set_security(self, security: Security) -> None:
        """Use new credentials and TLS settings from the next reconnect on.

        Subjects that the NATS server has denied are retried now, because its permissions may have changed too.
        """
        self._security = security
        if self._transport is not None:
            self._ping(self._retry_refused())

    async def connect(self) -> None:
        """Connect for the first time. From then on, the connection reconnects by itself until `close`.

        This first attempt is not retried. If it fails, it raises NatsUnavailableError with the message of O241 or the
        NATS server's reason.
        """
        assert self._reconnect_task is None, "connect only once"
        await self._dial_any()
        self._reconnect_task = asyncio.get_running_loop().create_task(self._keep_connected(), name=f"nats {self.name}")

    def shorten_timeouts(self) -> None:
        """Prepare for shutdown: drop the connection if the NATS server sends nothing for `CLOSE_TIMEOUT_S`.

        This limits how long any task waits for an unresponsive NATS server.
        """
        self._ping_interval_s = CLOSE_TIMEOUT_S / MISSED_PINGS_MAX
        if self._transport is not None and self._wire is not None and self._timer is not None:
            self._timer.cancel()
            self._wire.has_received = True  # the timeout starts now
            self._tick()

    async def close(self) -> None:
        """Flush the write buffer, waiting at most `CLOSE_TIMEOUT_S`, and disconnect. Idempotent.

        It first waits up to the same time for a PONG. Closing a socket with unread data resets the connection, and the
        NATS server then loses any data that it has not read yet.
        """
        if self._transport is not None and not self._closing:
            self.resume_reading()
            with suppress(TimeoutError, NatsUnavailableError):
                async with asyncio.timeout(CLOSE_TIMEOUT_S):
                    await self.barrier()
        if self._reconnect_task is not None and not self._reconnect_task.done():
            self._reconnect_task.cancel()
            await asyncio.wait((self._reconnect_task,))
        await self._shut_down("closed")

    def write(self, parts: Sequence[bytes | memoryview]) -> bool:
        """Send the concatenated `parts` in one write. Return False, and send nothing, while disconnected (B236).

        Nothing is sent either while over `WRITE_BUFFER_MAX` bytes are buffered. `is_writable` turns false long before.
        """
        transport = self._transport
        if transport is None or transport.is_closing():
            return False
        if self._writing_paused and transport.get_write_buffer_size() > WRITE_BUFFER_MAX:
            return False
        transport.write(b"".join(parts))
        return True

    def write_large(self, parts: Sequence[bytes | memoryview]) -> None:
        """Send `parts` without copying the large ones. All are dropped if disconnected or the write buffer is full."""
        transport = self._transport
        if transport is None or transport.get_write_buffer_size() > WRITE_BUFFER_MAX:
            return
        for is_large, run in groupby(parts, key=lambda part: len(part) >= UNJOINED_MIN_BYTES):
            for data in run if is_large else [b"".join(run)]:
                if not transport.is_closing():
                    transport.write(data)

    def subscribe(self, subject: str, *, only_new: bool = False) -> int:
        """Subscribe now and after every reconnect. Return the subscription ID that appears in MSG lines.

        Await `barrier` to be sure that NATS has the subscription. `only_new` excludes earlier messages that are still
        in transit between NATS servers, if this connection uses queue groups. Raises SubjectError.
        """
        sid, line = self._subscriptions.add(subject, only_new=only_new)
        self.write((line,))
        return sid

    def unsubscribe(self, sid: int) -> None:
        """Remove a subscription. Messages in flight may still arrive. Raises KeyError for an unknown ID."""
        self._refusals.discard(self._subscriptions.remove(sid))
        self._permissions_changed.set()
        self.write((b"UNSUB %d\r\n" % sid,))

    async def barrier(self) -> None:
        """Wait until the NATS server has processed everything that was written before the call. There is no timeout.

        Raises NatsUnavailableError if the connection is down or is lost during the wait.
        """
        if self._transport is None:
            raise NatsUnavailableError(f"connection {self.name!r} is down")
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._ping(waiter)
        await waiter

    async def wait_permitted(self) -> None:
        """Wait, across reconnects, until NATS permits all of this connection's subscriptions and replies to clients."""
        while True:
            self._permissions_changed.clear()
            with suppress(NatsUnavailableError):
                await self.barrier()
                if not self._refusals.first_error:
                    return
            await self._permissions_changed.wait()

    def pause_reading(self) -> None:
        """Stop reading from the socket until `resume_reading`. The pause also applies after a reconnect."""
        self._reading_paused = True
        if self._wire is not None:
            self._wire.pause_reading()

    def resume_reading(self) -> None:
        self._reading_paused = False
        if self._wire is not None:
            self._wire.resume_reading()

    def on_control(self, line: bytes) -> None:
        """Handle a line from NATS that does not begin a message, such as PING or -ERR. `line` has no CRLF.

        Raises ProtocolError if it is invalid. If that error propagates out of `on_data`, the connection reconnects.
        """
        match control.verb(line):
            case control.Verb.PING:
                self.write((control.PONG,))
            case control.Verb.PONG:
                waiter = self._pongs.popleft() if self._pongs else None
                if waiter is not None and not waiter.done():
                    waiter.set_result(None)
            case control.Verb.INFO:
                self._apply_info(control.info(line))
            case control.Verb.ERROR:
                self._on_server_error(control.fault(line))
            case control.Verb.OK:
                pass  # not requested, and carries no information

    # Callbacks for Wire.

    def writing_paused(self) -> None:
        self._writing_paused = True

    def writing_resumed(self) -> None:
        self._writing_paused = False
        self._notify_if_writable()

    def _clients_moved(self) -> None:
        self._clients_moving = None
        self._notify_if_writable()

    def _notify_if_writable(self) -> None:
        if self.is_writable and self._on_writable is not None:
            self._on_writable()

    def transport_lost(self, reason: str) -> None:
        """Mark the connection as down. Tasks that wait for NATS to confirm their writes get NatsUnavailableError."""
        assert self._lost is not None
        self._transport = self._wire = None
        self._refusals.clear()  # all subjects are requested again after the reconnect
        if self._timer is not None:
            self._timer.cancel()
        if self._clients_moving is not None:
            self._clients_moving.cancel()
        self._clients_moving = asyncio.get_running_loop().call_later(RECONNECT_WAIT_S, self._clients_moved)
        while self._pongs:
            waiter = self._pongs.popleft()
            if waiter is not None and not waiter.done():
                waiter.set_exception(NatsUnavailableError(f"connection {self.name!r} is down", reasons=(reason,)))
        try:
            if not self._closing:
                if self._stops_with_nats is None:
                    self._log_loss(reason)
                else:
                    asyncio.get_running_loop().call_later(SIGNAL_SPREAD_S, self._log_loss, reason)
                if self._on_disconnected is not None:
                    self._on_disconnected(reason)
        finally:
            self._lost.set_result(None)

    def _log_loss(self, reason: str) -> None:
        if self._stops_with_nats is None or not self._stops_with_nats():
            logger.error('connection "%s" has been disconnected: %s', self.name, reason)

    # Connecting.

    async def _keep_connected(self) -> None:
        """Reconnect whenever the transport is lost. An unexpected exception is logged and closes the connection."""
        try:
            while True:
                assert self._lost is not None
                assert self._dial_result is not None
                await asyncio.shield(self._lost)
                await self._dial_result.close()
                await self._reconnect()
        except Exception as error:
            logger.exception('connection "%s" failed with an internal error and will not reconnect', self.name)
            await self._shut_down(f"{type(error).__name__}: {error}")

    async def _reconnect(self) -> None:
        loop = asyncio.get_running_loop()
        if len(candidates(self._configured, self._discovered)) == 1:
            # There is no other server to move to, and this one needs time to restart or to finish a reload.
            self._next_attempt_s = loop.time() + RECONNECT_WAIT_S

        while True:
            await asyncio.sleep(self._next_attempt_s - loop.time())
            try:
                await self._dial_any()
            except NatsUnavailableError as error:
                if self._log_limit.admit("reconnect", monotonic_ns()) is not None:
                    logger.warning('connection "%s" is still down: %s', self.name, "; ".join(error.reasons))
            else:
                logger.info('connection "%s" reconnected to NATS Server at "%s"', self.name, self.connected_url)
                return
            finally:
                self._next_attempt_s = loop.time() + RECONNECT_WAIT_S

    async def _dial_any(self) -> None:
        """Try the known servers in random order until one connects. Raises NatsUnavailableError if all fail."""
        servers = candidates(self._configured, self._discovered)
        random.shuffle(servers)
        if self._dial_result is not None:
            # The server that was lost comes last, because an attempt takes a whole timeout if its host is down.
            lost = self._dial_result.address
            servers.sort(key=lambda address: address.url == lost.url)

        text, reasons = NO_SERVERS, []
        for address in servers:
            try:
                result = await dial(address, self.name, self._security)
            except DialError as error:
                reasons.append(f"{address.shown}: {error}")
                if not error.is_refused:
                    text = str(error)
            else:
                await self._take_over(result)
                return
        raise NatsUnavailableError(text, reasons=reasons)

    async def _take_over(self, result: DialResult) -> None:
        transport = result.transport
        wire = Wire(transport, self._receiver, self)
        rest = await result.take_over(wire)  # does not yield, so no data arrives before on_connected
        loop = asyncio.get_running_loop()
        transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        if self._reading_paused:
            wire.pause_reading()
        self._lost = loop.create_future()
        self._dial_result = result
        self._wire = wire
        self._transport = transport
        self._writing_paused = False
        self._apply_info(result.info)
        self._queue_groups.connected(
            result.info, url_count=len(self._configured), is_embedded=not self._follows_announced
        )
        self._send_subscriptions(self._subscriptions.subjects)
        self._ping(None)
        self._missed_pings = MISSED_PINGS_MAX - 1
        self._pinged_s = None
        self._timer = loop.call_later(FIRST_PONG_S, self._tick)
        self._permissions_changed.set()
        self._on_connected()
        if rest:
            wire.data_received(rest)
        wire.has_received = False

    def _apply_info(self, info: Mapping[str, Any]) -> None:
        self.version = version_of(info)
        max_payload = info.get("max_payload")
        if isinstance(max_payload, int) and max_payload > 0:
            self._max_payload = max_payload
        urls = info.get("connect_urls")
        if isinstance(urls, list) and self._dial_result is not None and self._follows_announced:
            self._discovered = discovered(urls, self._dial_result.address)

    async def _shut_down(self, reason: str) -> None:
        if self._closing:
            return
        self._closing = True
        if self._transport is not None and self._lost is not None:
            self._transport.close()
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_TIMEOUT_S):
                    await asyncio.shield(self._lost)
        if self._wire is not None:
            self._wire.abort(reason)
        if self._dial_result is not None:
            await self._dial_result.close()
        if self._on_closed is not None:
            self._on_closed(reason)

    # While connected.

    def _ping(self, waiter: asyncio.Future[None] | None) -> None:
        assert self._transport is not None
        self._pongs.append(waiter)
        self._transport.write(control.PING)

    def _tick(self) -> None:
        """Send the periodic ping, or drop the connection if NATS has sent nothing for `MISSED_PINGS_MAX` intervals."""
        assert self._wire is not None
        self._missed_pings = 0 if self._wire.has_received or self._reading_paused else self._missed_pings + 1
        if self._missed_pings >= MISSED_PINGS_MAX:
            self._wire.abort("nats: stale connection")
            return
        if not self._missed_pings:
            self._pinged_s = asyncio.get_running_loop().time()
        self._wire.has_received = False
        # Ping even while reading is paused: a write is then the only way to detect a closed connection.
        self._ping(self._retry_refused())
        self._timer = asyncio.get_running_loop().call_later(self._ping_interval_s, self._tick)

    def _on_server_error(self, fault: control.ErrorLine) -> None:
        assert self._wire is not None
        if (sid := fault.revoked_queue_sid) is not None:  # a reload; an ordinary subscription may still be permitted
            if sid in self._subscriptions.subjects:
                self.write((sub_line(self._subscriptions.subjects[sid], sid, only_new=True),))
            return
        if fault.denies_new_queue:  # `sub_line` has also requested an ordinary subscription, which has its own errors
            if not self._has_warned_of_queues:
                self._has_warned_of_queues = True
                logger.warning(
                    'connection "%s" may not use a queue group on "%s": allow all queue names there, or a publish '
                    "that a slow NATS route delays past a failover or a channel move can be stored twice",
                    self.name,
                    fault.subject,
                )
            return
        if fault.denies_publish and self.optional_subjects.note_denial(fault.subject):
            return
        suppressed = self._admit(fault)
        if suppressed is not None:
            logger.error(
                "Asynchronous error on connection %s, subject %s: nats: %s%s",
                self.name,
                fault.subject or "-",
                fault.text,
                f" ({suppressed} similar ones not shown)" if suppressed else "",
            )
        if not fault.is_harmless:
            self._wire.abort(f"nats: {fault.text}")

    def _admit(self, fault: control.ErrorLine) -> int | None:
        """Decide whether to log an error from the NATS server, and record the subject if it is a permission error.

        Returns None if the error must not be logged, and otherwise the number of similar errors that were suppressed. A
        denied subscription or reply subject is logged only once. Other errors are rate limited.
        """
        subject = fault.subject
        is_subscribed = not subject or subject in self._subscriptions.subjects.values()
        if not (fault.denies_subscription and is_subscribed) and not (
            fault.denies_publish and subject == self._answers_on
        ):
            return self._log_limit.admit(fault.kind, monotonic_ns())
        is_new = self._refusals.add(subject, fault.text)
        return 0 if is_new else None

    def _retry_refused(self) -> asyncio.Future[None] | None:
        """Retry the subjects that the NATS server denied, since it does not announce changes of permissions.

        Return a future for the next PONG, or None if nothing is refused. A subject is permitted if no new error for it
        precedes that PONG.
        """
        self.optional_subjects.denied.clear()
        if not self._refusals.first_error:
            return None
        self._send_subscriptions(self._refusals.begin_retry(self._subscriptions.subjects))
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiter.add_done_callback(self._on_retry_confirmed)
        return waiter

    def _on_retry_confirmed(self, waiter: asyncio.Future[None]) -> None:
        if waiter.exception() is not None:  # the connection was lost before the PONG
            return
        for subject in self._refusals.end_retry():
            verb = "publish" if subject == self._answers_on else "subscribe"
            logger.info('connection "%s" may now %s to "%s"', self.name, verb, subject or ">")
        self._permissions_changed.set()

    def _send_subscriptions(self, sids: Iterable[int]) -> None:
        """Send SUB lines for `sids`, and check that this connection may publish replies to clients.

        The check is an empty message to a sample reply subject. The NATS server returns an error if that is denied.
        """
        lines = [self._subscriptions.line(sid) for sid in sids]
        if self._answers_on:
            lines.append(frame(pub_head(self._answers_on), b""))
        self.write(lines)
