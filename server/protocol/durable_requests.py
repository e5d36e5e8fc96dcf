"""The data API's requests that reset an online durable. Field names are JSON keys, and never change. Pure."""

from server.protocol.data_api import Number, Reply, Request, Text


class DurableClient(Reply):
    """A connected client that uses a durable."""

    client: str
    other_subscriptions: int
    """The number of its subscriptions on this server that do not belong to the durable."""
    sends_pings: bool
    """Whether it sends pings. Otherwise it is not notified when the server closes it (B71)."""


class ReadDurableClients(Request[list[DurableClient]]):
    """Requests the clients that a `CloseAndReset` request would close now."""

    verb = "read.durables.clients"
    channel: Text
    id: Number


class ClosedAndReset(Reply):
    """The sequence at which a durable resumes, and the clients that were closed."""

    next: int
    closed: list[DurableClient]


class CloseAndReset(Request[ClosedAndReset]):
    """Closes a durable's clients, if any, and makes it resume at the sequence `next`, in one log entry (O998).

    The durable gets a new ID, so a repeated request is refused.
    """

    verb = "change.durables.close_and_reset"
    is_idempotent = True
    channel: Text
    id: Number
    next: Number
