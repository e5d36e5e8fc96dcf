"""A file store that tests can damage, beside an intact state to compare it with."""

import mmap
from pathlib import Path

from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.lmdb import layout
from store.lmdb.environment import open_handle
from store.store import Store
from tests.unit.store.builders import SETUP, Host, Machine, append, log_entry, messages

PAGE = mmap.PAGESIZE
COUNT, SEALED_COUNT, SIZES, PAYLOAD = 0, 4, 12, 3000
"""Offsets in a stored block."""


class Pair:
    """A store on disk and a state in memory that apply the same entries. The channel has 12 blocks of 10 messages."""

    def __init__(self, directory: Path, *, is_encrypted: bool = False) -> None:
        self.file = directory / "store" / "data.mdb"
        self._directory = directory
        self._is_encrypted = is_encrypted
        self.archiver = None
        self.intact = Machine()
        self.host = Host()
        self.store = self._open()
        self.apply(*SETUP)
        self.store.set_space_tight(is_tight=True)  # keeps the blocks separate
        for number in range(12):
            self.publish(10, 1000 + number)
        self.store.set_space_tight(is_tight=False)

    def _open(self) -> Store:
        key = OperatorKey(b"key", cipher=Cipher.AES) if self._is_encrypted else None
        return self.host.open(self._directory, operator_key=key, tail_max_bytes=0, archiver=self.archiver)

    def restart(self) -> None:
        self.store.close()
        self.store = self._open()

    def apply(self, *operations, blocks=()) -> None:
        self.intact.apply(*operations, blocks=blocks)
        self.store.apply([log_entry(self.intact.index, operations, blocks)])
        self.store.flush()

    def publish(self, count: int, size: int) -> None:
        first = self.channel.last_seq + 1
        operation, data = append(1, first, messages(first, count, size=size))
        self.apply(operation, blocks=[data])

    @property
    def channel(self):
        return self.store.state.channels["foo"]

    @property
    def expected(self):
        return self.intact.state.channels["foo"]

    def damage(self, seq: int, offset: int | None, bit: int = 0, page: bytes = bytes(PAGE)) -> None:
        """Flip a bit of the block that begins with `seq`, or overwrite its first page if `offset` is None."""
        self.store.close()
        with open_handle(self.file, is_read_only=True) as handle:
            table = handle.open_db(layout.MESSAGES, create=False)
            with handle.begin() as transaction:
                value = transaction.get(layout.MESSAGE_KEY.pack(1, seq), db=table)
        data = bytearray(self.file.read_bytes())
        start = data.index(value)
        if offset is None:
            start -= start % PAGE
            data[start : start + PAGE] = page
        else:
            data[start + offset] ^= 1 << bit
        self.file.write_bytes(data)
        self.store = self._open()

    def assert_converges(self) -> None:
        self.store.resume_work()
        self.host.run_until(lambda: not self.store.state.recounts)
        assert self.channel.first_seq == self.expected.first_seq
        assert self.channel.total_bytes == self.expected.total_bytes
