"""Finds the clients that keep a durable online although their process has exited, so that it can be moved."""

import asyncio
from contextlib import suppress
from functools import partial

from server.broker.requests.administration import sends_pings, users_of
from server.errors import Cause, RequestError
from server.extensions.port import BrokerPort
from store.machine.state import Client


async def exited_clients(port: BrokerPort, channel: str, durable_id: int) -> list[Client]:
    """Return the clients of a durable if all have left NATS. Raises RequestError if one may be running."""
    durable = port.admin.durable(channel, durable_id)
    clients = [port.state.clients[user.client_id] for user in users_of(durable)] if durable else []
    clients = list({client.client_id: client for client in clients}.values())

    # A client without pings may only be reconnecting, and would never learn that it was closed.
    if all(map(sends_pings, clients)):
        checks = (port.shell.wait(partial(port.admin.check_exited, client)) for client in clients)
        if all(await asyncio.gather(*checks)):
            return clients

    try:
        port.admin.offline_durable(channel, durable_id)
    except RequestError as error:
        text = f"{error.wire_text}. Stop its clients. If one has already exited, run `stan-admin clients close` for it"
        raise RequestError(text, Cause.PREREQUISITE, field="id", value=durable_id) from None
    return []


async def close_all(port: BrokerPort, clients: list[Client]) -> None:
    """Close those of `clients` that are still connected, but no later connection that has one of their IDs."""
    for client in clients:
        with suppress(RequestError):
            if port.admin.client(client.client_id) is client:
                await port.shell.wait(partial(port.admin.close_client, client))
