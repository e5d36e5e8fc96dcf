"""Restores the blocks of messages whose keys were in a lost leaf page. One leaf holds about a hundred keys.

A block is restored only into a gap of a channel, and only if it proves its key. A plain block names its channel and its
sequence. An encrypted block can be decrypted only with the right key, so the sequences in the gaps are tried in turn.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import google_crc32c

from store.encryption.keyring import Keyring
from store.entries import block
from store.errors import CorruptionError
from store.lmdb import layout, placement, stored
from store.lmdb.environment import Environment
from store.lmdb.pages import HEADER_BYTES, PageFile
from store.lmdb.repair.survey import PAGE_ERRORS, PageSurvey
from store.machine.state import Channel, State

MISSES_MAX: Final = 1000
"""The number of consecutive sequences after which a search ends. A leaf's small blocks hold fewer messages."""

TRIED_MAX_BYTES: Final = 64 * 1024**3
"""The total size of the failed decryptions after which the remaining blocks count as lost."""


class _Orphan(NamedTuple):
    page: int
    size: int
    messages: int


def restore_orphans(survey: PageSurvey, environment: Environment, state: State) -> None:
    """Store the surveyed values without keys that fit the gaps in `environment`."""
    if not survey.orphan_values:
        return
    orphans = _Orphans(survey, environment.keyring)
    database = environment.databases[layout.MESSAGES]
    with environment.handle.begin(write=True, db=database) as transaction:
        cursor = transaction.cursor()
        spans = [placement.span(key, value) for key, value in cursor if placement.is_intact(cursor)]
        for channel, seqs in placement.gaps(spans, state.channels_by_id):
            for key, value in orphans.within(channel, seqs):
                transaction.put(key, value)


class _Orphans:
    """The intact blocks without keys."""

    def __init__(self, survey: PageSurvey, keyring: Keyring | None) -> None:
        self._file = survey.file
        self._keyring = keyring
        self._plain: dict[str, dict[int, _Orphan]] = {}
        """The plain blocks, by channel name and by the sequence after their last message."""
        self._sealed: list[_Orphan] = []
        self._tried_bytes = 0
        for pages in reversed(survey.orphan_values):  # the search goes backwards, and newer blocks tend to come later
            with suppress(*PAGE_ERRORS):
                value = _read_block(survey.file, pages)
                orphan = _Orphan(pages.start, len(value), stored.count(value))
                if value.startswith(stored.SEALED):
                    self._sealed.append(orphan)
                else:
                    data = stored.expand(value) if value.startswith(stored.COMPRESSED) else value
                    end = block.first_seq(data) + orphan.messages
                    self._plain.setdefault(block.subject(data), {})[end] = orphan

    def within(self, channel: Channel, seqs: range) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of the blocks in a gap, last first. The first may begin with removed messages."""
        lowest = 1 if seqs.start == channel.first_seq else seqs.start
        plain = self._plain.get(channel.name, {})
        end = seqs.stop
        misses = 0
        while end > seqs.start and (plain or self._sealed):
            orphan = plain.pop(end, None)
            if orphan is None and misses < MISSES_MAX:
                orphan = self._take_sealed(channel.channel_id, end)
            if orphan is None or end - orphan.messages < lowest:
                end -= 1
                misses += 1
            else:
                end -= orphan.messages
                misses = 0
                yield layout.MESSAGE_KEY.pack(channel.channel_id, end), self._value(orphan)

    def _take_sealed(self, channel_id: int, end: int) -> _Orphan | None:
        for orphan in self._sealed:
            if orphan.messages < end and self._tried_bytes < TRIED_MAX_BYTES:
                key = layout.MESSAGE_KEY.pack(channel_id, end - orphan.messages)
                try:
                    stored.from_stored(key, self._value(orphan), self._keyring)
                except CorruptionError:
                    self._tried_bytes += orphan.size
                else:
                    self._sealed.remove(orphan)
                    return orphan
        return None

    def _value(self, orphan: _Orphan) -> bytes:
        return self._file.overflow_data(orphan.page, orphan.size)


def _read_block(file: PageFile, pages: range) -> bytes:
    """Return the verified block in `pages`. Its size was in the leaf, so it is derived from the content."""
    data = file.overflow_data(pages.start, len(pages) * file.page_bytes - HEADER_BYTES)
    if data.startswith(stored.MARKS):
        # An encrypted or compressed block ends somewhere in its last page, at the byte where the checksum matches.
        _, count, expected = stored.HEAD.unpack_from(data)
        shortest = max(len(data) - file.page_bytes, stored.HEAD.size)
        checksum = google_crc32c.value(count.to_bytes(4, "little") + data[stored.HEAD.size : shortest])
        for size in range(shortest + 1, len(data) + 1):
            checksum = google_crc32c.extend(checksum, data[size - 1 : size])
            if checksum == expected:
                return data[:size]
        raise CorruptionError("block", f"checksum {expected:08x}", "none")
    data = data[: block.encoded_bytes(block.count(data), sum(block.lengths(data)))]
    block.verify(data)
    return data
