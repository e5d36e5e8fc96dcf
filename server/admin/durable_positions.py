"""Resolves `durables reset --to` to a sequence, and describes the effect of the reset."""

import sys
from dataclasses import dataclass
from typing import Final

from server.admin.confirmation import counted
from server.admin.connection_options import ClusterAddress
from server.admin.data_requests import DataLink
from server.admin.time_options import past_time_ns
from server.admin.times import ALLOWED, parse_sequence
from server.errors import ServerError
from server.protocol.data_requests import DurableInfo, ReadMessages

OTHER_FORMS: Final = "first, last, new, a sequence, "


@dataclass(frozen=True, slots=True)
class Position:
    """The parsed value of `--to`. If neither `sequence` nor `time_ns` is set, `text` is first, last or new."""

    text: str
    sequence: int = 0
    time_ns: int = 0


def parse_position(address: ClusterAddress, channel: str, text: str) -> Position:
    """Parse the value of `--to`, or exit with an error that lists the allowed forms."""
    if text in ("first", "last", "new"):
        return Position(text)
    if (sequence := parse_sequence(text)) is not None:
        return Position(text, sequence=max(sequence, 1))
    return Position(text, time_ns=past_time_ns(address, channel, "--to", text, OTHER_FORMS))


async def resolve(data: DataLink, channel: str, position: Position) -> int:
    """Return the sequence at which the durable should resume. Raises ServerError if it is beyond the channel's end."""

    async def read_range(since: int | None = None) -> tuple[int, int]:
        reply = await data.request(ReadMessages(channel=channel, count=0, since=since))
        return reply.first, reply.end

    if position.time_ns:
        (first, _), (later, _) = await read_range(since=position.time_ns), await read_range(since=position.time_ns + 1)
        if later - first > 1:
            note = f"messages {first} to {later - 1} all have this time: pass a sequence to resume after the first"
            print(f"stan-admin: {note}", file=sys.stderr)
        return first
    first, last = await read_range()
    if not position.sequence:
        return {"first": first, "last": max(last, first), "new": last + 1}[position.text]
    if position.sequence > last + 1:
        raise ServerError(
            f'--to cannot be {position.text!r}, channel "{channel}" ends at {last}; '
            f"allowed: first, last, new, a sequence up to {last + 1}, {ALLOWED}"
        )
    if position.sequence < first:
        print(f"stan-admin: the oldest stored message is {first}", file=sys.stderr)
    return max(position.sequence, first)


def effect_text(found: DurableInfo) -> str:
    """Describe how many messages a reset skips or redelivers, from the counts in the `read.durables` reply."""
    if found.skipped is None:
        return (
            "has an effect that this server version cannot count"
            f" (not acknowledged: {found.unacked}, not sent: {found.unsent})"
        )
    skips = [f"skips {counted(found.skipped, 'message')}"] if found.skipped else []
    repeats = [f"delivers {counted(found.repeated, 'message')} again"] if found.repeated else []
    return " and ".join(skips + repeats) or "skips no messages and delivers none again"
