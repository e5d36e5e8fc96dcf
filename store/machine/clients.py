"""Registers and unregisters clients (B44, B345). Pure."""

from store.entries.operations import CloseClient, ConnectClient
from store.machine import refusals, subscriptions
from store.machine.handlers import applies
from store.machine.state import Client, Result, State


@applies(ConnectClient)
def connect(state: State, operation: ConnectClient) -> Result:
    """Register a client, unless a client with the same ID is already registered."""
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
    """Give a client whose ID is not registered the next number, and add it to the state."""
    client.number = state.next_client_number
    state.next_client_number += 1
    state.add_client(client)
    state.changes.clients[client.number] = client
    state.changes.is_cluster_changed = True


@applies(CloseClient)
def close(state: State, operation: CloseClient, time_ns: int = 0) -> Result:
    """Unregister a client. Its durables go offline at `time_ns`; its other subscriptions are removed (B345, B350)."""
    client = state.clients.get(operation.client_id)
    if client is None:
        return refusals.UNKNOWN_CLIENT_ID
    subscriptions.end(state, [state.subscriptions[one] for one in client.subscription_ids], time_ns)
    del state.clients[client.client_id]
    if state.clients_by_conn_id.get(client.conn_id) is client:  # a later client may use the same conn_id (B46)
        del state.clients_by_conn_id[client.conn_id]
    state.changes.clients[client.number] = None
    return None
