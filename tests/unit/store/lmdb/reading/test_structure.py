"""The store depends neither on the default engine of the `lmdb` package nor on the wording of its verifier."""

import random
import struct
import sys
from contextlib import closing, suppress
from functools import partial

import lmdb
import pytest

from store.errors import CorruptionError
from store.lmdb import layout
from store.lmdb.environment import DATA_FILE, StoreIdentity, open_environment, open_handle
from store.lmdb.reading.check import check_file
from store.lmdb.reading.structure import UnverifiedError, check_structure
from store.lmdb.snapshots.snapshot import copy_environment, prepare_copy

IDENTITY = StoreIdentity("c", "n", "i")
SPARE_PAGE = [
    "freeDB DB: overflow page 9 header mp_pages 3 != OVPAGES(8000)=2",
    "freeDB DB: walked 2 overflow pages, record says 3",
    "1 page(s) are neither reachable nor in the freeDB",
]


def create(directory, engine=0):
    lmdb.open(str(directory), lib_version=engine).close()
    open_environment(directory, IDENTITY, is_synced=False).close()
    return directory / DATA_FILE


def engine_of(path):
    with open_handle(path, is_read_only=True) as handle:
        return handle.lib_version()[0]


def test_new_file_ignores_the_default_engine(tmp_path, monkeypatch):
    monkeypatch.setattr(lmdb, "open", partial(lmdb.open, lib_version=1))
    open_handle(tmp_path).close()
    assert engine_of(tmp_path) == 0


def test_store_of_the_newer_engine_opens_and_its_copies_are_converted(tmp_path):
    store = create(tmp_path / "store", engine=1).parent
    with closing(open_environment(store, IDENTITY, is_synced=False)) as environment:
        copy_environment(environment, tmp_path)
    assert (engine_of(store), engine_of(tmp_path)) == (1, 0)
    prepare_copy(store, IDENTITY, is_synced=False, keyring_of=lambda _: None).environment.close()
    assert engine_of(store) == 0


@pytest.mark.parametrize("reworded", range(3))
def test_reworded_finding_is_neither_damage_nor_success(tmp_path, monkeypatch, caplog, reworded):
    problems = list(SPARE_PAGE)
    monkeypatch.setattr("lmdb.verify.verify", lambda _: problems)
    file = create(tmp_path)
    check_file(file, is_strict=True)
    problems[reworded] = problems[reworded].replace("freeDB DB", "free list DB").replace("neither", "not")
    check_file(file)
    assert "cannot verify" in caplog.text
    with pytest.raises(UnverifiedError, match="not recognised"):
        check_file(file, is_strict=True)


def test_missing_verifier_is_neither_damage_nor_success(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "lmdb.verify", None)
    file = create(tmp_path)
    check_file(file)
    with pytest.raises(UnverifiedError, match="missing"):
        check_file(file, is_strict=True)


@pytest.mark.parametrize(("pages", "error"), [(1, CorruptionError), (2, UnverifiedError)])
def test_unknown_format_is_damage_only_if_the_meta_pages_differ(tmp_path, pages, error):
    file = create(tmp_path)
    known, unknown = (struct.pack("=II", 0xBEEFC0DE, version) for version in (1, 5))
    file.write_bytes(file.read_bytes().replace(known, unknown, pages))
    with pytest.raises(error):
        check_structure(file, is_required=True)


@pytest.mark.slow
@pytest.mark.parametrize("engine", [0, 1])
def test_findings_of_the_installed_verifier_are_recognised(tmp_path, caplog, engine):
    file = create(tmp_path, engine)
    with open_handle(tmp_path) as handle, handle.begin(write=True, db=handle.open_db(layout.MESSAGES)) as transaction:
        for number in range(12):
            transaction.put(number.to_bytes(16), bytes(number * 300))
    intact = file.read_bytes()
    used = [at for at in range(len(intact)) if any(intact[max(at - 8, 0) : at + 8])]
    chance = random.Random(1)
    for at in chance.choices(used, k=1000):
        data = bytearray(intact)
        data[at] ^= 1 << chance.randrange(8)
        file.write_bytes(data)
        with suppress(CorruptionError):
            check_structure(file)
    assert caplog.messages == []
