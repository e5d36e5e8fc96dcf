"""The data API's requests about clusters and cluster groups: traffic, moves, owners, stale copies, scrubs. Pure."""

from typing import Annotated, Final

from pydantic import Field

from server.protocol.backlog_requests import Backlog
from server.protocol.data_api import Number, Reply, Request, Text, allowed


class MoveInfo(Reply):
    """A channel move that is under way."""

    channel: str
    donor: str
    recipient: str


class GroupInfo(Reply):
    """The load and the channels of a cluster group."""

    load: float
    """The fraction of the last minute in which the leader's event loop was busy."""
    channels: int
    """The number of channels that the cluster group serves, without internal ones."""
    configured: list[str]
    """The channel names and patterns configured for this cluster group. A long list is truncated."""
    configured_count: int
    moves: list[MoveInfo]
    """The moves from or to this cluster group. A long list is truncated, and `moves_count` is its full length."""
    moves_count: int
    unowned: list[str]
    """The channels that this cluster group knows to have no owner. A long list is truncated."""
    stale: list[str]
    """The channels of which this cluster group keeps a stale copy. A long list is truncated."""


class ReadGroup(Request[GroupInfo]):
    """Requests a summary of a cluster group."""

    verb = "read.group"
    server: Text | None = None
    """With partitioning, the name of the only server that replies. See `ServerInfo`."""


class ChannelTraffic(Reply):
    """The messages that were published to a channel and delivered for the first time, per second."""

    name: str
    in_per_s: float
    out_per_s: float
    bytes: int
    """The size of the stored messages, which a move has to copy."""
    is_movable: bool


class GroupTraffic(Reply):
    """The leader's load and message rates during a measurement, and its busiest channels in descending order."""

    load: float
    in_per_s: float
    out_per_s: float
    channels: list[ChannelTraffic]


MEASUREMENT_MAX_MS: Final = 60_000


class MeasureTraffic(Request[GroupTraffic]):
    """Measures the load and the traffic, and replies after `duration_ms`."""

    verb = "read.group.traffic"
    server: Text | None = None
    """With partitioning, the name of the only server that replies. See `ServerInfo`."""
    duration_ms: Annotated[int, Field(ge=1, le=MEASUREMENT_MAX_MS), allowed(f"1 to {MEASUREMENT_MAX_MS}")]


class MoveCheck(Reply):
    """The donor's or the recipient's result of a dry run of a channel move."""

    refusal: str = ""
    """The error with which the move would be refused now, or ""."""
    offer: str = ""
    """The donor's description of the channel, which the caller passes on to the recipient for its part of the check."""
    needed_bytes: int = 0
    """The disk space that the channel takes in a recipient that accepts it."""


class ReadMoveOffer(Request[MoveCheck]):
    """Asks a channel's owner whether it would move the channel to the cluster group `to`. This changes nothing."""

    verb = "read.channels.offer"
    channel: Text
    to: Text


class CheckMoveOffer(Request[MoveCheck]):
    """Asks the cluster group `server` whether it would accept the channel that a donor's `offer` describes."""

    verb = "read.channels.offer.check"
    server: Text
    offer: Text
    earlier_bytes: Number = 0
    """The `needed_bytes` of the moves to this cluster group that are planned before this one."""


class UnservedChannelRequest[Result](Request[Result]):
    """Base class of the requests that ask the cluster group `server` about a channel that it does not serve."""

    channel: Text
    server: Text


class StaleCopyRange(Reply):
    """The first and last sequence that a cluster group has stored of a channel that it does not serve."""

    first: int
    last: int
    backlog: Backlog | None = None
    """The copy's consumers that have not processed all of it. Only `ReadStaleCopy` reports them."""


class Assignment(Reply):
    """The effect of giving an owner to a channel that no cluster group serves."""

    epoch: int
    last_owner: str
    """The cluster group that owned the channel last, or empty if no running group knows."""
    is_last_owner_running: bool
    kept: StaleCopyRange | None
    """The range of messages that the new owner still has, and continues from. If None, it restarts at sequence 1."""
    other_copies: list[str]
    """The other cluster groups that have a stale copy."""


class PlanAssignment(UnservedChannelRequest[Assignment]):
    """Previews making a cluster group the owner of a channel that no cluster group serves. This changes nothing."""

    verb = "read.channels.assignment"


class AssignChannel(UnservedChannelRequest[Assignment]):
    """Makes a cluster group the owner of a channel that no group serves."""

    verb = "change.channels.assign"


class ReadStaleCopy(UnservedChannelRequest[StaleCopyRange]):
    """Describes the copy that a cluster group keeps of a channel that has another owner."""

    verb = "read.channels.stale"


class DiscardStaleCopy(UnservedChannelRequest[StaleCopyRange]):
    """Deletes the copy that a cluster group keeps of a channel that has another owner."""

    verb = "change.channels.discard"


class ScrubStarted(Reply):
    """The nodes that have started a scrub. The ID of a server that is not clustered is empty."""

    started: list[str]
    refused: dict[str, str]
    """The reason why each of the other nodes has not started one, by node ID."""


class Scrub(Request[ScrubStarted]):
    """Makes every node verify its store in the background (O913). With partitioning, every leader replies."""

    verb = "change.scrub"
    is_idempotent = True
    keeps_data = True
    server: Text | None = None
    """With partitioning, the name of the only server that replies. See `ServerInfo`."""

    def reports_change(self, _result: ScrubStarted, /) -> bool:
        """Return False, because a scrub changes no replicated state, and must start even if the store cannot write."""
        return False
