"""The requests of the data API and their results. Field names are JSON keys, and never change. Pure.

Times are in Unix nanoseconds. With partitioning, only the server that has a request's `channel` replies.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated, Literal, get_args

from pydantic import BeforeValidator, Field, Strict, StrictInt

from server.protocol.copy_status import CopyStatus
from server.protocol.data_api import INTEGER_MAX, Flag, Number, Reply, Request, Text, allowed

# ---- the server


class ReadLeader(Request[str | None]):
    """Requests a random token that changes with every new leader, so that a tool can detect a leader change (O643).

    The result is null if several servers reply, as they do with partitioning unless `channel` names a single channel.
    """

    verb = "read.leader"
    channel: object = None


class ServerInfo(Reply):
    """A leader or standalone server."""

    name: str
    """The value by which a request's `server` field selects it. For a cluster group, it outlasts a leader change."""
    is_partitioned: bool
    group: str
    """Its cluster group, or ""."""
    known_groups: list[str]
    """The cluster groups that this node has heard from since it started, or that channels have moved to."""
    has_jetstream: bool
    lists_names: bool = False
    """Whether the server knows `ReadNames`, which release 0.5.0 lacks."""


class ReadServer(Request[ServerInfo]):
    """Requests a description of the server. With partitioning, every leader and standalone server replies."""

    verb = "read.server"


class NamePage(Reply):
    """A part of a list of names. Unless `after` is 0, a request with that value returns the next part."""

    names: list[str]
    after: int


NameKind = Literal["channels", "mirror", "source"]


class ReadNames(Request[NamePage]):
    """Requests the names of the channels that a server serves, or the entries of its `mirror` or `source` option."""

    verb = "read.server.names"
    server: Text | None = None
    """With partitioning, the name of the only server that replies. See `ServerInfo`."""
    kind: Annotated[NameKind, allowed(", ".join(get_args(NameKind)))]
    after: Number = 0


class ReadLogTime(Request[list[StrictInt]]):
    """Requests the Unix times, in seconds, that a timestamp in the server's text log can denote (O651).

    Log timestamps have no UTC offset. Around a daylight saving change, there may be no result or two.
    """

    verb = "read.log_time"
    channel: Text | None = None
    reading: Number
    """The logged time, in seconds as if it were UTC."""


# ---- channels


class ChannelInfo(Reply):
    """A channel, and the preview of a purge."""

    name: str
    id: int
    messages: int
    bytes: int
    first: int
    last: int
    subscriptions: int
    online: int
    group: str | None = ""
    """The cluster group that has the channel, None without cluster groups, or "" if the server does not report it."""
    first_kept: int
    """The first sequence that would remain after the purge."""
    stream: str = ""
    """The stream to which the channel is mirrored, or ""."""
    first_uncopied: int = 0
    """The first sequence of a mirrored channel that JetStream has not confirmed."""


class ChannelPage(Reply):
    """Channels in the order of their IDs. If `is_cut` is set, more follow."""

    channels: list[ChannelInfo]
    is_cut: bool


class ReadChannels(Request[ChannelPage]):
    """Requests the channels that match `channel`, a name or a pattern, and whose IDs are above `after`.

    At most one field selects the purge to preview: `keep` the newest messages, or remove those `before` a time or up
    `to` a sequence.
    """

    verb = "read.channels"
    channel: Text
    after: Number = 0
    keep: Number | None = None
    before: Number | None = None
    to: Number | None = None


class Deleted(Reply):
    """What a deleted channel held. Both numbers are 0 if it had already been deleted."""

    messages: int
    subscriptions: int


class DeleteChannel(Request[Deleted]):
    """Deletes a channel with its messages and subscriptions (B336), unless it was recreated and has another `id`."""

    verb = "change.channels.delete"
    is_idempotent = True
    channel: Text
    id: Number
    last: Number | None = None
    """The deletion is refused unless the channel still ends at this sequence."""


class Purged(Reply):
    """The number of messages removed, and the channel's new first sequence."""

    messages: int
    first: int
    is_deleted: bool = False


class PurgeChannel(Request[Purged]):
    """Removes a channel's messages below the sequence `first`. A large purge takes several requests."""

    verb = "change.channels.purge"
    is_idempotent = True
    channel: Text
    id: Number
    first: Number


class MoveStatus(Reply):
    """The progress of a channel move. Only `state` is sent once the channel is in the requested cluster group."""

    state: str
    """`moving` or `here`."""
    first: int | None = None
    last: int | None = None
    copied: int | None = None
    """The last sequence that the recipient has."""
    trouble: str | None = None


class MoveChannel(Request[MoveStatus]):
    """Starts moving a channel to the cluster group `to`, or polls that move. Naming its own group cancels a move."""

    verb = "change.channels.move"
    keeps_data = True
    channel: Text
    to: Text


# ---- clients


class ClientInfo(Reply):
    """A connected client."""

    subscriptions: int


class ReadClient(Request[ClientInfo]):
    """Looks up a connected client."""

    verb = "read.clients"
    client: Text


class CloseClient(Request[ClientInfo]):
    """Disconnects a client as if it had missed its heartbeats (B341). It notices at its next ping (B71)."""

    verb = "change.clients.close"
    keeps_data = True
    client: Text


# ---- messages


class MessagePage(Reply):
    """Messages `first` to just before `next`, of a range that ends at `end`."""

    end: int
    size: int = 0
    """The total size of a message that is too large for one reply. `messages` then holds a fragment of it."""
    first: int
    next: int
    messages: list[str]
    """The stored encoding of each message, in base64."""
    damage: str | None = None
    """The error, if the messages are corrupted and therefore missing."""


class ReadMessages(Request[MessagePage]):
    """Requests at most `count` stored messages, up to the sequence `to`.

    The range starts at the sequence `first`, or at the first message not older than `since`, or covers the newest
    `last` messages.
    """

    verb = "read.messages"
    channel: Text
    first: Number | None = None
    since: Number | None = None
    last: Number = INTEGER_MAX
    to: Number = INTEGER_MAX
    count: Number | None = None
    offset: Number = 0
    """The byte at which the fragment of a large message starts."""

    @classmethod
    def ignored(cls, fields: Mapping[str, object], /) -> Iterable[str]:
        """Return the fields that another start of the range overrides."""
        return ("since", "last") if "first" in fields else ("last",) if "since" in fields else ()


class Republished(Reply):
    """The progress of a copy or replay: `count` messages were republished, all with sequences below `next`."""

    count: int
    next: int
    last: int
    damage: list[Annotated[tuple[int, int, str], Strict(False)]]
    """The first and last sequence, and the error, of each corrupted range that was skipped."""
    stopped: str = ""
    """The error that ended the request early."""
    uncertain: int = 0
    """It is unknown whether the messages from `next` to just before this sequence were also republished."""
    outboxes: list[str] = Field(default_factory=list)
    """The outboxes that still hold republished messages for the channels of other cluster groups."""


class CopyMessages(Request[Republished]):
    """Republishes messages `first` to `last` to `target`, which may be the same channel, for a limited time."""

    verb = "change.messages.copy"
    keeps_data = True
    channel: Text
    target: Text
    first: Number = 1
    last: Number | None = None


class ReplayDeadLetters(Request[Republished]):
    """Moves the dead letters up to the sequence `last` back to their original channels, for a limited time."""

    verb = "change.dead_letters.replay"
    keeps_data = True
    is_idempotent = True
    channel: Text
    first: Number | None = None
    """Ignored, because messages can be removed only from the start of a channel."""
    last: Number | None = None

    @classmethod
    def ignored(cls, _fields: Mapping[str, object], /) -> Iterable[str]:
        return ("first",)


class ProbeTarget(Request[str]):
    """Requests the reason why the owner of `channel` cannot republish messages to `target` now, or "" if it can."""

    verb = "read.dead_letters.target"
    channel: Text
    target: Text


class DeadLetterSettings(Reply):
    """The `max_deliveries` and the dead-letter channel that a server's configuration gives a channel.

    It also has the channel's other limits, of which 0 means unlimited, and the server's cluster group.
    """

    max_deliveries: int
    dead_letters: str
    max_msgs: int = 0
    max_bytes: int = 0
    max_subs: int = 0
    max_age_ns: int = 0
    max_inactivity_ns: int = 0
    group: str = ""
    has_stream: bool | None = None
    """Whether the channel would have a mirror or source. A release that does not compare streams (O798) omits it."""


class ReadDeadLetterSettings(Request[DeadLetterSettings]):
    """Requests the settings for the channel `name`, which need not exist, from the owner of `channel` or `server`."""

    verb = "read.dead_letters.settings"
    name: Text
    channel: Text | None = None
    server: Text | None = None


# ---- durables


class DurableInfo(Reply):
    """A durable of a `client`, or a durable queue `group`. The other of the two names is empty."""

    id: int
    durable: str
    client: str
    group: str
    unacked: int
    unsent: int
    offline_since_ns: int | None = None
    """The time at which it went offline, or 0 if that is unknown."""
    refused: str
    """The error with which a change would be refused, or ""."""
    skipped: int | None = None
    """The number of unacknowledged or unsent messages that the previewed reset would skip."""
    repeated: int | None = None
    """The number of messages that the previewed reset would deliver again."""


class ReadDurables(Request[list[DurableInfo]]):
    """Requests the durables named `durable` or, as monitoring shows queue groups, `durable:group`."""

    verb = "read.durables"
    channel: Text
    durable: Text
    client: object = None
    group: object = None
    """A filter that is not the name of a client or queue group matches nothing."""
    next: Number | None = None
    """The sequence of a reset to preview."""

    @classmethod
    def ignored(cls, fields: Mapping[str, object], /) -> Iterable[str]:
        return (name for name in ("client", "group") if fields.get(name) is None)


class DurablePage(Reply):
    """Durables in the order of their IDs, and the leader's current time. If `is_cut` is set, more may follow."""

    durables: list[DurableInfo]
    is_cut: bool
    now_ns: int


class ReadAllDurables(Request[DurablePage]):
    """Requests a channel's durables whose IDs are above `after`."""

    verb = "read.durables.all"
    channel: Text
    after: Number = 0


class Removed(Reply):
    """The number of durables removed: 0 if the durable did not exist."""

    removed: int


class RemoveDurable(Request[Removed]):
    """Removes an offline durable, as if its client had unsubscribed (B288)."""

    verb = "change.durables.remove"
    is_idempotent = True
    channel: Text
    id: Number
    offline_since_ns: Number | None = None
    """The change is refused if the durable went offline at another time, because it was then used in the meantime."""


class Repositioned(Reply):
    """The sequence at which a durable resumes."""

    next: int


Position = Literal["first", "last", "new", "sequence", "time"]


class ResetDurable(Request[Repositioned]):
    """Recreates an offline durable at a new position, with a new ID and without its pending messages."""

    verb = "change.durables.reset"
    is_idempotent = True
    channel: Text
    id: Number
    to: Annotated[Position, allowed(", ".join(get_args(Position)))]
    value: Number | None = None
    """The sequence or the time, if `to` names one of these."""
    offline_since_ns: Number | None = None
    """The reset is refused if the durable went offline at another time, because it was then used in the meantime."""

    @classmethod
    def ignored(cls, fields: Mapping[str, object], /) -> Iterable[str]:
        return ("value",) if fields.get("to") in ("first", "last", "new") else ()


# ---- JetStream


class ReadJetStream(Request[list[CopyStatus]]):
    """Requests the status of all mirrors and sources in one reply, as `stan-admin` did up to release 0.3.0."""

    verb = "read.jetstream"


class CopyPage(Reply):
    """Mirrors and sources in the order of their channels' names. If `is_cut` is set, more follow."""

    copies: list[CopyStatus]
    unmatched: list[str]
    """The entries of the `mirror` option, in the same range of names, that match no channel."""
    is_cut: bool
    is_stalled: bool
    """Whether JetStream responds so slowly that it is pointless to check further pages."""


class ReadCopies(Request[CopyPage]):
    """Requests the status of the mirrors and sources whose channels' names are above `after`."""

    verb = "read.jetstream.status"
    server: Text | None = None
    """With partitioning, the name of the only server that replies. See `ServerInfo`."""
    after: Text | None = None
    check: Flag = True
    """Whether to query JetStream for each stream. Otherwise every status has an error that says it was not checked."""


class ComparisonStart(Reply):
    """The channel sequences `first` to `last` that a comparison covers, and the channel's `id`."""

    id: int
    mirror: CopyStatus
    first: int
    last: int
    extra: Annotated[tuple[int, int], Strict(False)] | None = None
    """The first and last sequence that the stream has used beyond the end of the channel."""


class BeginComparison(Request[ComparisonStart]):
    """Fixes the range in which to compare a channel with its stream. It ends at the channel's last message.

    The range starts at `first`, or at the oldest message on either side.
    """

    verb = "read.jetstream.range"
    channel: Text
    first: Number | None = None


Finding = Literal[
    "equal", "stream_only", "channel_only", "removed", "missing", "not_copied", "purged",
    "placeholder", "foreign", "misplaced", "shifted", "payload", "timestamp", "unreadable",
]  # fmt: skip
"""What a comparison found for a message. `server/admin/jetstream/verify.py` describes the values."""


class CompareMessages(Request[list[Annotated[tuple[str, int, int], Strict(False)]]]):
    """Compares the messages `first` to `last` of a channel with its stream, for a limited time.

    The result holds the `Finding` and the first and last sequence of consecutive ranges, which start at `first`. The
    request is refused unless `id` and `offset` are still as they were at the start of the comparison. If the
    mirror has not reached `first` yet, the server waits briefly for it.
    """

    verb = "read.jetstream.compare"
    channel: Text
    id: Number
    offset: Annotated[int, allowed("an integer")]
    first: Number
    last: Number


class ConsumerInfo(Reply):
    """A JetStream consumer, and the stream sequence at which it resumes."""

    consumer: str
    stream: str
    next: int
    existed: bool = False
    """Whether an earlier move of the same durable created the consumer, which is then left unchanged."""
    missing: int = 0
    """The number of unacknowledged messages that the channel has and the stream lacks."""


class ConsumerPlan(ConsumerInfo):
    """The consumer that a move would create or accept, with its JetStream settings."""

    unique_name: str
    """The name that the consumer gets if another durable's consumer has the usual one."""
    pending: int
    """The number of messages that were delivered but not acknowledged."""
    ack_wait_ns: int
    max_ack_pending: int
    max_deliver: int
    """-1 means unlimited."""
    backoff_ns: list[int]
    deliver_subject: str = ""
    """Empty for a pull consumer."""
    deliver_group: str = ""
    notes: list[str]
    """The ways in which the consumer behaves differently from the durable."""


PendingLimit = Annotated[int, Field(ge=1, le=2**31 - 1), allowed(f"1 to {2**31 - 1}")]


class PlanDurableMove(Request[ConsumerPlan]):
    """Previews MoveDurable, which describes the fields."""

    verb = "read.jetstream.move"
    channel: Text
    id: Number
    consumer: Text | None = None
    deliver_subject: Text | None = None
    max_ack_pending: PendingLimit | None = None


class MoveDurable(Request[ConsumerInfo | None]):
    """Replaces an offline durable with a JetStream consumer at the same position.

    The durable is kept if `keep` is set, or if the result has `missing` messages.
    """

    verb = "change.jetstream.move"
    is_idempotent = True
    channel: Text
    id: Number
    keep: Annotated[Flag, BeforeValidator(lambda value: value if value == "" else bool(value))] = False
    """Any value counts by its truth, as in release 0.2.0, except that an empty string is refused as ambiguous."""
    consumer: Text | None = None
    """The name of the consumer, instead of one derived from the durable's."""
    deliver_subject: Text | None = None
    """The subject of a push consumer, in which `{consumer}` stands for its name. The default is a pull consumer."""
    max_ack_pending: PendingLimit | None = None
    poll: Flag = False
    """Whether a long move is answered with null after a few seconds. Repeating the request waits for it again."""

    @classmethod
    def ignored(cls, fields: Mapping[str, object], /) -> Iterable[str]:
        return ("keep",) if fields.get("keep") is None else ()
