"""The data API's requests that copy messages and replay dead letters, and those that prepare for that. Pure."""

from typing import Annotated

from pydantic import Field, Strict

from server.protocol.data_api import Number, Reply, Request, Text


class Republished(Reply):
    """The progress of a copy or replay: `count` messages were republished, all with sequences below `next`."""

    count: int
    next: int
    last: int
    damage: list[Annotated[tuple[int, int, str], Strict(False)]]
    """The first and last sequence, and the error, of each corrupted or removed range that was skipped."""
    stopped: str = ""
    """The error that ended the request early."""
    stopped_code: str = ""
    """The `ErrorCode` of `stopped`."""
    uncertain: int = 0
    """If not 0, the messages from the sequence `next` to `uncertain - 1` may or may not have been republished."""
    outboxes: list[str] = Field(default_factory=list)
    """The outboxes that still hold republished messages for the channels of other cluster groups."""
    full: str = ""
    """The name of a full channel for which a replay has had to wait."""

    @property
    def is_complete(self) -> bool:
        return self.next > self.last


class RepublishMessages(Request[Republished]):
    """Republishes messages `first` to `last` to `target`, which may be `channel`. A long range takes many requests."""

    verb = "change.messages.copy"
    keeps_data = True
    channel: Text
    target: Text
    first: Number = 1
    last: Number | None = None

    def reports_change(self, result: Republished, /) -> bool:
        return result.is_complete


class CheckRepublish(Request[str]):
    """Requests the reason why a copy of messages `first` to `last` to `target` would be refused, or ""."""

    verb = "read.messages.copy"
    channel: Text
    target: Text
    first: Number = 1
    last: Number | None = None


class ReplayDeadLetters(Request[Republished]):
    """Moves the dead letters up to sequence `last` back to their original channels. It may take several requests."""

    verb = "change.dead_letters.replay"
    keeps_data = True
    is_idempotent = True
    channel: Text
    last: Number | None = None

    def reports_change(self, result: Republished, /) -> bool:
        return result.is_complete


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
    """Whether the server's configuration gives the channel a mirror or source (O798)."""
    switches: Annotated[tuple[str, ...], Strict(False)] = ()
    """The names of the work queue settings that are on."""


class ReadDeadLetterSettings(Request[DeadLetterSettings]):
    """Requests the limits configured for channel `name`, existing or not. `channel` or `server` selects who replies."""

    verb = "read.dead_letters.settings"
    name: Text
    channel: Text | None = None
    server: Text | None = None
