"""Identifies log entries even if a disk has reverted to an earlier state, so that a term was used twice. Pure.

Logs can fork only at an election. Each leader therefore draws a random *leadership ID*, and an index, a term and that
ID identify an entry together with all entries before it. A log's *history* lists the first entry of each of its latest
leaderships. It is part of the cluster configuration, so it survives trimming and is included in snapshots.

A leadership with the ID 0, as on a standalone server or in a log from before 0.7.0, adds nothing to the history, and
empties it when it changes the members. A history therefore lists every leadership with an ID from its first item
onwards, and says nothing before it.
"""

import struct
from collections.abc import Iterable
from itertools import pairwise, starmap
from typing import Final, NamedTuple

from raft.errors import WireError

LEADERSHIPS_MAX: Final = 64
"""The number of leaderships that a history keeps. An SQL store writes them in every transaction."""

_ITEM: Final = struct.Struct("<QQQ")


class EntryId(NamedTuple):
    """The identity of a log entry."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which nothing calls on an entry
    term: int
    leadership: int


type History = tuple[EntryId, ...]
"""The first entry of each of a log's latest leaderships, oldest first."""


def extended(history: History, first: EntryId) -> History:
    """Return `history` with the leadership that begins with the entry `first`."""
    return (*history, first)[-LEADERSHIPS_MAX:]


def identify(history: History, index: int, term: int) -> EntryId:
    """Return the identity of an entry, given the history as of that entry."""
    if history and history[-1].term == term:
        return EntryId(index, term, history[-1].leadership)
    return EntryId(index, term, leadership=0)


def lacks(history: History, entry: EntryId) -> bool:
    """Return whether `history` proves that its log does not contain `entry`. The end of the log is not considered."""
    # Find the leadership that the history lists for this index.
    first = next((first for first in reversed(history) if first.index <= entry.index), None)
    if first is None:
        # The index precedes the history, where the log has only entries of earlier terms.
        return bool(history) and entry.term >= history[0].term
    if entry.term > first.term:  # only a leadership without an ID can be missing from the history
        return entry.leadership != 0
    return (entry.term, entry.leadership) != (first.term, first.leadership)


def first_lacking(history: History, entries: Iterable[EntryId]) -> EntryId | None:
    """Return the first of `entries` that `history` proves to be absent from its log, or None."""
    return next((entry for entry in entries if lacks(history, entry)), None)


def encode_history(history: History) -> bytes:
    return b"".join(starmap(_ITEM.pack, history))


def decode_history(data: bytes) -> History:
    """Parse the output of `encode_history`. Raises WireError if `data`, which may be untrusted, is invalid."""
    if len(data) % _ITEM.size:
        raise WireError(f"invalid history of {len(data)} bytes; allowed: a multiple of {_ITEM.size}")
    history = tuple(starmap(EntryId, _ITEM.iter_unpack(data)))
    if any(one.index >= later.index or one.term >= later.term for one, later in pairwise(history)):
        raise WireError("invalid history: its leaderships are out of order; allowed: ascending indexes and terms")
    return history
