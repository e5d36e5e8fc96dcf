"""A sequential copy has exactly the store's records, and LMDB accepts it, or else it fails."""

import shutil
from contextlib import closing
from random import Random

import pytest

from store.errors import CorruptionError, StoreError
from store.lmdb import layout
from store.lmdb.environment import DATA_FILE, LOCK_FILE, StoreIdentity, open_environment, open_handle
from store.lmdb.pages import declared_bytes
from store.lmdb.reading import check
from store.lmdb.reading.check import check_file
from store.lmdb.reading.structure import check_structure
from store.lmdb.snapshots.building import build_store
from store.lmdb.snapshots.live import UnprotectedReadError, sequential_copy
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import write
from tests.unit.store.builders import SETUP, Machine, messages
from tests.unit.store.lmdb.live_child import copy_live
from tests.unit.store.lmdb.live_readers import answer, child


def create(directory, sizes):
    directory.mkdir()
    machine = Machine(*SETUP)
    with closing(open_environment(directory, StoreIdentity("c", "n", "i"), is_synced=False)) as environment:
        for seq, size in enumerate(sizes, 1):
            machine.publish(1, messages(seq, 1, size=size))
            write(environment, collect(machine.state, machine.index, 3))
    return directory


def records_of(path):
    with open_handle(path, is_read_only=True) as handle, handle.begin() as view:
        return {name: list(view.cursor(handle.open_db(name, view, create=False))) for name in layout.DATABASES}


def copied(store):
    target = store.with_name("copy")
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir()
    copy_live(store, target)
    return target / DATA_FILE


@pytest.mark.parametrize("sizes", [[], [1], [100, 70_000] * 150, [3_000_000] * 7], ids=len)
def test_copy_has_all_records_and_about_the_announced_size(tmp_path, sizes):
    store = create(tmp_path / "store", sizes)
    file = copied(store)
    check_file(file, is_strict=True)
    assert records_of(file) == records_of(store)
    with open_handle(store, is_read_only=True) as handle:
        page_bytes = handle.stat()["psize"]
    with sequential_copy(store) as copy:  # the last commits leave a few free pages
        assert declared_bytes(file.read_bytes()) == file.stat().st_size <= copy.size + 32 * page_bytes


@pytest.mark.spec("O664")
def test_damage_fails_the_copy_or_does_not_reach_it(tmp_path):
    """Bits are flipped at both ends of the pages, where their headers and items are.

    LMDB reads the list of databases and the identity before the copy begins, and can crash if the offset of an item in
    those two pages is wrong. Only the check that precedes the backup of a stopped server protects it from that.
    """
    store = create(tmp_path / "store", [1500, 66_000] * 5)
    with open_handle(store, is_read_only=True) as handle:
        handle.copy(str(tmp_path), compact=True)
    (tmp_path / DATA_FILE).replace(store / DATA_FILE)
    intact, expected, chance, failures = (store / DATA_FILE).read_bytes(), records_of(store), Random(1), 0
    with open_handle(store, is_read_only=True) as handle:
        size = handle.stat()["psize"]
    starts = [
        at for at in range(2 * size, len(intact), size) if intact.startswith((at // size).to_bytes(8, "little"), at)
    ]
    for _ in range(300):
        data = bytearray(intact)
        start = chance.choice(starts)
        offset = chance.randrange(-70, 30)
        data[start + offset % size] ^= 1 << chance.randrange(8)
        is_read_first = any(key in intact[start : start + size] for key in (layout.GROUP_PROGRESS, layout.IDENTITY_KEY))
        changes_item_offsets = offset >= 12  # their number is stored there, and they follow
        (store / DATA_FILE).write_bytes(data)
        try:
            if is_read_first and changes_item_offsets:
                check_structure(store / DATA_FILE)
            file = copied(store)
        except StoreError:
            failures += 1
        else:
            check_file(file, is_strict=True)
            assert records_of(file) == expected
    assert failures > 50


def replace_file(path):
    shutil.copy(path, path.with_name("new")).replace(path)


@pytest.mark.spec("O663")
def test_copy_continues_after_a_compaction_has_replaced_the_files(tmp_path):
    store = create(tmp_path / "store", [5000])
    expected = records_of(store)
    with sequential_copy(store) as copy, build_store(tmp_path, lambda _: None) as add:
        answer(child(store, "clear"))
        (store / LOCK_FILE).unlink()
        replace_file(store / DATA_FILE)
        answer(child(store, "clear"))
        copy.write_to(add)
    assert records_of(tmp_path) == expected


@pytest.mark.spec("O664")
@pytest.mark.parametrize("is_compacted", [False, True])
def test_copy_fails_if_a_writer_has_used_another_lock_file(tmp_path, is_compacted):
    store = create(tmp_path / "store", [5000])

    def take_over():
        (store / LOCK_FILE).unlink()
        answer(child(store, "clear"))
        if not is_compacted:
            raise CorruptionError("an overwritten page", "a block", "other data")
        replace_file(store / DATA_FILE)

    with pytest.raises(UnprotectedReadError), sequential_copy(store):
        take_over()


def test_check_reads_each_block_once_although_it_maps_the_file_again(tmp_path, monkeypatch):
    store, sizes = create(tmp_path / "store", [70_000] * 5), []
    monkeypatch.setattr(check, "MAPPED_MAX_BYTES", 100_000)
    check_file(store / DATA_FILE, advance=sizes.append)
    assert sizes == [len(value) for _, value in records_of(store)[layout.MESSAGES]]
