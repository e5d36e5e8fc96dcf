"""Changes the channels of an incomplete store while its node copies messages from the leader (O980). Pure.

Invariant: every channel's record describes the consecutive messages that this store has. The scrub, compaction,
archiving and salvage therefore need no special case. A channel's size is only an estimate, and all other records stay
at the last applied entry, until the leader's records replace them.

A *catalog* is a `State` with only the leader's channels and cluster-wide fields. Throughout this module, `own` is this
node's record of a channel, and `theirs` is the catalog's. A channel is *unverified* if its messages come from this
node's own import of the original's data, so that they may differ from the leader's.
"""

from collections.abc import Sequence
from enum import IntEnum
from itertools import pairwise
from typing import NamedTuple

from store.entries import block, message
from store.entries.operations import DeleteChannel
from store.errors import CorruptionError
from store.machine import channels
from store.machine.state import Channel, Recount, Splice, State


class MissingRange(NamedTuple):
    """Messages to fetch. Those before a channel's first one are fetched newest first, so that no gap arises."""

    channel_id: int
    seqs: range
    is_backward: bool = False

    def nearest(self, count: int) -> range:
        """Return the `count` sequences that are fetched first."""
        return self.seqs[-count:] if self.is_backward else self.seqs[:count]

    def after(self, count: int) -> MissingRange:
        """Return what is still missing once `count` messages have been fetched."""
        remaining = self.seqs[:-count] if self.is_backward else self.seqs[count:]
        return MissingRange(self.channel_id, remaining, self.is_backward)


class PartKind(IntEnum):
    """What a node has found in place of wanted messages. Nodes send the numeric values to each other."""

    BLOCK = 0
    REMOVED = 1
    DAMAGED = 2


class FetchedPart(NamedTuple):
    """The next `length` messages of a `MissingRange`. `data` is their decrypted block, if they are readable."""

    kind: PartKind
    length: int
    data: bytes = b""


def flag(state: State, *, is_incomplete: bool = True) -> None:
    """Mark the store as incomplete, or as complete again. No later change can become durable before this one."""
    state.is_incomplete = is_incomplete
    state.changes.is_cluster_changed = state.changes.is_copy_changed = True


def is_ahead(own: Channel, catalog: State) -> bool:
    """Return whether the channel is newer than the catalog, as it can be after an election."""
    theirs = catalog.channels_by_id.get(own.channel_id)
    if theirs is None:
        # IDs only rise, so a lower one belongs to a channel that the leader has deleted.
        return own.channel_id >= catalog.next_channel_id
    return own.last_seq > theirs.last_seq


def make_room(state: State, own: Channel, catalog: State) -> None:
    """Remove the channel's messages that the catalog lacks. All applied entries must have been written."""
    theirs = catalog.channels_by_id.get(own.channel_id)
    state.tail.drop_all(own.tail)
    if theirs is None or theirs.name != own.name or own.first_seq > theirs.last_seq + 1:
        delete(state, own)
        return
    _remove_after(state, own, theirs.last_seq)
    _remove_before(state, own, theirs.first_seq)


def keep_equal(state: State, own: Channel, equal: Sequence[range]) -> list[MissingRange]:
    """Remove an unverified channel's messages before the first span of `equal` and after the last.

    `equal` lists, in ascending order, the sequences whose messages match the leader's. Return the gaps between these
    spans, whose messages must be replaced.
    """
    clipped = [range(max(span.start, own.first_seq), min(span.stop, own.last_seq + 1)) for span in equal]
    kept = [seqs for seqs in clipped if seqs]
    if not kept:
        delete(state, own)
        return []

    _remove_after(state, own, kept[-1][-1])
    _discard_before(state, own, kept[0].start)
    return [MissingRange(own.channel_id, range(before.stop, after.start)) for before, after in pairwise(kept)]


def replace(state: State, missing: MissingRange, part: FetchedPart) -> None:
    """Replace stored messages with the next part of `missing`, which must not be damaged. Raises CorruptionError."""
    own = state.channels_by_id[missing.channel_id]
    seqs = missing.nearest(part.length)
    if part.kind is PartKind.REMOVED:
        _discard_before(state, own, seqs.stop)
        return

    _verified_bytes(part.data, seqs, own.name)
    deletion = Splice(own.channel_id, seqs)
    insertion = Splice(own.channel_id, seqs, part.data)
    state.changes.splices += [deletion, insertion]
    state.changes.block_bytes += len(part.data)
    state.changes.is_copy_changed = True


def confirm(state: State, catalog: State) -> None:
    """Adopt the identity of the catalog's cluster, which records that the store has only that cluster's messages.

    A backup of the store needs this identity too.
    """
    state.cluster_id = catalog.cluster_id
    state.ack_inbox_token = catalog.ack_inbox_token
    state.changes.is_cluster_changed = state.changes.is_copy_changed = True


def delete(state: State, own: Channel) -> None:
    """Delete a channel. That must be written before `create` uses its ID again."""
    channels.delete(state, DeleteChannel(own.channel_id))
    state.changes.is_copy_changed = True


def must_compare(own: Channel, theirs: Channel) -> bool:
    """Return whether this node's newest message must be read and compared with the leader's copy of it.

    That is unnecessary if both channels end with the same sequence and timestamp.
    """
    return own.count > 0 and (own.last_seq, own.last_timestamp_ns) != (theirs.last_seq, theirs.last_timestamp_ns)


def compare(state: State, own: Channel, own_newest: FetchedPart, their_copy: FetchedPart) -> bool:
    """Remove the channel's messages unless the leader has the same newest one. Return whether the two differ.

    Damage on either side is no evidence of another history, and this node may have the only readable copies.
    """
    if their_copy.kind is PartKind.REMOVED:
        _remove_before(state, own, own.last_seq + 1)
    elif own_newest.kind is their_copy.kind is PartKind.BLOCK and own_newest != their_copy:
        delete(state, own)
        return True
    return False


def create(state: State, theirs: Channel, catalog: State) -> None:
    """Add an empty channel that begins where the leader's does."""
    first_seq = theirs.first_seq
    channels.add(state, Channel(theirs.channel_id, theirs.name, theirs.limits, first_seq, first_seq - 1))
    confirm(state, catalog)


def missing_ranges(own: Channel, theirs: Channel) -> list[MissingRange]:
    """Return the messages that are missing at either end of the channel."""
    older = MissingRange(own.channel_id, range(theirs.first_seq, own.first_seq), is_backward=True)
    newer = MissingRange(own.channel_id, range(own.last_seq + 1, theirs.last_seq + 1))
    return [missing for missing in (older, newer) if missing.seqs]


def estimated_bytes(missing: MissingRange, catalog: State) -> int:
    theirs = catalog.channels_by_id[missing.channel_id]
    return theirs.total_bytes * len(missing.seqs) // theirs.count


def add(state: State, missing: MissingRange, part: FetchedPart) -> None:
    """Verify the next part of `missing`, and add it to the channel. Raises CorruptionError, and changes nothing."""
    own = state.channels_by_id[missing.channel_id]
    seqs = missing.nearest(part.length)
    changes = state.changes

    if part.kind is PartKind.REMOVED:
        _remove_before(state, own, seqs.stop)
        return
    if part.kind is PartKind.DAMAGED:  # once the store is complete, the recount reports the gap to the healer
        state.recounts[own.channel_id] = Recount(own.first_seq)
        changes.recounts.add(own.channel_id)
    else:
        own.total_bytes += _verified_bytes(part.data, seqs, own.name)
        newest_bytes = block.lengths(part.data)[-1]
        newest = part.data[-newest_bytes:]
        own.last_timestamp_ns = max(own.last_timestamp_ns, message.timestamp_ns(newest))

    if missing.is_backward:
        assert seqs.stop == own.first_seq
        own.first_seq = seqs.start
        changes.splices.append(Splice(own.channel_id, seqs))  # removed messages may still be stored there
        changes.trimmed.add(own.channel_id)  # this stops their deletion at the new first sequence
    else:
        assert seqs.start == own.last_seq + 1
        own.last_seq = seqs[-1]

    if part.data:
        changes.splices.append(Splice(own.channel_id, seqs, part.data))
    changes.channels.add(own.channel_id)
    changes.block_bytes += len(part.data)
    changes.is_copy_changed = True


def _verified_bytes(data: bytes, seqs: range, name: str) -> int:
    """Return the size of the messages in the block `data`. Raise CorruptionError unless it holds exactly `seqs`."""
    count, size = block.verify(data)
    if count != len(seqs) or block.first_seq(data) not in (0, seqs.start):
        actual = f"{count} messages from {block.first_seq(data)}"
        raise CorruptionError(f"a block of channel {name}", f"{len(seqs)} messages from {seqs.start}", actual)
    return size


def _remove_before(state: State, own: Channel, first_seq: int) -> None:
    if first_seq > own.first_seq:
        _shrink(state, own, first_seq, max(own.last_seq, first_seq - 1))
        state.changes.trimmed.add(own.channel_id)


def _discard_before(state: State, own: Channel, first_seq: int) -> None:
    """Remove unverified messages at once, so that they are not archived like those that limits remove."""
    if first_seq > own.first_seq:
        state.changes.splices.append(Splice(own.channel_id, range(own.first_seq, first_seq)))
        _shrink(state, own, first_seq, own.last_seq)


def _remove_after(state: State, own: Channel, last_seq: int) -> None:
    if last_seq < own.last_seq:
        state.changes.splices.append(Splice(own.channel_id, range(last_seq + 1, own.last_seq + 1)))
        _shrink(state, own, own.first_seq, last_seq)


def _shrink(state: State, own: Channel, first_seq: int, last_seq: int) -> None:
    """Set the channel's range of sequences, and scale its estimated size in proportion."""
    own.total_bytes = own.total_bytes * (last_seq + 1 - first_seq) // max(own.count, 1)
    own.first_seq = first_seq
    own.last_seq = last_seq
    state.changes.channels.add(own.channel_id)
    state.changes.is_copy_changed = True
