"""The check of a data file's page structure."""

import random

from lmdb.verify import verify

from store.lmdb.environment import open_handle
from store.lmdb.reading.structure import check_structure


def test_free_list_record_with_a_spare_page_is_not_damage(tmp_path):
    """With this seed, LMDB shortens a record of its free list in place during the last commit."""
    draw, first, end = random.Random(17), 0, 0
    with open_handle(tmp_path, is_synced=False) as handle:
        database = handle.open_db(b"m")
        for commit in range(6):
            with handle.begin(write=True, db=database) as transaction:
                if commit == 1 or draw.random() < 0.1:
                    for _ in range(draw.randint((end - first) * 3 // 4, end - first)):
                        transaction.delete(first.to_bytes(16))
                        first += 1
                for _ in range(draw.choice([1, 1, 3, 20]) if commit else draw.randint(200, 650)):
                    transaction.put(end.to_bytes(16), bytes(60000))
                    end += 1
            _view = handle.begin()
        assert verify(str(tmp_path)) or handle.stat()["psize"] != 4096
    check_structure(tmp_path)
