"""Notices when another program deletes a running node's files, and has them rewritten (O920-O926).

Every file that a restart needs is either open or small enough to keep in memory:

- The journal's writer copies its own files back, and writes nothing until it has (see `raft.journal.held_files`).
- A compaction rewrites the store's file. Publishes are refused until then. A broken store copies its file back.
- This module rewrites the lock file and the small files.

No error lets the node exit before that is done. If it has lost its lock, it writes nothing and waits for the operator.

A check looks up about a dozen names, which the kernel has cached. It runs on other threads, because NFS can hang.
"""

import asyncio
import errno
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from raft.journal.writer import FileWriter
from server.config.units import quote
from server.runtime.background import start_in_thread
from server.storage.location import RECORD_FILE
from server.storage.opening import Data
from server.storage.streams.layout import CONFIG_FILE, KEY_DIRECTORY, LOCATION_FILE, location_of
from server.version import VERSION
from store.encryption.key_file import KEY_FILE
from store.errors import LockLostError
from store.files.deleted import DELETED_TEXT, Fate, recreate_directory, write_back
from store.files.directory import LOCK_FILE, STOP_FILE, TAKEOVER_FILE, DataDirectory
from store.files.fence import NO_FENCE
from store.files.volume import RESERVE_MIN_BYTES
from store.lmdb.environment import DATA_FILE

logger = logging.getLogger(__name__)

CHECK_INTERVAL_S: Final = 1.0
SHORT_INTERVAL_S: Final = 0.1
"""The interval while publishes or a shutdown wait for a rewrite."""

RETRY_S: Final = 5.0
STEP_BYTES: Final = 4 * 1024 * 1024
"""The size of a compaction's steps. They are larger than usual, because a crash would lose the store meanwhile."""

NAMED_MAX: Final = 3

LOCK_REPLACED_TEXT: Final = f"another file has taken the place of {LOCK_FILE}, delete it unless another server uses it"
LOCK_LOST_TEXT: Final = "cannot rewrite them, because it has lost its lock: save them and then kill it"


class Findings(NamedTuple):
    """The result of one check of the data directory."""

    store: Fate | None = None
    """The fate of the store's file, or None if it is unknown."""
    rewritten: Sequence[Path] = ()
    missing: Sequence[Path] = ()
    obstacle: str = ""
    is_lock_lost: bool = False
    is_lock_replaced: bool = False
    """Whether another file has the lock file's name, so that a new server may be using the directory."""


class FileWatchListener(Protocol):
    """The part of a node that acts on the findings."""

    def on_rewritten(self, text: str) -> None:
        """Report a repair. `text` completes the words "this node has"."""

    def on_missing(self) -> None:
        """Called after each check, once files have been missing for two intervals."""


class SmallFiles:
    """Remembers the small files of a node, and rewrites them and the lock file. All methods block."""

    def __init__(self, directory: DataDirectory, journal: Path) -> None:
        self._directory = directory
        self._journal = journal
        self._contents: dict[Path, tuple[int, bytes] | None] = {}
        """The modification time and content of each file, or None if it has not been seen."""
        self._lock_rewrites = 0
        self._working_directory = None if directory.path.is_absolute() and journal.is_absolute() else Path.cwd()

    def check(self) -> Findings:
        """Rewrite what is missing. Raises OSError if it is unknown what that is."""
        directory, lock = self._directory, self._directory.lock
        lock.is_kept = True
        fate = lock.fate()
        if fate is Fate.MOVED:
            return Findings()
        missing = [file for file in self._files() if self._is_deleted(file)]
        try:
            if fate is Fate.REPLACED:
                if lock.is_renewed:  # an FT server must not rewrite even its journal until the next renewal fails
                    lock.confirm()
                return Findings(missing=missing, obstacle=LOCK_REPLACED_TEXT, is_lock_replaced=True)
            self._restore_working_directory()
            lock.rewrite()
            if missing:
                directory.guard()
            for file in missing:
                write_back(file, [(self._contents[file] or (0, b""))[1]], directory.fence)
            if not directory.store_path.is_dir():
                recreate_directory(directory.store_path)
            directory.fence.recreate()
        except LockLostError:
            return Findings(is_lock_lost=True)
        except OSError as error:
            missing += [directory.path / LOCK_FILE] if fate is Fate.DELETED else []
            return Findings(missing=missing, obstacle=str(error))
        if self._lock_rewrites != lock.rewrites:  # an FT server's own check of the lock may have been first
            self._lock_rewrites = lock.rewrites
            missing.append(directory.path / LOCK_FILE)
        return Findings(rewritten=missing)

    def _restore_working_directory(self) -> None:
        """Recreate and enter the working directory if it was deleted, because relative paths lead nowhere otherwise."""
        if self._working_directory is not None:
            try:
                Path.cwd()
            except FileNotFoundError:
                recreate_directory(self._working_directory)
                os.chdir(self._working_directory)

    def _files(self) -> list[Path]:
        if not self._contents:
            path, streams = self._directory.path, location_of(self._directory.path)
            files = [path / name for name in (RECORD_FILE, TAKEOVER_FILE, LOCATION_FILE, STOP_FILE)]
            files += self._directory.store_path / STOP_FILE, self._journal / f"{VERSION}.release"
            files += streams / KEY_DIRECTORY / KEY_FILE, streams / CONFIG_FILE
            self._contents = dict.fromkeys(files)
        return list(self._contents)

    def _is_deleted(self, file: Path) -> bool:
        known = self._contents[file]
        try:
            modified_ns = file.stat().st_mtime_ns
            if known is None or known[0] != modified_ns:
                self._contents[file] = modified_ns, file.read_bytes()
        except FileNotFoundError:
            return known is not None
        except OSError as error:  # such as a lack of permission, which must not prevent the other checks
            logger.debug("cannot check whether a file was deleted: %s", error)
        return False


class FileWatch:
    """Checks the files of `data` every second. It does nothing for a node without local files."""

    def __init__(self, data: Data, set_store_deleted: Callable[[bool], None]) -> None:
        self.damage = ""
        """The files that are missing and what the node is doing about them, or "" if there are none."""
        self.listener: FileWatchListener | None = None
        self.on_waiting: Callable[[], None] = lambda: None
        """Called after each check for as long as deleted files delay a shutdown."""
        self._rewritten: dict[Path, None] = {}
        """The files that were rewritten since the start, as an ordered set."""
        self._data = data
        self._set_store_deleted = set_store_deleted
        self._is_store_deleted = self._has_compacted = False
        self._compact_at_s = self._copy_began_s = self._intact_s = float("-inf")
        self._journal_check: asyncio.Future[None] | None = None
        self._copying: asyncio.Future[None] | None = None
        self._copy_failure: BaseException | None = None
        self._is_stopping = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self, on_fatal: Callable[[BaseException], None]) -> None:
        data, directory = self._data, self._data.store.directory
        if isinstance(data.writer, FileWriter) and directory is not None and data.journal_directory is not None:
            small = SmallFiles(directory, data.journal_directory)
            self._task = asyncio.create_task(self._run(data.writer, small, on_fatal))

    async def finish(self) -> None:
        """Check once more, and wait until all is rewritten, because the open files may be the last copy (O922)."""
        self._is_stopping.set()
        if self._task is not None:
            await self._task

    def give_up_directory(self) -> bool:
        """Stop all writes, because another server may own the directory. Return whether exiting would destroy files."""
        directory = self._data.store.directory
        if directory is None:
            return False
        directory.lock.is_lost = True
        return bool(self._unlinked())

    def _unlinked(self) -> list[Path]:
        """Return the files that exist only as long as this process does. NFS has none, and is not queried."""
        writer, store = self._data.writer, self._data.store
        if not isinstance(writer, FileWriter) or store.fence is not NO_FENCE or not self._has_data:
            return []
        return ([Path(store.place)] if store.has_unlinked_file() else []) + writer.held.unlinked()

    @property
    def _has_data(self) -> bool:
        """A node that has never had data has nothing to save, and an operator may be restoring a backup there."""
        return self._data.has_joined or self._data.log.durable_index > 1

    async def _run(self, writer: FileWriter, small: SmallFiles, on_fatal: Callable[[BaseException], None]) -> None:
        has_warned = False
        while True:
            is_last = self._is_stopping.is_set()
            try:
                must_wait = self._has_data and await self._round(writer, small, is_last=is_last)
            except Exception as error:  # noqa: BLE001  not even a bug may end the process with the last copy
                on_fatal(error)
                must_wait = bool(self._unlinked())
            if is_last and not must_wait:
                return
            if is_last and self.damage:
                self.on_waiting()
                if not (has_warned or LOCK_LOST_TEXT in self.damage):
                    has_warned = True
                    logger.warning("the shutdown waits until the deleted files are rewritten: SIGKILL would lose them")
            await self._pause(is_last=is_last)

    async def _pause(self, *, is_last: bool) -> None:
        if is_last or (self._is_store_deleted and self._is_compacting):
            await asyncio.sleep(SHORT_INTERVAL_S)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_INTERVAL_S):
                await self._is_stopping.wait()

    async def _round(self, writer: FileWriter, small: SmallFiles, *, is_last: bool = False) -> bool:
        """Check all files, and return whether the process holds data that it would lose by exiting."""
        store = self._data.store
        try:
            findings = await asyncio.wrap_future(start_in_thread(lambda: self._check(small)))
        except (OSError, RuntimeError) as error:  # the latter if no thread can be started
            logger.debug("cannot check for deleted files: %s", error)
            findings = Findings()
        if findings.is_lock_lost:  # the directory may be another server's
            unlinked = self._unlinked()
            self._report([], unlinked, LOCK_LOST_TEXT)
            return bool(unlinked)
        if self._journal_check is None or self._journal_check.done():
            self._journal_check = asyncio.wrap_future(writer.rewrite_deleted())
        await asyncio.wait([self._journal_check], timeout=SHORT_INTERVAL_S)
        # A shutdown needs this result. On a slow file system, the check of each further round would be late too.
        while is_last and not (self._journal_check.done() or writer.held.unwritten[0]):
            await asyncio.wait([self._journal_check], timeout=SHORT_INTERVAL_S)

        is_journal_unsure = not self._journal_check.done()
        missing, obstacle = writer.held.unwritten
        is_journal_unsure |= bool(missing)
        missing, obstacles = [*missing, *findings.missing], [obstacle, findings.obstacle]
        rewritten = [*writer.held.take_rewritten(), *findings.rewritten]
        file = Path(store.place)
        if findings.store is not None and self._is_store_deleted != (findings.store in (Fate.DELETED, Fate.REPLACED)):
            self._is_store_deleted, self._has_compacted = not self._is_store_deleted, False
            self._set_store_deleted(self._is_store_deleted)
            rewritten += [] if self._is_store_deleted else [file]
        if self._is_store_deleted:
            missing.insert(0, file)
            obstacles.insert(
                0, LOCK_REPLACED_TEXT if findings.is_lock_replaced else self._rewrite_store(findings.store)
            )
        obstacle = next(filter(None, obstacles), "")
        self._report(rewritten, missing, f"cannot rewrite them yet ({obstacle})" if obstacle else "is rewriting them")
        if isinstance(self._copy_failure, OSError) and self._copy_failure.errno == errno.ESTALE:
            return False  # another machine has deleted the file on NFS, so it is lost already
        # The check may have failed, or may have met a compaction that was replacing the file.
        return is_journal_unsure or self._is_store_deleted or (findings.store is None and bool(self._unlinked()))

    def _check(self, small: SmallFiles) -> Findings:
        store = self._data.store
        if store.directory is not None and store.directory.lock.is_lost:
            return Findings(is_lock_lost=True)
        fate = store.data_file_fate()
        return (Findings() if fate is Fate.MOVED else small.check())._replace(store=fate)

    @property
    def _is_compacting(self) -> bool:
        space = self._data.store.space()
        return space is not None and space.is_compacting

    def _rewrite_store(self, fate: Fate | None) -> str:
        """Start a compaction if none is running. Return what prevents the rewrite, or "" if nothing is known to."""
        store, now_s = self._data.store, asyncio.get_running_loop().time()
        if fate is Fate.REPLACED:
            return f"another file has taken the place of {DATA_FILE}, move that away"
        if store.is_broken:
            return self._copy_back(fate)
        space = store.space()
        assert space is not None
        failure = space.failure if self._has_compacted else ""
        if fate is Fate.DELETED and not space.is_compacting and (not failure or now_s >= self._compact_at_s):
            self._has_compacted, self._compact_at_s = True, now_s + RETRY_S
            store.compact(RESERVE_MIN_BYTES, STEP_BYTES)
        return failure

    def _copy_back(self, fate: Fate | None) -> str:
        """Start copying a broken store's file, once no snapshot can replace it. Return why the last attempt failed."""
        now_s = asyncio.get_running_loop().time()
        if self._copying is None:
            if fate is Fate.DELETED and self._is_stopping.is_set():
                self._copy_began_s = now_s
                self._copying = asyncio.wrap_future(start_in_thread(self._data.store.copy_back))
        elif self._copying.done():  # `fate` may be older than the copy, so only the next round can start another
            self._copy_failure, self._copying = self._copying.exception(), None
        elif now_s > self._copy_began_s + CHECK_INTERVAL_S:  # this attempt is past the obstacle
            self._copy_failure = None
        return str(self._copy_failure or "")

    def _report(self, rewritten: Sequence[Path], missing: Sequence[Path], outlook: str) -> None:
        if rewritten:
            logger.warning("rewrote %s: %s", DELETED_TEXT, ", ".join(quote(str(file)) for file in rewritten))
            self._rewritten |= dict.fromkeys(rewritten)
            if self.listener is not None:
                self.listener.on_rewritten(f"rewritten {DELETED_TEXT}: {_named([*self._rewritten])}")
        damage = f"do not kill this node: it holds {DELETED_TEXT} ({_named(missing)}), and {outlook}" if missing else ""
        if damage and _without_digits(damage) != _without_digits(self.damage):  # the free space keeps changing
            logger.error("%s: see `stan-admin manual damage deleted-files`", damage)
        self.damage = damage
        now_s = asyncio.get_running_loop().time()
        if not damage:
            self._intact_s = now_s
        elif now_s > self._intact_s + 2 * CHECK_INTERVAL_S and self.listener is not None:
            self.listener.on_missing()


def _named(files: Sequence[Path]) -> str:
    files = sorted(files, key=lambda file: file.name == STOP_FILE)  # it is the least important, and has a long name
    more = f" and {len(files) - NAMED_MAX} more" if len(files) > NAMED_MAX else ""
    return ", ".join(quote(str(file)) for file in files[:NAMED_MAX]) + more


def _without_digits(text: str) -> str:
    return "".join(character for character in text if not character.isdigit())
