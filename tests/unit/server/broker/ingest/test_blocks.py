"""How the messages of a batch become blocks."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from server.broker.ingest.blocks import BLOCK_MAX_BYTES, split_blocks
from store.entries import block


@given(st.lists(st.integers(0, 70000), min_size=1, max_size=30))
def test_blocks_are_bounded_and_complete(sizes):
    """Blocks contain every message once and in order, and are as full as the size limit allows.

    The limit includes the message lengths. Only a block with a single message may exceed it.
    """
    records = [bytes([i]) + bytes(size) for i, size in enumerate(sizes)]
    runs = split_blocks(records)
    assert [record for run in runs for record in run] == records
    assert all(len(run) == 1 or len(block.encode(run)) <= BLOCK_MAX_BYTES for run in runs)
    assert all(len(block.encode([*one, other[0]])) > BLOCK_MAX_BYTES for one, other in pairwise(runs))
