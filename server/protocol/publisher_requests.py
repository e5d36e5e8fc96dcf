"""The data API's requests that move a channel's publishers to JetStream. Field names are JSON keys. Pure."""

from pydantic import Field

from server.protocol.data_api import Flag, Reply, Request, Text


class PublishersMove(Reply):
    """How far the move of a channel's publishers has come."""

    channel: str
    stream: str
    subject: str
    """The NATS subject to which the applications publish after the move."""
    phase: str
    """`closed` while the mirror drains, `source` after that, or "" if the channel accepts publishes."""
    is_done: bool
    """Whether the source is attached and has nothing left to append or, with `back`, the channel has no phase."""
    owed: int = 0
    """The number of the channel's messages that have yet to be appended to the stream."""
    unread: int = 0
    """The number of the stream's messages that have yet to be copied to the channel, or that `force` has left."""
    lost: int = 0
    """`BridgeStatus.lost`. It is stored, so a new leader reports it too."""
    trouble: str = ""
    """The error that currently delays the move, or ""."""
    notes: list[str] = Field(default=[])
    """What the operator should know before the move. Only a preview has any."""


class PlanPublishersMove(Request[PublishersMove]):
    """Previews a `MovePublishers` request with the same fields, and is refused where that would be."""

    verb = "read.jetstream.publishers"
    channel: Text
    back: Flag = False
    force: Flag = False
    accept_loss: Flag = False


class MovePublishers(Request[PublishersMove]):
    """Closes a mirrored channel to publishes, and makes its stream the channel's source.

    The reply comes after a few seconds at the latest. The caller repeats the request until it has `is_done`.
    """

    verb = "change.jetstream.publishers"
    is_idempotent = True
    channel: Text
    back: Flag = False
    """Whether to open the channel and mirror it again instead."""
    force: Flag = False
    """With `back`, whether to open the channel without checking the stream. JetStream need not be reachable then."""
    accept_loss: Flag = False
    """Whether to move although the stream guarantees less than the channel, or messages would be lost."""
