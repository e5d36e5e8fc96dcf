"""Covers stan_common/mapped_files.py."""

from itertools import product

import pytest

from stan_common.mapped_files import find
from tests.support.stores.guarded_map import guarded_map


@pytest.mark.parametrize("wanted", [b"a", b"ab", b"aa", b"aba"])
def test_search_finds_what_bytes_find_does_without_reading_past_the_end(wanted):
    assert find(b"", wanted, 0) == -1
    for size in range(1, 7):
        for data in map(bytes, product(b"ab", repeat=size)):
            with guarded_map(data) as mapped:
                for start in range(size + 2):
                    assert find(mapped, wanted, start) == find(data, wanted, start) == data.find(wanted, start)
