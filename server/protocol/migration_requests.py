"""The data API's requests that check and finish a migration to JetStream. Field names are JSON keys. Pure."""

from pydantic import Field

from server.protocol.data_api import Flag, Number, Reply, Request, Text


class MigratingChannel(Reply):
    """A channel that the server stores."""

    name: str
    id: int
    messages: int
    receives_dead_letters: bool = False
    trouble: str = ""
    """Why the server cannot answer for the channel, or ""."""


class MigratingDurable(Reply):
    """A durable and its JetStream consumer. `client` is set for a plain subscription, and `group` for a queue group."""

    channel: str
    channel_id: int
    id: int
    durable: str
    client: str
    group: str
    is_online: bool
    backlog: int
    """The number of stored messages that the durable itself has not acknowledged."""
    is_moved: bool
    is_paused: bool = False
    stream: str = ""
    consumer: str = ""
    """The consumer in the durable's mark. For a durable that has not moved, one that exists nevertheless, or ""."""
    consumer_lag: int | None = None
    """The number of messages that a moved durable's consumer has not acknowledged, or None if that is unknown."""
    dropped: int = 0
    """A lower bound on the messages that the stream has removed before their delivery."""
    uncopied: int = 0
    """A lower bound on the messages that the channel has received since the move, and that the stream lacks."""
    idle: str = ""
    """A description of the consumer if it has a backlog and has not advanced since the move, or ""."""
    problem_kind: str = ""
    problem: str = ""
    """What is wrong with a moved durable's consumer. It is "" only if a check has just found nothing."""


class MigrationPage(Reply):
    """Channels in the order of their IDs, and their durables. If `is_cut` is set, more may follow."""

    channels: list[MigratingChannel]
    durables: list[MigratingDurable]
    is_cut: bool
    client_count: int
    clients: list[str]
    """The IDs of the first few connected clients."""


class ReadMigration(Request[MigrationPage]):
    """Requests the channels and durables, and checks the durables' consumers against JetStream.

    Each channel is followed by its durables. The page starts after the durable `after_durable` of the channel
    `after_channel`, or after that channel itself if `after_durable` is 0.
    """

    verb = "read.jetstream.migration"
    server: Text | None = None
    """With partitioning, the name of the only server that replies. See `ServerInfo`."""
    after_channel: Number = 0
    after_durable: Number = 0


class Reservation(Reply):
    """What a handover takes from one of JetStream's storage limits, in bytes."""

    limit: str
    """An opaque name. The streams that have the same one share the limit."""
    free: int
    """An upper bound of what is unreserved before any handover."""
    needed: int
    """A lower bound of what this stream reserves in addition. It is negative if the stream shrinks."""


def unreservable_text(max_bytes: int) -> str:
    return (
        f"JetStream cannot reserve {max_bytes} bytes for the stream: repeat the command with a lower"
        " --max-bytes, which also applies to the streams that are done, or raise JetStream's storage limit"
    )


class StreamHandover(Reply):
    """The settings with which a channel's stream is handed over. A size of 0 means no limit."""

    channel: str
    stream: str
    channel_max_bytes: int
    max_bytes: int = 0
    former_max_bytes: int = 0
    retention: str = ""
    was_done: bool = False
    """Whether an earlier request has already given the stream these settings."""
    is_foreign: bool = False
    """Whether the stream is left alone, because the channel was never mirrored to it."""
    reservations: list[Reservation] = Field(default_factory=list)
    """In a preview, the storage limits that the server knows. The caller adds up the needs of its streams."""
    knows_storage: bool = False
    """Whether `reservations` has every limit that applies, with exact numbers."""


class PlanHandover(Request[StreamHandover]):
    """Previews a `HandOverStream` request with the same fields."""

    verb = "read.jetstream.finish"
    channel: Text
    max_bytes: Number = 0
    accept_loss: Flag = False


class HandOverStream(Request[StreamHandover]):
    """Gives a channel's stream limits of its own, after which the server neither manages nor purges it."""

    verb = "change.jetstream.finish"
    is_idempotent = True
    channel: Text
    max_bytes: Number = 0
    """The size limit for the stream if the channel has a higher one or none, or 0."""
    accept_loss: Flag = False
    """Whether to proceed although the stream guarantees less than the channel, or the limit evicts a backlog."""
