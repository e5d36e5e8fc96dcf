"""Turns changes to the in-memory state into a `Batch`: the immutable input of one LMDB transaction. Pure."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from store.constants import BLOCK_MAX_BYTES
from store.lmdb import layout, records
from store.machine import extension_state, subscribers
from store.machine.state import Changes, Channel, Splice, State

Item = tuple[bytes, bytes]
Stored = tuple[int, bytes | memoryview]
"""A block of messages, as its first sequence and its encoded data."""

REMOVED: Final = b""
"""Marker for a record that must be deleted. A real record is never empty, because it has a checksum."""

PART: Final = 1000
"""Number of changed records encoded per event loop iteration, which takes a few milliseconds (measured)."""

COMMIT_OPERATIONS: Final = 10
"""The writes that any commit needs, for the roots of its trees, the meta page and the file system's own journal."""

RECORDS_PER_PAGE: Final = 16


@dataclass(frozen=True, slots=True)
class ChannelEnd:
    """The sequences that a channel retains. The messages before `first_seq` may still have to be archived."""

    channel_id: int
    name: str
    first_seq: int
    last_seq: int
    overhead: int
    """The fixed number of bytes that is added to each message's encoded size when size limits are checked."""
    is_deleted: bool
    """Whether the channel was deleted. If so, the other fields describe it just before the deletion."""


@dataclass(frozen=True, slots=True)
class Batch:
    """The changes that one LMDB transaction writes to bring the store up to entry `index`."""

    index: int
    term: int
    block_bytes: int
    """Total size of the blocks appended since the last batch, even if limits have removed them."""
    records: dict[bytes, Collection[Item]]
    """The (key, record) pairs to write, by database name. A record equal to `REMOVED` deletes its key."""
    deleted_channels: list[int]
    first_seqs: list[tuple[int, int]]
    """(channel ID, first retained sequence) of the channels that limits trimmed. Older blocks can be deleted."""
    blocks: dict[int, list[Stored]]
    """The new blocks by channel ID, in order. Those that limits have removed are included only for archiving."""
    ends: list[ChannelEnd] = field(default_factory=list)
    """The retained sequence ranges of the channels to check for removed messages that need archiving."""
    splices: list[Splice] = field(default_factory=list)
    short_channels: Collection[int] = ()
    """The IDs of the channels that removals keep short. Large blocks would hold too many of their removed messages."""

    @property
    def operations(self) -> int:
        """An estimate of the scattered writes. In a large store, each end of a channel has its own leaf page."""
        record_count = sum(map(len, self.records.values()))
        return COMMIT_OPERATIONS + len(self.blocks) + len(self.first_seqs) + record_count // RECORDS_PER_PAGE


class Collector:
    """Builds the batch for the next LMDB transaction from the in-memory changes made since the previous batch.

    A large set of changes can be encoded in several steps. A record that changes between steps is encoded again.
    """

    def __init__(self, part: int = PART) -> None:
        self._part = part
        self._records = _empty_records()

    def collect_part(self, state: State) -> bool:
        """If many records have changed, encode some now and return True, so that building the batch blocks less."""
        if state.changes.record_count <= self._part:
            return False
        self._encode(islice(_pop_changes(state, state.changes), self._part))
        return True

    def collect(self, state: State, index: int, term: int, archived: Iterable[int] | None = None) -> Batch:
        """Return a batch with all changes since the last call, as of entry `index`.

        `archived` is None if archiving is off. Otherwise it lists the IDs of channels that the archiver must check even
        if they have not changed.
        """
        changes, state.changes = state.changes, Changes()
        self._encode(_pop_changes(state, changes))
        encoded, self._records = self._records, _empty_records()
        meta = encoded[layout.META]
        meta[layout.APPLIED_KEY] = records.seal(layout.APPLIED_KEY, records.encode_applied(index, term))
        if changes.is_cluster_changed or changes.is_counter_changed:
            meta[layout.CLUSTER_KEY] = records.seal(layout.CLUSTER_KEY, records.encode_cluster(state))
            if state.used_level or changes.is_copy_changed:
                meta[layout.FORMAT_KEY] = records.seal(layout.FORMAT_KEY, records.encode_format(state))
        channels = state.channels_by_id
        changed_channels = [number for (number,) in map(layout.ID_KEY.unpack, encoded[layout.CHANNELS])]
        ends = {} if archived is None else _ends(state, {*changed_channels, *archived}, changes.deleted)
        blocks: dict[int, list[Stored]] = {}
        for number, appended in changes.blocks.items():
            if number in ends:
                blocks[number] = appended
            elif number in channels and (retained := changes.retained_blocks(channels[number])):
                blocks[number] = retained
        return Batch(
            index=index,
            term=term,
            block_bytes=changes.block_bytes,
            records={name: items.items() for name, items in encoded.items()},
            deleted_channels=[number for number in changed_channels if number not in channels],
            first_seqs=[(number, channels[number].first_seq) for number in changes.trimmed if number in channels],
            blocks=blocks,
            ends=list(ends.values()),
            splices=[splice for splice in changes.splices if splice.channel_id in channels],
            short_channels={
                one.channel_id
                for one in map(channels.get, blocks)
                if one and one.first_seq > 1 and one.total_bytes < 2 * BLOCK_MAX_BYTES
            },
        )

    def _encode(self, changed: Iterable[tuple[bytes, bytes, bytes]]) -> None:
        encoded = self._records
        for name, key, content in changed:
            encoded[name][key] = records.seal(key, content) if content else REMOVED


def collect(state: State, index: int, term: int) -> Batch:
    return Collector().collect(state, index, term)


def _empty_records() -> dict[bytes, dict[bytes, bytes]]:
    return {name: {} for name in layout.RECORD_DATABASES}


def _pop_changes(state: State, changes: Changes) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Remove changed records from `changes` one at a time, and yield (database, key, current content) for each.

    The content is empty if the record must be deleted.
    """
    pack = layout.ID_KEY.pack
    while changes.clients:
        number, client = changes.clients.popitem()
        yield layout.CLIENTS, pack(number), b"" if client is None else subscribers.encode_client(client)
    while changes.counts:  # counters are stored in the record of the subscription or queue group
        number = changes.counts.pop()
        (changes.groups if number in state.groups else changes.subscriptions).add(number)
    while changes.extension_state:
        number = changes.extension_state.pop()
        yield layout.META, layout.EXTENSION_KEY + pack(number), extension_state.record_of(state, number)
    kinds: tuple[tuple[set[int], Mapping[int, object], Callable[..., bytes], bytes, bytes], ...] = (
        (changes.channels, state.channels_by_id, records.encode_channel, layout.CHANNELS, b""),
        (changes.limits, state.channels_by_id, records.encode_leader_limits, layout.META, layout.LIMITS_KEY),
        (changes.recounts, state.recounts, lambda _: b"1", layout.META, layout.RECOUNT_KEY),
        (changes.closed, state.closed.pages, bytes, layout.META, layout.CLOSED_KEY),
        (changes.subscriptions, state.subscriptions, subscribers.encode_subscription, layout.SUBSCRIPTIONS, b""),
        (changes.progress, state.subscriptions, subscribers.encode_progress, layout.PROGRESS, b""),
        (changes.groups, state.groups, subscribers.encode_group, layout.GROUPS, b""),
        (changes.group_progress, state.groups, subscribers.encode_group_progress, layout.GROUP_PROGRESS, b""),
    )
    for numbers, owners, encode, database, prefix in kinds:
        while numbers:
            number = numbers.pop()
            owner = owners.get(number)
            if owner is None:
                del changes.removed[-1:]
            yield database, prefix + pack(number), b"" if owner is None else encode(owner)


def _ends(state: State, numbers: Iterable[int], deleted: Iterable[Channel]) -> dict[int, ChannelEnd]:
    channels = [state.channels_by_id[number] for number in numbers if number in state.channels_by_id]
    return {
        channel.channel_id: ChannelEnd(
            channel_id=channel.channel_id,
            name=channel.name,
            first_seq=channel.first_seq,
            last_seq=channel.last_seq,
            overhead=channel.limits.message_overhead,
            is_deleted=channel.channel_id not in state.channels_by_id,
        )
        for channel in (*channels, *deleted)
    }
