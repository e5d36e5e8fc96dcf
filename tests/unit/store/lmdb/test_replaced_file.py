"""Opening a store after a crash has interrupted the replacement of its data file."""

import os
import shutil

import pytest

from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, opened
from tests.unit.store.lmdb.compaction_steps import apply, file_names


@pytest.mark.linux
def test_start_fsyncs_the_rename_of_a_killed_process(tmp_path, monkeypatch):
    """Otherwise a power failure could bring back the old file after the journal has been trimmed."""
    directory = tmp_path / "store"
    with opened(tmp_path) as (store, _):
        apply(store, *SETUP)
    shutil.copy(directory / "data.mdb", directory / "compact.mdb")
    (directory / "compact.mdb").replace(directory / "data.mdb")

    synced_inodes = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced_inodes.append(os.fstat(descriptor).st_ino))
    with opened(tmp_path):
        assert directory.stat().st_ino in synced_inodes


def test_start_resets_the_lock_file_of_another_data_file(tmp_path):
    """A power failure may keep either of the two renames without the other."""
    lock = tmp_path / "store" / "lock.mdb"
    with opened(tmp_path) as (store, _):
        pass
    outdated = lock.read_bytes()
    with opened(tmp_path) as (store, _):
        apply(store, *SETUP)
        expected = digest(store)
    assert lock.read_bytes() != outdated
    lock.write_bytes(outdated)

    with opened(tmp_path) as (store, _):
        assert digest(store) == expected
    assert file_names(tmp_path) == ["data.mdb", "lock.mdb"]
