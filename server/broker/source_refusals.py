"""Decides why only its JetStream source may write to a channel, and what the operator can do about it (O735, O1370)."""

from typing import Final, NamedTuple

from server.broker.channels import Channels
from server.protocol import responses


class SourceRefusal(NamedTuple):
    """One of the three reasons: the publishers have moved, the durables have, or a `source` entry refuses clients."""

    text: str
    moved: str = ""
    """Who has moved to JetStream."""
    way_back: str = ""
    """The steps that allow a replay. It is a template for the channel's name and the command that moves it back."""


_PUBLISHERS_MOVED: Final = SourceRefusal(
    responses.PUBLISHERS_MOVED,
    "publishers",
    "stop the new publishers, run `{move_back}`, replay, and move the publishers again",
)
_DURABLES_MOVED: Final = SourceRefusal(
    responses.DURABLES_MOVED,
    "durables",
    "return the durables of channel {channel} to their old applications (`stan-admin jetstream move-durable --back`), "
    "replay, and move them again once those have caught up",
)


def source_refusal(channels: Channels, name: str, *, is_client: bool = False) -> SourceRefusal | None:
    """Return why a client, or else a copy, replay or dead letter of the server, may not write to the channel."""
    if channels.refuses_publishes(name):
        return _PUBLISHERS_MOVED
    if (feed := channels.feeds.get(name)) is None or not feed.refuses_publishes:
        return None
    if is_client:
        return SourceRefusal(responses.read_only(feed.setting))
    channel = channels.state.channels.get(name)
    consumers = () if channel is None else channels.state.consumers_of(channel)
    return _DURABLES_MOVED if any(one.moved is not None for one in consumers) else None


def refusal_in(text: str) -> SourceRefusal | None:
    """Return the refusal that an error quotes. Another cluster group sends only its text, which is part of the wire."""
    return next((refusal for refusal in (_DURABLES_MOVED, _PUBLISHERS_MOVED) if refusal.text in text), None)
