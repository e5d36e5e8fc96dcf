"""Measures how many messages and bytes each client publishes, per second and in total (O940, O941).

The parser adds each publish to its client's tally, which covers the current period. A rate covers that period and the
previous one, even if the client connected later. The rates of all clients are therefore comparable, and a new client
with one message does not seem to be the busiest. The totals grow by a whole period when it ends, so they add no work
per message.

Clients are identified by their ID, so that an application that connects for each message has one rate.
"""

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from server.broker.ingest.tally import Tally
from server.broker.shell import Shell
from server.config.units import SECOND_NS
from server.protocol.stan_pb2 import PubMsg
from server.runtime.time_slices import clear_in_steps
from stan_common.memory_budget import scaled
from store.machine.state import State

PERIOD_S: Final = 10

METER_BYTES: Final = 500
"""The approximate memory of a closed client's meter, without its ID, which has no length limit (B60)."""

CLOSED_MAX_BYTES: Final = scaled(4 * 1024 * 1024, at_least=256 * 1024)
"""The memory for the meters of closed clients. Beyond it, the oldest are merged into one meter without a name."""

Rate = tuple[float, float]
"""Messages per second and bytes per second."""


class PublishReading(NamedTuple):
    """A client's rates and totals at one moment. The defaults describe a client that has not published."""

    rate: Rate = (0.0, 0.0)
    total_msgs: int = 0
    total_bytes: int = 0
    first_publish_ns: int | None = None
    """The wall clock time of the first publish that the totals include."""


@dataclass(slots=True)
class PublishMeter:
    """One client's publishes."""

    client_id: str
    since_ns: int
    """The monotonic time from which the rate counts."""
    first_publish_ns: int | None = None
    """The wall clock time from which the totals count."""
    tally: Tally = field(default_factory=Tally)
    """The publishes of the current period. The next two fields have those of the previous one."""
    previous_count: int = 0
    previous_size: int = 0
    ended_count: int = 0
    """The publishes of all periods that have ended, including the previous one."""
    ended_size: int = 0

    def read(self, now_ns: int) -> PublishReading:
        total_msgs = self.ended_count + self.tally.count
        total_bytes = self.ended_size + self.tally.size
        return PublishReading(self.rate(now_ns), total_msgs, total_bytes, self.first_publish_ns)

    def rate(self, now_ns: int) -> Rate:
        seconds = _span_s(self.since_ns, now_ns)
        count = self.previous_count + self.tally.count
        size = self.previous_size + self.tally.size
        return count / seconds, size / seconds

    def merge(self, other: PublishMeter) -> None:
        """Add the rate of `other` to this meter's. The totals of a merged meter are not reported."""
        self.tally.count += other.tally.count
        self.tally.size += other.tally.size
        self.previous_count += other.previous_count
        self.previous_size += other.previous_size


class PublishRates:
    """The meters of the clients that have published during this leadership.

    The parser caches the tallies of connected clients, so a meter may only be dropped after its client has closed.
    """

    def __init__(self, state: State, shell: Shell) -> None:
        self._state = state
        self._shell = shell
        self._since_ns = self._period_ns = 0
        """The monotonic times at which the previous and the current period began."""
        self._connected: dict[str, PublishMeter] = {}
        self._closed: OrderedDict[str, PublishMeter] = OrderedDict()
        """The meters of the clients that have not published since they closed, in the order of their close."""
        self._closed_bytes = 0
        self.unnamed = PublishMeter("", 0)
        """The publishes of the closed clients that exceeded CLOSED_MAX_BYTES."""

    def start(self) -> None:
        self._since_ns = self._period_ns = self.unnamed.since_ns = self._shell.monotonic_ns()
        self._shell.call_later(PERIOD_S, self._end_period)

    def ensure_tally(self, message: PubMsg) -> Tally:
        """Return the tally of the client that sent `message` (B91), or a throwaway one if it is not registered.

        The client is found by its connection ID, or by its client ID if the message has none. If it has no meter yet,
        it gets that of a closed connection with the same client ID, or else a new one.
        """
        conn_id = message.connID
        if conn_id:
            client = self._state.clients_by_conn_id.get(conn_id)
        else:
            client = self._state.clients.get(message.clientID)
        if client is None:
            return Tally()

        client_id = client.client_id
        meter = self._connected.get(client_id)
        if meter is None:
            if client_id in self._closed:
                meter = self._take_closed(client_id)
            else:
                meter = PublishMeter(client_id, self._since_ns, self._shell.wall_ns())
            self._connected[client_id] = meter
        return meter.tally

    def client_closed(self, client_id: str) -> None:
        """Keep the meter of a client whose close has been applied, until its rate has fallen to 0."""
        meter = self._connected.pop(client_id, None)
        if meter is None:
            return
        self._closed[client_id] = meter
        self._closed_bytes += METER_BYTES + len(client_id)

        while self._closed_bytes > CLOSED_MAX_BYTES:
            oldest_id = next(iter(self._closed))
            self.unnamed.merge(self._take_closed(oldest_id))

    def read(self, client_id: str, now_ns: int) -> PublishReading:
        meter = self._connected.get(client_id) or self._closed.get(client_id)
        return PublishReading() if meter is None else meter.read(now_ns)

    def closed_ids(self) -> list[str]:
        """Return the IDs of the closed clients that have a meter. A new client may have connected with one of them."""
        return list(self._closed)

    def now_ns(self) -> int:
        return self._shell.monotonic_ns()

    def span_s(self, now_ns: int) -> float:
        """Return the time that the rates cover."""
        return _span_s(self._since_ns, now_ns)

    def clear_in_steps(self) -> Iterator[None]:
        yield from clear_in_steps(self._connected)
        yield from clear_in_steps(self._closed)

    def _take_closed(self, client_id: str) -> PublishMeter:
        self._closed_bytes -= METER_BYTES + len(client_id)
        return self._closed.pop(client_id)

    def _end_period(self) -> None:
        self._since_ns = self._period_ns
        self._period_ns = self._shell.monotonic_ns()
        meters = [self.unnamed, *self._connected.values(), *self._closed.values()]
        self._shell.schedule_in_slices(self._shift(meters))

    def _shift(self, meters: list[PublishMeter]) -> Iterator[None]:
        """Begin a new period in each meter, and drop the meters of closed clients whose rate has fallen to 0.

        This yields after each meter. Rates stay valid in between, because each meter has its own start time.
        """
        for meter in meters:
            tally = meter.tally
            meter.since_ns = self._since_ns
            meter.previous_count = tally.count
            meter.previous_size = tally.size
            meter.ended_count += tally.count
            meter.ended_size += tally.size
            tally.count = tally.size = 0  # reset in place, because the parser has cached this object
            if not meter.previous_count and self._closed.get(meter.client_id) is meter:
                self._take_closed(meter.client_id)
            yield
        self._shell.call_later(PERIOD_S, self._end_period)


def _span_s(since_ns: int, now_ns: int) -> float:
    """Return the seconds between two times, but at least 1.

    A new leader first reads the publishes that have been waiting, which would inflate a rate over a shorter time.
    """
    return max((now_ns - since_ns) / SECOND_NS, 1.0)
