"""A real LMDB file for a simulated node.

The file is compacted continuously, and the simulation replaces the writer thread.
"""

import shutil
import tempfile
from pathlib import Path
from types import SimpleNamespace
from typing import Final

from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.machine.reading import ChannelReader
from store.machine.state import State
from store.persistence.backend import Transaction
from tests.support.store_digest import digest
from tests.unit.store.builders import NoReader

from .violation import ViolationError

STEP_BYTES: Final = 8192
"""So small that a compaction spans several transactions, and most crashes interrupt one."""


class StoreFile:
    """The files of one process, in a new directory below `parent`."""

    def __init__(self, parent: Path, crashed: "StoreFile | None" = None) -> None:
        """Starts empty, or with the files that `crashed` has at this moment."""
        self.directory = Path(tempfile.mkdtemp(dir=parent))
        if crashed is not None:
            shutil.copytree(crashed.directory, self.directory, dirs_exist_ok=True)
        environment = open_environment(self.directory, StoreIdentity("c", "n", "i"), is_synced=False)
        self._backend = LmdbBackend(environment, self.directory)
        self.compaction_count = 0

    def collect(self, state: State, index: int, term: int) -> Transaction:
        """The next transaction. The one before it must have been committed."""
        self._backend.compact(0, STEP_BYTES)
        transaction = self._backend.collect(state, index, term)
        if not self._backend.space().is_compacting:
            if not (self.directory / "compact.mdb").exists():
                raise ViolationError("O540", f"a compaction failed before entry {index}")
            self.compaction_count += 1
        return transaction

    def check(self, expected: State, index: int) -> None:
        """Raise ViolationError unless the file holds `expected`, with all messages, as of entry `index`."""
        state, found_index, _ = self._backend.load()
        found = digest(SimpleNamespace(state=state, read_messages=ChannelReader(self._backend).messages))
        wanted = digest(SimpleNamespace(state=expected, read_messages=ChannelReader(NoReader()).messages))
        if (found_index, found) != (index, wanted):
            raise ViolationError("R1", f"the file at entry {found_index} differs from the log up to entry {index}")

    def close(self) -> None:
        """Closes and removes the files."""
        self._backend.close()
        shutil.rmtree(self.directory)
