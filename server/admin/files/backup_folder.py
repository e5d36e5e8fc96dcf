"""Implements `stan-admin backups`, and the part of `backup --into` that names, removes and reports files (O1183)."""

import dataclasses
import errno
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, NoReturn

import typer
from rich.console import RenderableType
from rich.text import Text

from server.admin.terminal.columns import Column, Columns
from server.admin.terminal.output import AsJson, counted, fail, show, warn
from server.config.units import friendly_bytes, quote
from server.storage.backup.folder import (
    BackupFile,
    describe,
    list_backups,
    may_continue,
    precedes,
    prefix_of,
    series_name,
)
from server.storage.backup.output import DIRECTORY_PREFIX
from server.storage.backup.retention import Verdict, judge, last_backups, room_for
from server.storage.backup.verify import VerifiedContents
from store.files.room import NoRoomError
from store.files.system import sync_directory
from store.files.temporary import TemporaryDirectory

DEFAULT_PREFIX: Final = "stan"

STORE_DIGITS: Final = 8
"""The number of digits of a store's ID in a table."""

COLUMNS: Final = (
    Column("FILE"),
    Column("CREATED", rank=2),
    Column("BYTES", is_number=True, rank=1),
    Column("NODE", rank=3),
    Column("STORE", rank=1),
    Column("NOTE"),
)

_MARKS: Final = {
    Verdict.EARLIER_STORE: "the last backup of an earlier store, or of another server",
    Verdict.OUT_OF_ORDER: "possibly the last backup of its store, whose times and log indexes disagree",
}

_NOTES: Final = {
    Verdict.NEWEST: "kept",
    Verdict.EARLIER_STORE: f"kept until you delete it: {_MARKS[Verdict.EARLIER_STORE]}",
    Verdict.OUT_OF_ORDER: f"kept: {_MARKS[Verdict.OUT_OF_ORDER]}",
    Verdict.OTHER_STORE: "kept until you delete it: another store",
    Verdict.OTHER_CLUSTER: "kept: another cluster ID",
    Verdict.DOUBTFUL: "kept",
    Verdict.UNREADABLE: "kept",
}


def backups(
    folder: Annotated[Path, typer.Argument(help="Directory that contains the backups.")],
    as_json: AsJson = False,
) -> None:
    """List the backups in a directory, with their times, sizes and stores.

    This lists the files whose names end in .backup, and does not verify them. A node gets a new store when it starts
    without data, and when it is restored.
    """
    try:
        files = list_backups(folder)
    except OSError as error:
        fail(f"cannot list the backups in {quote(str(folder))}: {_reason(error)}")

    # Only within a series does the order of the names say which file is the newest.
    notes: dict[str, str] = {}
    for prefix in {prefix_of(file.name) for file in files} - {None}:
        notes |= _marks([file for file in files if prefix_of(file.name) == prefix])
    show(files, as_json=as_json, render=lambda: _table(files, notes))


def check_last_match(paths: Sequence[str]) -> None:
    """Exit with an error if the last backup among `paths` may be incomplete, or lack data of another one (O1184)."""
    files = [dataclasses.replace(describe(Path(path)), name=path) for path in paths]
    if files and files[-1].doubts:
        fail(
            f"the last match, {paths[-1]}, {_defect(files[-1])}. List the files with `stan-admin backups`, and pass the"
            " name of this one or of an earlier one instead of the pattern"
        )

    files = [file for file in files if not precedes(file, files[-1])]
    if skipped := [f"{name} is {mark}" for name, mark in _marks(files).items()]:
        fail(
            f"the last match, {paths[-1]}, may lack data that another backup has: {'; '.join(skipped)}."
            " Compare them with `stan-admin verify`, and pass the name of one instead of the pattern"
        )


def _marks(files: Sequence[BackupFile]) -> dict[str, str]:
    """Return a note for each file that may have data which the last backup in `files` lacks, by name."""
    backups = [file for file in files if file.store is not None]
    if not backups:
        return {}
    newest = backups[-1]
    peers = set(newest.members.values()) - {newest.store}  # their stores are in use, not earlier ones
    verdicts = last_backups([file for file in backups if file.store not in peers])
    return {name: _MARKS[verdict] for name, verdict in verdicts.items() if verdict in _MARKS}


class Series:
    """The files in `folder` whose names consist of `prefix` and a time, and the backup that is added to them.

    `keep` is the number of newest files that stay, or None for all.
    """

    def __init__(self, folder: Path, prefix: str, keep: int | None, timestamp: str) -> None:
        if not prefix or os.sep in prefix:
            fail(f"--prefix cannot be {prefix!r}, allowed: a name without a slash, such as stan")
        if not os.path.isdir(folder):  # noqa: PTH112  this raises no PermissionError
            fail(f"--into {quote(str(folder))} is not a directory: create it, or mount its volume")
        self._folder = folder
        self._prefix = prefix
        self._keep = keep
        self.new = folder / series_name(prefix, timestamp)
        if os.path.lexists(self.new):
            self._refuse_name()

        self._removed: list[BackupFile] = []
        self._verdicts: dict[str, Verdict] = {}
        self._kept: list[BackupFile] = []
        self.errors: dict[str, str] = {}
        """The reason for each surplus file that could not be removed, by name."""

    def require_owner(self, store: str | None, owner_id: int) -> None:
        """Exit unless the server of another user may continue the series. Any user can start one (O1221)."""
        if not may_continue(self._earlier(), store, owner_id):
            fail(
                f"the running server belongs to user ID {owner_id}, and no backup in {quote(str(self._folder))} is"
                " known to be of that user's server: if it is the right one, pass its data directory in --dir once"
            )

    def extend(self, planned: BackupFile, write: Callable[[Path], VerifiedContents]) -> VerifiedContents:
        """Call `write`, which creates the file that it is given, and then remove the surplus files.

        `planned` has the cluster ID, store and doubts that this file will have.
        """
        # Files that appear later belong to another run. Two runs that judged each other's could remove both.
        earlier = self._earlier()
        try:
            made, new = self._add(write)
        except OSError as error:
            if not self._make_room(error, planned, earlier):
                raise
            earlier = [file for file in earlier if file not in self._removed]
            made, new = self._add(write)

        # The new file counts as the newest, even if the clock was ahead when others were named.
        files = [*earlier, new]
        self._verdicts = judge(files, self._keep)
        self._remove([file for file in files if self._verdicts[file.name] is Verdict.SURPLUS])
        self._kept = [file for file in files if file not in self._removed]

        if self._keep is not None and (others := _other_stores(self._kept, new)):
            warn(f"note: --keep leaves the backups of other stores until you delete them: {others}")
        return dataclasses.replace(made, path=str(self.new))

    def _add(self, write: Callable[[Path], VerifiedContents]) -> tuple[VerifiedContents, BackupFile]:
        with TemporaryDirectory(DIRECTORY_PREFIX, self._folder) as staging:
            staged = staging / self.new.name
            made = write(staged)
            new = describe(staged)
            self._publish(staged)
        return made, new

    def _make_room(self, error: OSError, planned: BackupFile, files: Sequence[BackupFile]) -> bool:
        """Remove the surplus if the backup may fit without it, and return whether any file was removed.

        After `keep` was lowered on a full volume, or doubtful backups have filled it, none could succeed otherwise.
        """
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            return False
        missing_bytes = error.missing_bytes if isinstance(error, NoRoomError) else 0
        self._remove(room_for(planned, files, self._keep, missing_bytes))

        if self._removed:
            names = ", ".join(file.name for file in self._removed)
            warn(f"warning: the backup does not fit, so files beyond --keep were removed: {names}")
        elif self._keep is not None and files:
            warn("--keep cannot make room: enlarge the volume, or delete some files that `stan-admin backups` lists")
        return bool(self._removed)

    def _publish(self, staged: Path) -> None:
        """Give the backup its name, unless a run that started in the same second has taken that."""
        try:
            os.link(staged, self.new)
        except OSError:  # the name exists, or the file system has no hard links
            if os.path.lexists(self.new):
                self._refuse_name()
            staged.rename(self.new)
        sync_directory(self._folder)

    def _refuse_name(self) -> NoReturn:
        advice = "give each server its own --prefix, and make at most one backup per second"
        fail(f"{quote(str(self.new))} already exists: {advice}")

    def plan(self, planned: BackupFile, *, may_have_losses: bool = False) -> list[str]:
        """Return the names of the files that the backup `planned` would remove. Its size need not be known."""
        earlier = self._earlier()
        if not may_have_losses:  # then it has the size of the last backup of the same state
            sizes = {(file.store, file.index): file.data_bytes for file in earlier}
            planned = dataclasses.replace(planned, data_bytes=sizes.get((planned.store, planned.index)))
        verdicts = judge([*earlier, planned], self._keep)
        return [file.name for file in earlier if verdicts[file.name] is Verdict.SURPLUS]

    def document(self) -> dict[str, Any]:
        """Return the fields that `--json` adds to the summary of the backup."""
        kept = [dataclasses.asdict(file) | {"reason": self._verdicts[file.name]} for file in self._kept]
        return {"kept": kept, "removed": self._removed}

    def table(self) -> RenderableType:
        notes = {name: _NOTES.get(verdict, "cannot be removed") for name, verdict in self._verdicts.items()}
        notes.update((file.name, "removed") for file in self._removed)
        return _table(sorted([*self._removed, *self._kept], key=lambda file: file.name), notes)

    def _earlier(self) -> list[BackupFile]:
        return list_backups(self._folder, self._prefix)

    def _remove(self, files: Sequence[BackupFile]) -> None:
        self.errors = {}
        for file in files:
            try:
                (self._folder / file.name).unlink(missing_ok=True)
            except OSError as error:
                self.errors[file.name] = _reason(error)
            else:
                self._removed.append(file)


def _other_stores(files: Sequence[BackupFile], new: BackupFile) -> str:
    """Describe how much room the backups of each store other than that of `new` take, or return ""."""
    sizes: dict[str, list[int]] = {}
    for file in files:
        if file.store not in (None, new.store):
            sizes.setdefault(file.store or "", []).append(file.bytes or 0)
    return "; ".join(
        f"store {store[:STORE_DIGITS]} has {counted(len(each), 'file')} of {friendly_bytes(sum(each))}"
        for store, each in sizes.items()
    )


def _table(files: Sequence[BackupFile], notes: dict[str, str]) -> RenderableType:
    rows = [
        (
            file.name,
            file.created or "-",
            "-" if file.bytes is None else f"{file.bytes:,}",
            file.node_id or "-",
            (file.store or "-")[:STORE_DIGITS],
            ", ".join(filter(None, (notes.get(file.name), _defect(file)))),
        )
        for file in files
    ]
    return Columns(COLUMNS, rows) if rows else Text("There are no backups.")


def _defect(file: BackupFile) -> str:
    if file.error:
        return f"cannot be read: {file.error}"
    if file.doubts:
        return f"may be incomplete ({', '.join(file.doubts)})"
    return "not a backup, or truncated" if file.store is None else ""


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
