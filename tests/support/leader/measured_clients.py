"""A fake leader whose clients have the publish rates that the test chooses."""

from unittest.mock import Mock

from server.broker.publish_rates import PublishRates
from server.config.units import SECOND_NS
from server.protocol.stan_pb2 import PubMsg
from store.machine.state import Client, State
from tests.support.monitoring.source import MonitoringSource

FIRST_PUBLISH_NS = 1_700_049_600_500_000_000
"""Half a second after 2023-11-15T12:00:00Z."""


class MeasuredClients:
    """The clock stays at 10 seconds after the start of the measurement."""

    def __init__(self) -> None:
        self.state = State()
        self._shell = Mock(
            schedule_in_slices=list, monotonic_ns=lambda: 10 * SECOND_NS, wall_ns=lambda: FIRST_PUBLISH_NS
        )
        self.rates = PublishRates(self.state, self._shell)
        self.source = MonitoringSource(self.state, rates=self.rates)

    def add(self, client_id: str, count: int, size: int, *, is_closed: bool = False) -> None:
        """Connect a client that has published `count` messages with a total of `size` bytes."""
        self.state.clients[client_id] = Client(client_id, b"", "hb", 1, 0, 0, len(self.state.clients))
        if count:
            tally = self.rates.ensure_tally(PubMsg(clientID=client_id))
            tally.count += count
            tally.size += size
        if is_closed:
            del self.state.clients[client_id]
            self.rates.client_closed(client_id)

    def let_rates_expire(self) -> None:
        """End two periods, after which the earlier publishes count only in the totals."""
        self.rates.start()
        for _ in range(2):
            _, end_period = self._shell.call_later.call_args.args
            end_period()
