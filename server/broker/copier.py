"""Declares what the broker must know about the copies that an extension makes of its channels."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from store.machine.state import Channel


class Uncopied(NamedTuple):
    """Where a channel is copied to, and the first sequence that is not known to have arrived there."""

    destination: str = ""
    first_seq: int = 0


class Copier:
    """Consumes channels without a subscription. This base class copies nothing, and the JetStream bridge extends it."""

    def creating(self, _name: str, _channel_id: int, /) -> None:
        """Propose whatever must be in the log entry that creates a channel."""

    def uncopied(self, _channel: Channel, /) -> Uncopied:
        return Uncopied()

    def is_behind(self, _channel: Channel, /) -> bool:
        """Return whether the channel's copy is not known to be complete, which counts as activity (O727)."""
        return False

    def drain(self, _channel: Channel, _last_seq: int, done: Callable[[], None], /) -> None:
        """Call `done` once a fresh check finds a channel copied up to a sequence, or fails or times out."""
        done()

    def deleting(self, _channel: Channel, _last_seq: int, /) -> None:
        """Propose whatever must be in the log entry that deletes a channel."""

    def settings_of(self, _name: str, /) -> Sequence[str]:
        """Return the settings that another cluster group needs to copy a channel as this one does.

        Releases compare these texts with each other, so their wording must not change.
        """
        return ()

    async def identity_of(self, _name: str, /) -> str:
        """Return a text that identifies the other end of a channel's copy, or "". Raises ServerError."""
        return ""

    async def mismatch(self, name: str, settings: Sequence[str], _identity: str, /) -> str:
        """Return why this cluster group would not continue the copy that a donor describes, or "" if it would."""
        lacking = [one for one in settings if one not in self.settings_of(name)]
        return f"lacks {lacking[0]}: configure its nodes like the donor's first" if lacking else ""
