"""A compaction brings back a data file that another program has deleted (O921, O925, O929)."""

import shutil

import pytest

from store.errors import WriteError
from store.files.deleted import Fate
from store.lmdb import backend
from store.lmdb.reading.scrub import ACCOUNTING, ScrubPosition
from store.lmdb.writing import compaction
from tests.support.store_digest import digest
from tests.unit.store.builders import SETUP, fill, opened
from tests.unit.store.lmdb.compaction_steps import apply, finish


@pytest.mark.parametrize("is_copy_deleted", [False, True])
def test_compaction_rewrites_the_deleted_file(tmp_path, monkeypatch, is_copy_deleted):
    directory, install = tmp_path / "store", compaction.Compaction.install

    def delete_and_install(self):
        monkeypatch.undo()
        shutil.rmtree(directory)
        return install(self)

    with opened(tmp_path) as (store, host):
        apply(store, *SETUP)
        fill(store, 50, per_block=5, size=1000)
        store.flush()
        assert store.data_file_fate() is Fate.PRESENT
        (directory / "data.mdb").unlink()
        assert store.scrub(ScrubPosition()) is None
        if is_copy_deleted:
            monkeypatch.setattr(compaction.Compaction, "install", delete_and_install)
            store.compact(0)
            finish(store, host)
            directory.mkdir()
        assert store.data_file_fate() is Fate.DELETED
        store.compact(0)
        finish(store, host)
        assert store.data_file_fate() is Fate.PRESENT
        expected = digest(store)
    with opened(tmp_path) as (store, _):
        assert digest(store) == expected


def test_scrub_reports_the_deleted_file_once_the_rewrite_has_failed(tmp_path):
    with opened(tmp_path) as (store, host):
        apply(store, *SETUP)
        shutil.rmtree(tmp_path / "store")
        assert store.data_file_fate() is Fate.DELETED
        store.compact(0)
        finish(store, host)
        assert "No such file" in store.space().failure
        assert "No such file" in store.scrub(ScrubPosition()).damage.text


def test_broken_store_copies_its_last_commit_back(tmp_path, monkeypatch):
    """O925."""
    with opened(tmp_path) as (store, _):
        apply(store, *SETUP)
        fill(store, 50, per_block=5, size=1000)
        store.flush()
        expected = digest(store)
        shutil.rmtree(tmp_path / "store")
        monkeypatch.setattr(backend, "write", None)
        fill(store, 5, per_block=5, size=1000)
        with pytest.raises(WriteError):
            store.flush()
        assert store.has_unlinked_file()
        store.copy_back()
        assert (store.data_file_fate(), store.has_unlinked_file()) == (Fate.PRESENT, False)
    monkeypatch.undo()
    with opened(tmp_path) as (store, _):
        assert digest(store) == expected


def test_scrub_does_not_judge_a_file_that_has_taken_the_place_of_the_store(tmp_path):
    """O929: every step has the same finding, so it is logged once."""
    file = tmp_path / "store" / "data.mdb"
    with opened(tmp_path) as (store, _):
        older = file.read_bytes()
        apply(store, *SETUP)
        store.flush()
        file.unlink()
        file.write_bytes(older)
        (step,) = {store.scrub(ScrubPosition(stage)) for stage in range(ACCOUNTING + 1)}
        assert step.damage.text == f"another file has taken the place of {file}"
        assert step.following.stage > ACCOUNTING
