"""The data API's requests about cluster groups: their traffic, move checks, owners and stale copies. Pure."""

from typing import Annotated, Final

from pydantic import Field

from server.protocol.data_api import Reply, Request, Result, Text, allowed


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
    """The first entries of the configured channel list, which has `configured_count` entries."""
    configured_count: int
    moves: list[MoveInfo]
    """The moves from or to this cluster group. A long list is truncated, and `moves_count` is its full length."""
    moves_count: int
    unowned: list[str]
    """The channels that this cluster group knows to have no owner. A long list is truncated."""
    stale: list[str]
    """The channels of which this cluster group keeps a stale copy. A long list is truncated."""
    checks_moves: bool = False
    """Whether the leader knows `ReadMoveOffer` and `CheckMoveOffer`, which release 0.4.0 lacks."""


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


class Traffic(Reply):
    """The leader's load and message rates during a measurement, and its busiest channels in descending order."""

    load: float
    in_per_s: float
    out_per_s: float
    channels: list[ChannelTraffic]


MEASUREMENT_MAX_MS: Final = 60_000


class MeasureTraffic(Request[Traffic]):
    """Measures the load and the traffic, and replies after `duration_ms`."""

    verb = "read.group.traffic"
    server: Text | None = None
    """With partitioning, the name of the only server that replies. See `ServerInfo`."""
    duration_ms: Annotated[int, Field(ge=1, le=MEASUREMENT_MAX_MS), allowed(f"1 to {MEASUREMENT_MAX_MS}")]


class MoveCheck(Reply):
    """One side's result of the dry check of a channel move."""

    refusal: str = ""
    """The error with which the move would be refused now, or ""."""
    offer: str = ""
    """The donor's description of the channel, for `CheckMoveOffer`."""


class ReadMoveOffer(Request[MoveCheck]):
    """Asks a channel's owner whether it would move the channel to the cluster group `to`. This changes nothing."""

    verb = "read.channels.offer"
    channel: Text
    to: Text


class CheckMoveOffer(Request[MoveCheck]):
    """Asks the cluster group `server` whether it would accept a `MoveCheck.offer`. This changes nothing."""

    verb = "read.channels.offer.check"
    server: Text
    offer: Text


class CopyRequest(Request[Result]):
    """Base class of the requests about a channel that go to the cluster group `server`, which does not serve it."""

    channel: Text
    server: Text


class StoredCopy(Reply):
    """The sequences in a cluster group's copy of a channel."""

    first: int
    last: int


class Assignment(Reply):
    """The effect of giving an owner to a channel that no cluster group serves."""

    epoch: int
    last_owner: str
    """The cluster group that owned the channel last, or empty if no running group knows."""
    is_last_owner_running: bool
    kept: StoredCopy | None
    """The copy from which the new owner resumes. Without one, the channel restarts at sequence 1."""
    other_copies: list[str]
    """The other cluster groups that have a stale copy."""


class PlanAssignment(CopyRequest[Assignment]):
    """Checks that a channel can be assigned, and describes the effect."""

    verb = "read.channels.assignment"


class AssignChannel(CopyRequest[Assignment]):
    """Makes a cluster group the owner of a channel that no group serves."""

    verb = "change.channels.assign"


class ReadStaleCopy(CopyRequest[StoredCopy]):
    """Describes the copy that a cluster group keeps of a channel that has another owner."""

    verb = "read.channels.stale"


class DiscardStaleCopy(CopyRequest[StoredCopy]):
    """Deletes the copy that a cluster group keeps of a channel that has another owner."""

    verb = "change.channels.discard"
