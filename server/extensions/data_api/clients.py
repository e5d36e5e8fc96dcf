"""Data API request handlers with which an operator looks up a connected client or closes its connection."""

from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.extensions.data_api.fields import format_value, text, with_fields
from store.machine.state import Refusal, Result


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the data API's request handlers for client connections, keyed by request name."""

    def describe(request: Request) -> dict[str, int]:
        client_id = text(request, "client")
        client = context.unapplied.client(client_id)
        if client is None:
            raise RequestError(f"client {format_value(client_id)} is not connected", field="client", value=client_id)
        return {"subscriptions": len(client.subscription_ids)}

    def close(request: Request, done: Done) -> None:
        """Disconnect a client as if it had missed its heartbeats (B341). The client notices at its next ping (B71)."""
        outcome = describe(request)
        context.disconnects.begin(text(request, "client"), lambda result: done(_reply(result, outcome)))

    return {
        "read.clients": with_fields(lambda request, done: done(describe(request)), client=text),
        "change.clients.close": with_fields(close, client=text),
    }


def _reply(result: Result, outcome: dict[str, int]) -> object:
    return result if isinstance(result, Refusal) else outcome
