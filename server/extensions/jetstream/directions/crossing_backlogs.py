"""Keeps a change of direction from evicting the messages that the stream's durable consumers still need (O1514).

An append waits for such a consumer, and the channel keeps the owed messages meanwhile, unless they reach its `max_age`.
"""

from collections.abc import Sequence

from server.config.units import quote
from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.extensions.jetstream.client.stream_limits import has_channel_limits
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.consumers.checks import first_needed, slowest_needed
from server.extensions.jetstream.consumers.creation import list_consumers
from server.extensions.jetstream.copying.stream_view import state_of
from server.extensions.jetstream.directions.crossing_room import count_limit
from server.extensions.jetstream.directions.crossing_sizes import count_fitting
from stan_common.shell import command_line
from store.machine.state import Channel, State


async def slowest_consumer(jetstream: JetStream, info: Info, state: State, channel: Channel) -> Info | None:
    """Return the result of `slowest_needed` for the channel's stream. Raises JetStreamError."""
    moved = {one.moved.consumer for one in state.consumers_of(channel) if one.moved is not None}
    # The reader of a former leader can be on a server that is down, which must not be an error.
    consumers = await list_consumers(jetstream, info["config"]["name"], required=moved)
    return slowest_needed(consumers, moved, state_of(info).removed_to)


class ConsumerBacklogs:
    """Limits the batches of one appender. Its methods raise JetStreamError."""

    def __init__(self, jetstream: JetStream, state: State, channel: Channel) -> None:
        self._jetstream = jetstream
        self._state = state
        self._channel = channel
        self._unneeded_to = 0
        """The stream sequence up to which no consumer needed a message when they were last listed."""

    async def count_harmless(self, info: Info, sizes: Sequence[int]) -> int:
        """Return how many records of `sizes` may be appended now. Raises an error instead of returning 0."""
        if await self._count_fitting(info, sizes) == len(sizes):
            return len(sizes)

        slowest = await slowest_consumer(self._jetstream, info, self._state, self._channel)
        self._unneeded_to = info["state"]["last_seq"] if slowest is None else first_needed(slowest) - 1
        count = await self._count_fitting(info, sizes)
        if slowest is not None and not count:
            raise JetStreamError(
                f"they would evict messages that consumer {quote(slowest['name'])} has not acknowledged: let it catch "
                f"up, or {_how_to_raise_limits(info['config'])}. Only if nobody needs that consumer, delete it instead"
            )
        return count

    async def _count_fitting(self, info: Info, sizes: Sequence[int]) -> int:
        config, state = info["config"], info["state"]
        if config["discard"] == "new":  # JetStream then refuses at every limit, except by default at that per subject
            per_subject = -1 if config.get("discard_new_per_subject") else config.get("max_msgs_per_subject", -1)
            config = config | {"max_msgs": -1, "max_bytes": -1, "max_msgs_per_subject": per_subject}
        needed = min(max(state["last_seq"] - self._unneeded_to, 0), state["messages"])
        count = int(min(max(count_limit(config) - needed, 0), len(sizes)))
        if count and config["max_bytes"] > 0:
            return await count_fitting(self._jetstream, info, self._unneeded_to, sizes[:count])
        return count


def _how_to_raise_limits(config: Info) -> str:
    if has_channel_limits(config):
        return "raise the channel's limits and reload"
    return f"raise the stream's limits ({command_line('nats stream edit', [config['name']])})"
