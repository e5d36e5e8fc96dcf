"""The part of `Store` that reports its sizes, its limits and the state of its files."""

from store.files.deleted import Fate
from store.files.directory import DataDirectory
from store.lmdb.backend import DataFileSpace, LmdbBackend
from store.machine import owners
from store.machine.state import State
from store.persistence.backend import Backend


class BackendSizes:
    """Reports how much the backend holds, and how much more it can take."""

    state: State
    _backend: Backend
    _directory: DataDirectory | None
    _writing_bytes: int

    @property
    def directory(self) -> DataDirectory | None:
        return self._directory

    @property
    def place(self) -> str:
        return self._backend.place

    def data_file_fate(self) -> Fate | None:
        """Return what has become of the data file, or None if there is none at the moment. Blocks; thread-safe."""
        backend = self._backend
        return backend.fate() if isinstance(backend, LmdbBackend) else None

    @property
    def message_max_bytes(self) -> int:
        """The size of the largest encoded message that can be stored. Larger messages must not be proposed."""
        return self._backend.message_max_bytes

    def owners_refusal(self, name: str) -> str:
        """Return why the store has no room to record which cluster group owns the channel `name`, or "" if it has."""
        return owners.size_refusal(self.state, name, self._backend.cluster_record_max_bytes)

    @property
    def write_error(self) -> str:
        """The error that is currently blocking writes while the backend retries. Empty if writes succeed."""
        return self._backend.write_error

    def sizes(self) -> tuple[int, int]:
        """Return the bytes that the backend uses and the size to which it can currently grow. 0 means unknown."""
        return self._backend.sizes()

    def free_bytes(self) -> int:
        """Return how many more bytes can be stored, allowing for the messages that are still waiting to be written."""
        return self._backend.free_bytes() - self.pending_bytes

    @property
    def pending_bytes(self) -> int:
        return self._writing_bytes + self.state.changes.block_bytes

    def space(self) -> DataFileSpace | None:
        """Return the space usage of the LMDB data file, or None for an SQL database, which manages its own space."""
        return self._backend.space() if isinstance(self._backend, LmdbBackend) else None

    def copy_bytes(self) -> int:
        """Estimate the size of a snapshot in bytes. An SQL database reports no size, so its messages are added up."""
        space = self.space()
        return sum(one.total_bytes for one in self.state.channels.values()) if space is None else space.live_bytes
