"""Reads and damages the data file of a running or stopped host without LMDB, as a failing disk would."""

from io import FileIO
from mmap import PAGESIZE
from pathlib import Path
from typing import Final, NamedTuple

from store.entries import block
from store.errors import CorruptionError
from store.files.directory import STORE_DIRECTORY
from store.lmdb import layout, records, stored
from store.lmdb.environment import DATA_FILE
from store.lmdb.pages import CommitPages
from tests.simulation.host import Host

type MessageId = tuple[int, int]
"""A channel ID and a sequence."""

RECORDS: Final = tuple(name for name in layout.DATABASES if name != layout.MESSAGES)
PARTS: Final = ("header", "sizes", "payload")


class Item(NamedTuple):
    """A block or a record in a data file."""

    database: bytes
    key: bytes
    value: bytes

    @property
    def is_intact(self) -> bool:
        try:
            if self.database == layout.MESSAGES:
                stored.verify(self.key, self.value, None)
            else:
                records.unseal(self.key, self.value, "")
        except CorruptionError:
            return False
        return True

    @property
    def messages(self) -> set[MessageId]:
        """The messages of an intact block."""
        channel_id, first_seq = layout.MESSAGE_KEY.unpack(self.key)
        return {(channel_id, first_seq + offset) for offset in range(stored.count(self.value))}

    def bits_of(self, part: str) -> range:
        """Return the bit offsets of one of the `PARTS` of an intact block. They are approximate if it is sealed."""
        sizes_end = block.encoded_bytes(stored.count(self.value), 0)
        bounds = (0, block.HEADER.size, sizes_end, len(self.value))
        return range(8 * bounds[PARTS.index(part)], 8 * bounds[PARTS.index(part) + 1])


def data_file(host: Host) -> Path:
    return host.directory / STORE_DIRECTORY / DATA_FILE


def read_items(host: Host, *databases: bytes) -> list[Item]:
    if not data_file(host).exists():
        return []
    with FileIO(data_file(host)) as file:
        pages = CommitPages(file, host.node_id, PAGESIZE, 0)
        return [Item(name, node.key, pages.value(node)) for name in databases for node in pages.nodes(name, b"")]


def intact_blocks(host: Host) -> list[Item]:
    return [item for item in read_items(host, layout.MESSAGES) if item.is_intact]


def intact_messages(host: Host) -> set[MessageId]:
    return {message for item in intact_blocks(host) for message in item.messages}


def is_intact(host: Host, *databases: bytes) -> bool:
    return all(item.is_intact for item in read_items(host, *databases))


def flip(host: Host, item: Item, bit: int) -> None:
    """Flip a bit of the item's value in place. Its checksum makes it unique, apart from old copies in free pages."""
    with FileIO(data_file(host), "r+") as file:
        content = file.readall()
        offset = content.index(item.value)
        while offset >= 0:
            file.seek(offset + bit // 8)
            file.write(bytes([item.value[bit // 8] ^ 1 << bit % 8]))
            offset = content.find(item.value, offset + 1)
