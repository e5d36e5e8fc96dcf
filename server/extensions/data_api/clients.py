"""Handles the data API's requests that look up a connected client or close its connection."""

from server.extensions.port import BrokerPort, Handlers, Respond, replying
from server.protocol.data_requests import ClientInfo, CloseClientRequest, ReadClient


def handlers(port: BrokerPort) -> Handlers:

    def read(request: ReadClient, done: Respond[ClientInfo]) -> None:
        done(ClientInfo(subscriptions=len(port.admin.client(request.client).subscription_ids)))

    def close(request: CloseClientRequest, done: Respond[ClientInfo]) -> None:
        client = port.admin.client(request.client)
        closed = ClientInfo(subscriptions=len(client.subscription_ids))
        port.admin.close_client(client, replying(done, lambda: closed))

    return {ReadClient: read, CloseClientRequest: close}
