"""Records each channel's range of sequences outside Messages, so that missing rows are noticed (O632). Pure.

Every transaction rewrites the ServerInfo row, so the bounds of recently changed channels are stored there without an
additional statement. When there are too many, they all move to one SubsPending row per channel.

A database that was last written before 0.8.0 may have outdated records. They are therefore valid only if they were
written with the last applied entry. Their totals and leftovers are checked against the rows (`store.sql.survey`).
"""

from collections.abc import Iterable, Mapping
from typing import Final

from store.machine.state import Channel, State
from store.sql import rows_pb2 as pb
from store.sql.pending import PendingChanges, PendingRow

BOUNDS_SUBID: Final = 1 << 59
"""Offset added to a channel's ID to form the `subid` of the row in SubsPending that stores its bounds."""

RECENT_MAX: Final = 32
"""The most channels whose bounds are in the ServerInfo row. Each takes about 50 bytes."""


def of(channel: Channel, leftover: pb.Leftover | None, position: pb.Position) -> pb.Bounds:
    """Return the record of `channel`. A cluster node needs no totals, because it counts its rows at every start."""
    first_seq, last_seq, last_ns = channel.first_seq, channel.last_seq, channel.last_timestamp_ns
    bounds = pb.Bounds(first_seq=first_seq, last_seq=last_seq, last_timestamp_ns=last_ns, leftover=leftover)
    if first_seq <= last_seq and not position.is_clustered:
        totals = bounds.totals
        totals.first_seq, totals.last_seq, totals.last_timestamp_ns = first_seq, last_seq, last_ns
        totals.size = channel.total_bytes
    return bounds


def collect(
    position: pb.Position, state: State, changed: Mapping[int, pb.Leftover | None], index: int, rows: PendingChanges
) -> None:
    """Record bounds as of entry `index`, in `position` or in `rows`.

    `changed` has the IDs of the changed or deleted channels, each with its leftover.
    """
    position.bounds_index = index
    recent = position.bounds
    for number, leftover in changed.items():
        bounds, channel = recent[number], state.channels_by_id.get(number)
        if channel is None:
            del recent[number]
            rows.removed.add(BOUNDS_SUBID + number)
        else:
            bounds.CopyFrom(of(channel, leftover, position))
    if len(recent) > RECENT_MAX:
        for number, bounds in recent.items():
            rows.removed.add(BOUNDS_SUBID + number)
            rows.rows.append((BOUNDS_SUBID + number, 1, 0, 0, bounds.SerializeToString(), None))
        recent.clear()


def decode(position: pb.Position, rows: Iterable[PendingRow]) -> dict[int, pb.Bounds]:
    """Return all records by channel ID, including outdated ones."""
    return {
        subid - BOUNDS_SUBID: pb.Bounds.FromString(bytes(record or b""))
        for subid, _, _, _, record, _ in rows
        if BOUNDS_SUBID <= subid < 2 * BOUNDS_SUBID
    } | dict(position.bounds)


def recover(position: pb.Position, state: State, rows: Iterable[PendingRow]) -> dict[int, pb.Bounds]:
    """Return the valid bounds by channel ID, and have the next transaction replace any others."""
    bounds = decode(position, rows)
    if 0 < position.bounds_index == position.applied_index:
        return bounds
    state.changes.channels.update(bounds)
    return {}
