"""The data API's request that previews what a removal takes from consumers. Field names never change. Pure."""

from server.protocol.data_api import Number, Reply, Request, Text


class ConsumerBacklog(Reply):
    """A subscription or queue group, and how many of the messages to be removed it has not acknowledged.

    `client` is empty for a queue group, and `durable` for a consumer that is not durable. Long names are truncated.
    """

    durable: str
    client: str
    group: str
    state: str
    """`online`, `offline`, or `awaited` for a durable that a work queue keeps jobs for, but that is not subscribed."""
    messages: int


class Backlog(Reply):
    """The number of consumers that still need some of the messages to be removed, and those that need the most."""

    consumers: int
    largest: list[ConsumerBacklog]


class ReadBacklog(Request[Backlog]):
    """Requests the consumers of a channel that still need stored messages up to the sequence `to` (O947)."""

    verb = "read.channels.backlog"
    channel: Text
    to: Number
