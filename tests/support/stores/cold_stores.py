"""Fills file stores with old messages, for benchmarks and for the tests of stores that are not in the page cache.

The blocks are written directly to LMDB. That is faster than publishing, gives the same layout on every machine, and
allows timestamps in the past.
"""

import ctypes
import mmap
import os
import struct
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from server.protocol.stan_pb2 import MsgProto
from store.constants import BLOCK_MAX_BYTES
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries import block
from store.files.directory import STORE_DIRECTORY
from store.lmdb import layout, stored
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import DATA_FILE, open_environment, read_store_identity
from store.machine.state import Channel
from store.original.target import find_or_create
from tests.support.disks.hosts import empty_page_cache
from tests.support.servers.server_process import ServerProcess

PREFIX: Final = "old"
PAYLOAD: Final = os.urandom(8000)
KEY: Final = "the key of the cold stores"
AGE_NS: Final = 30 * 24 * 3600 * 10**9
TRANSACTION_BYTES: Final = 8 * 2**20
"""The size of a busy server's transactions."""

PAGE_HEADER: Final = struct.Struct("=Q2xH")
"""The number and the flags of an LMDB page."""
TREE_FLAGS: Final = (1, 2, 8)
"""The flags of a branch, a leaf and a meta page. The remaining pages hold large values, such as blocks."""


@dataclass(frozen=True, slots=True)
class Contents:
    """A store with `count` messages in each of its channels, which have received them in turn."""

    channels: int
    count: int
    is_encrypted: bool = False
    has_small_blocks: bool = False

    @property
    def names(self) -> list[str]:
        return [f"{PREFIX}.{number}" for number in range(self.channels)]

    @property
    def payload_bytes(self) -> int:
        return self.channels * self.count * len(PAYLOAD)

    @property
    def options(self) -> tuple[str, ...]:
        """The options with which a server opens the store, and removes nothing."""
        encryption = ("-encrypt", "-encryption_key", KEY) if self.is_encrypted else ()
        return ("-mc", "0", "-mm", "0", "-mb", "0", *encryption)


class Period(NamedTuple):
    """The time over which the messages of every channel are spread, in Unix nanoseconds."""

    begin_ns: int
    end_ns: int

    def at(self, share: float) -> int:
        """Return the time by which that share of the messages had been published."""
        return self.begin_ns + round(share * (self.end_ns - self.begin_ns))

    def age_ns(self, share: float) -> int:
        """Return the age that that share of the messages exceeds now."""
        return time.time_ns() - self.at(share)


def fill(directory: Path, contents: Contents) -> Period:
    """Create the data directory of a standalone server. It is not fsynced."""
    with ServerProcess(directory=directory, options=contents.options):
        period = Period(time.time_ns() - AGE_NS, time.time_ns())
    add_messages(directory, contents, period)
    return period


def add_messages(directory: Path, contents: Contents, period: Period) -> None:
    """Add the channels to a stopped server's store. Equal arguments give equal messages, as cluster nodes need."""
    path = directory / STORE_DIRECTORY
    identity = read_store_identity(path)
    assert identity is not None
    operator_key = OperatorKey(KEY.encode(), cipher=Cipher.AES) if contents.is_encrypted else None
    environment = open_environment(path, identity, is_synced=False, operator_key=operator_key)
    with closing(LmdbBackend(environment, path)) as backend:
        state, index, term = backend.load()
        channels = [find_or_create(state, name, 1) for name in contents.names]
        for blocks in _transactions(contents, channels):
            with environment.handle.begin(environment.databases[layout.MESSAGES], write=True) as transaction:
                for channel, seqs in blocks:
                    key = layout.MESSAGE_KEY.pack(channel.channel_id, seqs.start)
                    data = block.encode([_next_message(channel, period.at(seq / contents.count)) for seq in seqs])
                    transaction.put(key, stored.to_stored(key, data, environment.keyring))
            state.changes.channels.update(state.channels_by_id)
            backend.collect(state, index, term).commit()  # The same index keeps the journal valid.


def _transactions(contents: Contents, channels: list[Channel]) -> Iterator[list[tuple[Channel, range]]]:
    """Yield the blocks of each transaction, in the order in which they go into the file."""
    per_block = 1 if contents.has_small_blocks else BLOCK_MAX_BYTES // len(PAYLOAD)
    per_channel = per_block * max(1, TRANSACTION_BYTES // (len(channels) * per_block * len(PAYLOAD)))
    for seqs in _split(range(1, contents.count + 1), per_channel):
        if contents.has_small_blocks:
            yield [(channel, part) for part in _split(seqs, per_block) for channel in channels]
        else:
            yield [(channel, part) for channel in channels for part in _split(seqs, per_block)]


def _split(seqs: range, size: int) -> list[range]:
    return [seqs[start : start + size] for start in range(0, len(seqs), size)]


def _next_message(channel: Channel, timestamp_ns: int) -> bytes:
    """Encode a message, and count it in the channel."""
    channel.last_seq += 1
    channel.last_timestamp_ns = timestamp_ns
    message = MsgProto(sequence=channel.last_seq, subject=channel.name, data=PAYLOAD, timestamp=timestamp_ns)
    data = message.SerializeToString()
    channel.total_bytes += len(data)
    return data


@contextmanager
def only_trees_cached(directory: Path) -> Iterator[None]:
    """Evict the blocks of the idle store in `directory`, and lock the pages of its trees in the page cache.

    The server stalls if it must read a root page from a hung volume (O885). Some machines evict such pages within
    seconds, even with free memory.
    """
    store = directory / STORE_DIRECTORY
    with (store / DATA_FILE).open("r+b", buffering=0) as file, mmap.mmap(file.fileno(), 0) as mapped:
        offsets = [offset for offset in range(0, len(mapped), mmap.PAGESIZE) if _is_tree_page(file.fileno(), offset)]
        empty_page_cache(store)

        mapped.madvise(mmap.MADV_RANDOM)  # read-ahead would cache the blocks again
        for offset in offsets:
            _lock(mapped, offset, mmap.PAGESIZE)
        yield


@contextmanager
def wholly_cached(directory: Path) -> Iterator[None]:
    """Lock the present pages of the store in `directory` in the page cache, because some machines evict them early."""
    path = directory / STORE_DIRECTORY / DATA_FILE
    with path.open("r+b", buffering=0) as file, mmap.mmap(file.fileno(), 0) as mapped:
        _lock(mapped, 0, len(mapped))
        yield


def _lock(mapped: mmap.mmap, offset: int, size: int) -> None:
    start = ctypes.addressof(ctypes.c_char.from_buffer(mapped))
    status = ctypes.CDLL(None, use_errno=True).mlock(ctypes.c_void_p(start + offset), ctypes.c_size_t(size))
    assert status == 0, os.strerror(ctypes.get_errno())


def _is_tree_page(descriptor: int, offset: int) -> bool:
    number, flags = PAGE_HEADER.unpack(os.pread(descriptor, PAGE_HEADER.size, offset))
    return number * mmap.PAGESIZE == offset and flags in TREE_FLAGS
