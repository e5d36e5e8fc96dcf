"""Decides which backups of a series `--keep` removes (O1183). Pure.

The *current store* is that of the new backup. A backup is *doubtful* if its command had a reason to believe that it is
incomplete, and otherwise *good*. The promises are:

- A doubtful backup causes no removal, and never takes the place of a good one.
- The files of another store or cluster ID stay, and so do those that cannot be read. Another store may be that of
  another server, or the only one with data that was lost.
- Names depend on a clock, so a store's backup with the highest log index counts as its last one too.
"""

from collections.abc import Sequence
from enum import StrEnum

from server.storage.backup.folder import BackupFile


class Verdict(StrEnum):
    """Why a file of a series is kept, or that it is not."""

    NEWEST = "newest"
    DOUBTFUL = "doubtful"
    """It may be incomplete, so it does not count, but it is recent or the last of the current store."""
    EARLIER_STORE = "earlier_store"
    """It is the last backup of another store."""
    OTHER_STORE = "other_store"
    OTHER_CLUSTER = "other_cluster"
    OUT_OF_ORDER = "out_of_order"
    """It is the last of its store by only one of name and index, after a wrong clock or a return to a snapshot."""
    UNREADABLE = "unreadable"
    SURPLUS = "surplus"


def judge(files: Sequence[BackupFile], keep: int | None) -> dict[str, Verdict]:
    """Return the verdict on each file of a series, by name. The new backup comes last in `files`.

    `keep` is None if nothing is to be removed.
    """
    return _judge(files, files[-1], keep)


def room_for(new: BackupFile, files: Sequence[BackupFile], keep: int | None, missing_bytes: int) -> list[BackupFile]:
    """Return the `files` to remove so that `new` may fit, or none if that cannot free `missing_bytes`.

    The backup can still fail afterwards, so the current store retains `keep` good ones without it.
    """
    if keep is None or new.doubts:
        return []
    verdicts = _judge(files, new, keep)
    own = [file for file in files if _is_same_store(file, new)]

    # Each step gives up more, and is taken only if the earlier ones free too little.
    doubtful = [file for file in own if verdicts[file.name] is Verdict.DOUBTFUL]
    has_good = any(not file.doubts for file in own)
    steps = (
        [file for file in files if verdicts[file.name] is Verdict.SURPLUS],
        doubtful[:-1],
        doubtful[-1:] if has_good else [],
        [file for file in own if verdicts[file.name] is Verdict.OUT_OF_ORDER],
    )
    removed: list[BackupFile] = []
    for step in steps:
        removed += step
        if removed and sum(file.bytes or 0 for file in removed) >= missing_bytes:
            return removed
    return []


def last_backups(files: Sequence[BackupFile]) -> dict[str, Verdict]:
    """Return the verdict on the last backup of each store, by name. The newest file comes last in `files`."""
    backups = [file for file in files if file.store is not None]
    if not backups:
        return {}
    newest = backups[-1]
    stores: dict[str | None, list[BackupFile]] = {}
    for file in backups:
        stores.setdefault(file.store, []).append(file)

    verdicts: dict[str, Verdict] = {}
    if (highest := _highest(stores.pop(newest.store))) is not None:
        verdicts[highest.name] = Verdict.OUT_OF_ORDER
    for others in stores.values():
        verdicts |= _last_of_other(others)
    verdicts[newest.name] = Verdict.NEWEST
    return verdicts


def _judge(files: Sequence[BackupFile], new: BackupFile, keep: int | None) -> dict[str, Verdict]:
    """Judge `files`, which need not include `new` yet."""
    if keep is None or new.doubts:
        keep = len(files) + 1
    verdicts: dict[str, Verdict] = {}
    stores: dict[str, list[BackupFile]] = {}
    recent = {file.name for file in files[-keep:]}
    for file in files:
        if file.error:
            verdicts[file.name] = Verdict.UNREADABLE
        elif file.store is None:  # it may be a backup that is still being copied here
            verdicts[file.name] = Verdict.NEWEST if file.name in recent else Verdict.SURPLUS
        elif file.cluster_id != new.cluster_id:
            verdicts[file.name] = Verdict.OTHER_CLUSTER
        else:
            stores.setdefault(file.store, []).append(file)

    for store, backups in stores.items():
        if store == new.store:
            verdicts |= _judge_current(backups, keep)
        else:
            verdicts |= dict.fromkeys((file.name for file in backups), Verdict.OTHER_STORE) | _last_of_other(backups)
    return verdicts


def _judge_current(backups: Sequence[BackupFile], keep: int) -> dict[str, Verdict]:
    good = [file for file in backups if not file.doubts]
    verdicts = dict.fromkeys((file.name for file in backups), Verdict.SURPLUS)
    for file in (_highest(backups), _highest(good)):
        if file is not None:
            verdicts[file.name] = Verdict.OUT_OF_ORDER

    # A duplicate gives its place to an older, different backup. Otherwise copies of an idle store would replace all.
    repeated = _duplicates(good)
    preferred = sorted(good, key=lambda file: file.name not in repeated)
    verdicts.update((file.name, Verdict.NEWEST) for file in preferred[-keep:])

    recent = {file.name for file in backups[-keep:]}
    for file in backups:
        if file.doubts and (file.name in recent or verdicts[file.name] is Verdict.OUT_OF_ORDER):
            verdicts[file.name] = Verdict.DOUBTFUL
    return verdicts


def _last_of_other(backups: Sequence[BackupFile]) -> dict[str, Verdict]:
    """Return the verdicts on the last of another store's `backups`, and on its last good one.

    The last has the highest index. If another comes later, it counts too, because either can be the right one.
    """
    verdicts = {}
    for candidates in (backups, [file for file in backups if not file.doubts]):
        if (highest := _highest(candidates)) is not None:
            verdicts[candidates[-1].name] = Verdict.OUT_OF_ORDER
            verdicts[highest.name] = Verdict.EARLIER_STORE
    return verdicts


def _is_same_store(file: BackupFile, new: BackupFile) -> bool:
    return file.store is not None and (file.cluster_id, file.store) == (new.cluster_id, new.store)


def _highest(backups: Sequence[BackupFile]) -> BackupFile | None:
    """Return the last of the backups with the highest log index."""
    return max(reversed(backups), key=lambda file: file.index or 0, default=None)


def _duplicates(backups: Sequence[BackupFile]) -> set[str]:
    """Return the names of one store's backups for which a later one has the same index, size and kind.

    A backup of a damaged survivor can have the index of an intact one, and differ only by the data that it lacks.
    """
    known = [file for file in backups if file.index is not None and file.data_bytes is not None]
    last = {(file.index, file.data_bytes, bool(file.doubts)): file.name for file in known}
    return {file.name for file in known} - set(last.values())
