"""Which backups of a series `--keep` removes, after a backup or to make room for one."""

import dataclasses
import random

import pytest

from server.storage.backup.folder import BackupFile, may_continue
from server.storage.backup.retention import Verdict, judge, room_for

SIZE = 100


def backup(name, word):
    """Describe a file such as `a7`, a backup of store `a` at index 7. `a7?` is doubtful, and `x` another cluster's."""
    return BackupFile(
        name=str(name),
        bytes=SIZE,
        data_bytes=SIZE,
        cluster_id="other" if word[0] == "x" else "own",
        store=word[0],
        index=int(word[1:].removesuffix("?")),
        doubts={"stopped": "no server is running"} if word.endswith("?") else {},
    )


def series(line):
    return [backup(at, word) for at, word in enumerate(line.split())]


def after_run(files, keep):
    verdicts = judge(files, keep)
    return [file for file in files if verdicts[file.name] is not Verdict.SURPLUS]


def words_of(files, line):
    return " ".join(line.split()[int(file.name)] for file in files)


@pytest.mark.parametrize(
    ("line", "keep", "kept"),
    [
        ("a1 a2 a3 a4", 2, "a3 a4"),
        ("a1 a2 a3 a3 a3", 3, "a1 a2 a3"),
        ("a1 a2 a3 a3", 2, "a2 a3"),
        ("a1 a1 a2 a2 a2", 3, "a1 a2 a2"),
        ("a1 a2 a2", 1, "a2"),
        ("a8 a9 a2 a3 a4", 2, "a9 a3 a4"),  # the volume has returned to a snapshot
        ("a7 a3 a4 a8", 2, "a4 a8"),
        # Other stores and clusters.
        ("a1 a2 b1", 2, "a1 a2 b1"),
        ("a1 a2 b1 b2", 2, "a1 a2 b1 b2"),
        ("a1 a2 a2 b1 b1 b1", 2, "a1 a2 a2 b1 b1"),
        ("a1 a2 a3 b1 b2 b3 b4", 3, "a1 a2 a3 b2 b3 b4"),  # a frequent job beside a rare one
        ("a1 b1 a2 b2 a3 b3", 2, "a1 a2 b2 a3 b3"),
        ("x1 x2 x2 a1 a2 a3", 1, "x1 x2 x2 a3"),
        # Doubtful backups.
        ("a1 a2 a3 a4?", 1, "a1 a2 a3 a4?"),
        ("a1 a2 a3? a4? a5? a6", 2, "a2 a5? a6"),
        ("a2 a5? a6 a7", 2, "a6 a7"),
        ("a1 a2 a3 a3? a3", 3, "a1 a2 a3? a3"),
        ("a1 a2 b1? b2? b3", 2, "a1 a2 b2? b3"),
        ("a1 a2 a3? a4? b1", 1, "a1 a2 a3? a4? b1"),
    ],
)
@pytest.mark.spec("O1183")
def test_files_that_stay(line, keep, kept):
    assert words_of(after_run(series(line), keep), line) == kept


@pytest.mark.parametrize(("size", "kept"), [(SIZE, "02"), (SIZE - 1, "12"), (None, "12")])
@pytest.mark.spec("O1183")
def test_backup_with_losses_is_not_a_duplicate_of_the_last_good_one(size, kept):
    older, good, survivor = series("a5 a9 a9")
    files = after_run([older, good, dataclasses.replace(survivor, data_bytes=size)], 2)
    assert "".join(file.name for file in files) == kept


@pytest.mark.parametrize(
    ("line", "missing_files", "removed"),
    [
        ("a1 a2 a3 a4", 1, "a1"),
        ("a1 a2 a3 a4", 2, ""),
        ("a1 a2 a3 a4?", 1, ""),
        ("a1 a2 a3 b1", 1, ""),
        ("x1 x2 x3 a1 a2 a3", 1, ""),
        ("b1 b2 b3 a1 a2 a3", 1, ""),
        ("a1 a2 a3? a4? a5? a6", 1, "a3?"),
        ("a1 a2 a3? a4? a5? a6", 2, "a3? a4?"),
        ("a1 a2 a3? a4", 1, "a3?"),  # one night without a leader must not block the job for ever
        ("a3? a4", 1, ""),
        ("a9 a1 a2 a3", 1, "a9"),
    ],
)
@pytest.mark.spec("O1183")
def test_files_that_make_room_for_the_last_one(line, missing_files, removed):
    *files, new = series(line)
    assert words_of(room_for(new, files, 2, missing_files * SIZE), line) == removed


def good_of(files, store):
    return [file for file in files if file.store == store and not file.doubts]


def assert_promises(before, after, new, keep):
    removed = [file for file in before if file not in after]
    assert not (removed and new.doubts)
    assert all((file.cluster_id, file.store) == (new.cluster_id, new.store) for file in removed)

    # Neither other stores, nor doubtful backups, nor duplicates take the place of the current store's good backups.
    good, kept = good_of(before, new.store), good_of(after, new.store)
    assert len(kept) >= min(keep, len(good))
    assert len({file.index for file in kept}) >= min(keep, len({file.index for file in good}))


@pytest.mark.parametrize("keep", [1, 2, 5])
@pytest.mark.spec("O1183")
def test_promises_hold_for_any_history_and_the_series_shrinks_again(keep):
    chance = random.Random(keep)
    for _ in range(30):
        files = []
        stores = chance.choice(["a", "ab", "aaabx"])
        doubtful_share = chance.choice([0, 0.3, 0.9])
        for night in range(40):
            doubt = "?" if chance.random() < doubtful_share else ""
            new = backup(night, f"{chance.choice(stores)}{chance.randrange(8)}{doubt}")
            if chance.random() < 0.3:
                removed = room_for(new, files, keep, chance.randrange(4) * SIZE)
                remaining = [file for file in files if file not in removed]
                assert_promises(files, remaining, new, keep)
                files = remaining
            remaining = after_run([*files, new], keep)
            assert_promises([*files, new], remaining, new, keep)
            assert remaining[-1] == new
            files = remaining

        for night in range(40, 40 + keep):
            files = after_run([*files, backup(night, f"a{night}")], keep)
        assert [file.index for file in files if file.store == "a"] == list(range(40, 40 + keep))


@pytest.mark.spec("O1221")
def test_series_is_continued_only_by_its_store_or_its_owner():
    (older_release,) = series("a1")
    owned = dataclasses.replace(older_release, owner_id=1000)
    assert may_continue([BackupFile(name="truncated")], "b", 1001)
    assert may_continue([older_release], "a", 1001)
    assert may_continue([owned], "b", 1000)
    assert not may_continue([owned], "b", 1001)
    assert not may_continue([older_release], "b", 1000)
