"""Maintains the data file of a FILE or MEMORY store: its space, its integrity, and its repair from another node.

None of this changes the replicated state, so it needs no log entry. Work that writes to the file is queued in the
backend, which runs a step of it on the writer thread after each transaction.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from stan_common.file_checks import exists
from store.errors import StoreError
from store.files.deleted import Fate, fate_of
from store.lmdb.backend import DataFileSpace, LmdbBackend
from store.lmdb.digest_file import DigestFile
from store.lmdb.environment import Environment
from store.lmdb.reading.scrub import ACCOUNTING, Damage, ScrubPosition, ScrubStep, scrub_step
from store.lmdb.snapshots.supply import CatchUpSource
from store.lmdb.writing.compaction import STEP_BYTES
from store.lmdb.writing.completion import open_beside
from store.lmdb.writing.transaction import Patch
from store.persistence.backend import Backend


class FileMaintenance:
    """The operations that only a store with a data file has. They run on the store's thread unless they say otherwise.

    Installing a snapshot replaces `Store.maintenance`, so callers must not keep a reference to it.
    """

    def __init__(self, backend: LmdbBackend, resume_work: Callable[[], None]) -> None:
        self._backend = backend
        self._resume_work = resume_work
        """Starts a transaction. Queued work would otherwise wait for the next log entry."""

    # ---- space

    @property
    def is_compressing(self) -> bool:
        return self._backend.view.environment.is_compressing

    def space(self) -> DataFileSpace:
        return self._backend.space()

    def compact(self, reserve_bytes: int, step_bytes: int = STEP_BYTES) -> None:
        """Start rewriting the data file without its free pages, in the background.

        About `step_bytes` are copied after each transaction. `reserve_bytes` is the disk space to leave free.
        """
        self._backend.compact(reserve_bytes, step_bytes)
        self._resume_work()

    def reclaim(self, reserve_bytes: int) -> None:
        """Start punching holes where the data file has free pages, in the background. That needs no room for a copy."""
        self._backend.reclaim(reserve_bytes)
        self._resume_work()

    def set_joining(self, *, has_room: bool) -> None:
        """Let the following transactions join small blocks only if the disk has room. The writer must be idle."""
        self._backend.may_join = has_room

    # ---- integrity

    def scrub(self, position: ScrubPosition) -> ScrubStep | None:
        """Verify a part of the data file, or return None while it is being replaced. Blocks; thread-safe."""
        backend = self._backend
        shared = backend.at_path
        if shared is None:
            return None

        try:
            with shared.in_use() as environment:
                step = self._foreign_file(environment) or scrub_step(environment, position)
                if step.damage is not None:  # the file may have been replaced during the step
                    step = self._foreign_file(environment) or step
        except StoreError:
            if shared is backend.at_path:
                raise
            return None

        if shared is not backend.at_path:
            return None
        if step.damage is not None and step.damage.is_bad_page:
            backend.has_bad_page = True
        return step

    def _foreign_file(self, environment: Environment) -> ScrubStep | None:
        """End the pass if another file has the data file's name. Its content says nothing about this store (O929)."""
        place = self._backend.place
        if environment.file is None or fate_of(Path(place), environment.file.fileno()) is not Fate.REPLACED:
            return None
        damage = Damage(ScrubPosition(), f"another file has taken the place of {place}")
        return ScrubStep(ScrubPosition(ACCOUNTING + 1), damage)

    def fate(self) -> Fate | None:
        """Return what has become of the data file, or None if it has no name or the store is replacing it.

        Blocks, and may be called from any thread. Raises OSError.
        """
        backend = self._backend
        shared = backend.at_path
        if shared is None or backend.store_directory is None:
            return None

        path = Path(backend.place)
        with suppress(StoreError), shared.in_use() as environment:  # it is closed once it has been replaced
            if environment.file is not None:
                fate = fate_of(path, environment.file.fileno())
            else:
                fate = Fate.PRESENT if exists(path) else Fate.DELETED
            return fate if shared is backend.at_path else None
        return None

    # ---- repair, and copying between cluster members

    def patch(self, patch: Patch) -> None:
        """Replace damaged blocks after the next transaction."""
        self._backend.patch(patch)
        self._resume_work()

    def supply(self) -> CatchUpSource:
        """Return a reader of one commit, for a cluster member that copies its messages."""
        return self._backend.supply()

    def digest_file(self, token: str) -> DigestFile:
        """Return the file with the digests of the imported messages, for a cluster with that token."""
        return DigestFile(Path(self._backend.place).parent, self._backend.view.environment.keyring, token)

    def open_beside(self, directory: Path) -> Environment:
        """Open or create the file in `directory` that is to replace this damaged one. Blocks."""
        return open_beside(self._backend.view.environment, directory)


def maintenance_of(backend: Backend, resume_work: Callable[[], None]) -> FileMaintenance | None:
    """Return the maintenance of the backend's data file, or None for a database, which maintains its own files."""
    return FileMaintenance(backend, resume_work) if isinstance(backend, LmdbBackend) else None
