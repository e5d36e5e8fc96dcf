"""Converts a stopped server's data into the format of the original nats-streaming-server, for migration tests."""

import asyncio
from pathlib import Path

from server.config.models.model import Options
from server.storage.opening import open_data
from store.machine.state import State, Subscription
from tests.support.original.store import OriginalStore
from tests.support.original.tables import OriginalTables

READ_MAX_COUNT = 1000
READ_MAX_BYTES = 1 << 20


def leave_as_original(directory: Path, original: OriginalStore | OriginalTables) -> None:
    """Write the clients, messages and subscriptions of a data directory into the original's store `original`."""
    loop = asyncio.new_event_loop()
    options = Options(cluster_id="test-cluster", store="FILE", dir=str(directory))
    data = open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None)
    state = data.store.state
    for client in state.clients.values():
        original.client(client.client_id, client.heartbeat_inbox, client.conn_id)
    for name, channel in state.channels.items():
        _, messages = data.store.reads.read_messages(channel, 1, READ_MAX_COUNT, READ_MAX_BYTES)
        written = original.channel(name).slice(1, *messages)
        for number in channel.subscription_ids:
            one = state.subscriptions[number]
            last_sent, pending = _progress(state, one)
            group = f"{one.durable_name}:{one.queue_group}" if one.durable_name else one.queue_group
            written.subscription(
                number, one.client_id, one.inbox, ack_inbox=one.ack_inbox, group=group if one.queue_group else "",
                durable="" if one.queue_group else one.durable_name, is_durable=bool(one.durable_name),
                last_sent=last_sent, ack_wait_s=one.ack_wait_s, is_closed=not one.is_online,
            )  # fmt: skip
            written.sent(number, *pending)
    data.close()
    loop.close()


def _progress(state: State, one: Subscription) -> tuple[int, list[int]]:
    """Return the last sequence sent to this subscription, and its pending sequences."""
    if one.queue_group:
        holders = state.groups[one.group_id].holders
        return holders.last, [seq for seq in holders.held() if holders.at(seq) == one.slot]
    gaps = one.acked.gaps(one.floor + 1, one.last_sent)
    return one.last_sent, [seq for first, last in gaps for seq in range(first, last + 1)]
