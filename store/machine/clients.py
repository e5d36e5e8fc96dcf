"""Registers and unregisters clients (B44, B345). Pure."""

from collections.abc import Iterable, Sequence

from store.entries.operations import CloseClient, ConnectClient, RecordClosedConnections, SetMark
from store.machine import closed_connections, refusals, subscriptions
from store.machine.handlers import applies
from store.machine.state import Client, Result, State, Subscription


@applies(ConnectClient)
def connect(state: State, operation: ConnectClient) -> Result:
    if operation.client_id in state.clients:
        return refusals.DUPLICATE_CLIENT_ID
    client = Client(
        client_id=operation.client_id,
        conn_id=operation.conn_id,
        heartbeat_inbox=operation.heartbeat_inbox,
        protocol=operation.protocol,
        ping_interval_s=operation.ping_interval_s,
        ping_max_out=operation.ping_max_out,
        number=0,
    )
    register(state, client)
    return None


def register(state: State, client: Client) -> None:
    """Give `client` the next serial number, add it to the state, and have the backend write it."""
    client.number = state.next_client_number
    state.next_client_number += 1
    state.add_client(client)
    state.changes.clients[client.number] = client
    state.changes.is_counter_changed = True


@applies(CloseClient)
def close(state: State, operation: CloseClient, time_ns: int = 0) -> Result:
    """Unregister a client. Its durables go offline at `time_ns`; its other subscriptions are removed (B345, B350)."""
    client = state.clients.get(operation.client_id)
    if client is None:
        return refusals.UNKNOWN_CLIENT_ID

    subscriptions.end(state, [state.subscriptions[number] for number in client.subscription_ids], time_ns)
    del state.clients[client.client_id]
    if state.clients_by_conn_id.get(client.conn_id) is client:  # a later client may use the same conn_id (B46)
        del state.clients_by_conn_id[client.conn_id]
    state.changes.clients[client.number] = None
    if operation.is_recorded:
        state.closed.add([client.digest], state.changes.closed)
    return None


@applies(RecordClosedConnections)
def record_closed(state: State, operation: RecordClosedConnections) -> Result:
    """Remember connections as closed. This unregisters no client: the leader proposes CloseClient for that."""
    state.closed.add(closed_connections.split(operation.digests), state.changes.closed)
    return None


@applies(SetMark)
def set_mark(state: State, operation: SetMark) -> Result:
    """Set or clear the mark that flags a client as having possibly lost subscriptions.

    Marks are kept among the closed connections, where the oldest entries are evicted. Setting a mark again therefore
    moves it to the newest position.
    """
    state.closed.discard(operation.mark, state.changes.closed)
    if operation.is_set:
        state.closed.add(closed_connections.split(operation.mark), state.changes.closed)
    return None


def add_moved(state: State, owners: Iterable[Client], moved: Sequence[Subscription], time_ns: int) -> None:
    """Add the subscriptions of a moved channel, and close those whose connection is not registered here.

    `owners` are the connections to which the online subscriptions belonged in the donor.
    """
    registered = state.clients
    closed = {
        owner.client_id: owner
        for owner in owners
        if owner.client_id not in registered or registered[owner.client_id].digest != owner.digest
    }
    # A successor is another connection that is registered here with the client ID of a closed one.
    successors = {client_id: registered[client_id] for client_id in closed if client_id in registered}

    # An online subscription can only be added to its client, so the closed connections are registered temporarily.
    registered.update(closed)
    for subscription in moved:
        state.add_subscription(subscription)

    for client_id, client in closed.items():
        subscriptions.end(state, [state.subscriptions[number] for number in client.subscription_ids], time_ns)
        if client_id not in successors:
            del registered[client_id]
    registered.update(successors)
