"""The data API's requests about channels without an owner and about stale copies, and their results. Pure."""

from server.protocol.data_api import Reply, Request, Result, Text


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
