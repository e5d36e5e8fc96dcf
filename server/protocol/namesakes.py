"""The refusal of durables whose consumers would get the same name, for the server and `stan-admin`. Pure."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from server.protocol.data_api import format_value

LISTED_MAX: Final = 5


class Namesake(NamedTuple):
    """A durable. Either `client` or `group` is empty."""

    channel: str
    durable: str
    client: str
    group: str
    offline_since_ns: int | None
    """None while it is online, and 0 if the time is unknown."""

    def __str__(self) -> str:
        holder = f"queue group {format_value(self.group)}" if self.group else f"client {format_value(self.client)}"
        activity = "online" if self.offline_since_ns is None else "offline"
        if self.offline_since_ns:
            activity += f" since {datetime.fromtimestamp(self.offline_since_ns // 10**9, UTC):%Y-%m-%dT%H:%M:%SZ}"
        return f"{format_value(self.durable)} of {holder} on {format_value(self.channel)} ({activity})"


def same_name_error(name: str, durables: Sequence[Namesake]) -> str:
    listed = ", ".join(map(str, durables[:LISTED_MAX])) + ", ..." * (len(durables) > LISTED_MAX)
    return (
        f"{len(durables)} durables would get the same consumer name {format_value(name)}: {listed}. Remove an abandoned"
        " one with `stan-admin durables rm`, or move each with its own --consumer, in which {channel} stands for the"
        " channel"
    )
