"""A data file that another program has deleted or replaced is reported, and stays so (O921, O929)."""

import pytest

from store.files.deleted import Fate
from store.lmdb.reading.scrub import ACCOUNTING, ScrubPosition
from tests.unit.store.builders import SETUP, opened
from tests.unit.store.lmdb.compaction_steps import apply, finish


@pytest.mark.spec("O921")
def test_compaction_does_not_bring_back_the_deleted_file(tmp_path):
    with opened(tmp_path) as (store, host):
        apply(store, *SETUP)
        assert store.maintenance.fate() is Fate.PRESENT
        (tmp_path / "store" / "data.mdb").unlink()
        store.maintenance.compact(0)
        finish(store, host)
        assert store.maintenance.fate() is Fate.DELETED
        assert "No such file" in store.maintenance.scrub(ScrubPosition()).damage.text


@pytest.mark.linux
@pytest.mark.spec("O929")
def test_scrub_does_not_judge_a_file_that_has_taken_the_place_of_the_store(tmp_path):
    """Every step has the same finding, so it is logged once."""
    file = tmp_path / "store" / "data.mdb"
    with opened(tmp_path) as (store, _):
        older = file.read_bytes()
        apply(store, *SETUP)
        store.flush()
        file.unlink()
        file.write_bytes(older)
        (step,) = {store.maintenance.scrub(ScrubPosition(stage)) for stage in range(ACCOUNTING + 1)}
        assert step.damage.text == f"another file has taken the place of {file}"
        assert step.following.stage > ACCOUNTING
