import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.errors import WireError
from raft.history import LEADERSHIPS_MAX, EntryId, decode_history, encode_history, extended, identify, lacks

HISTORY = (EntryId(10, 3, 33), EntryId(20, 6, 66))


@pytest.mark.parametrize(
    ("entry", "is_lacking"),
    [
        ((10, 3, 33), False),
        ((19, 3, 33), False),
        ((25, 6, 66), False),
        ((20, 3, 33), True),  # the leadership had ended
        ((15, 3, 99), True),  # the term was used twice
        ((15, 3, 0), True),
        ((15, 4, 44), True),  # a leadership that the log does not have
        ((15, 4, 0), False),  # a leader of an earlier release
        ((9, 2, 22), False),  # before the history begins
        ((9, 3, 99), True),
    ],
)
def test_lacks_detects_entries_that_are_not_in_the_history(entry, is_lacking):
    assert lacks(HISTORY, EntryId(*entry)) is is_lacking


@pytest.mark.spec("O656")
@given(st.lists(st.sampled_from(["entry", "leader", "former leader", "former leader changes members"]), max_size=200))
def test_divergence_check_accepts_every_entry_of_the_same_log(steps):
    """A node detects diverged logs by comparing entries with its list of recent leaders.

    That list may be incomplete, because its length is limited and leaders that run an earlier release do not add to it.
    """
    history, term, entries = (), 0, []
    for index, step in enumerate(steps, 1):
        term += step != "entry"
        if step == "leader":
            history = extended(history, EntryId(index, term, 1000 + index))
        elif step == "former leader changes members":
            history = ()
        entries.append(identify(history, index, term))
    assert not any(lacks(history, entry) for entry in entries)


def test_only_the_latest_leaderships_are_kept():
    history = ()
    for number in range(1, LEADERSHIPS_MAX + 2):
        history = extended(history, EntryId(number, number, number))
    assert (len(history), history[0].index) == (LEADERSHIPS_MAX, 2)
    assert decode_history(encode_history(history)) == history


@pytest.mark.parametrize("data", [b"x", encode_history(HISTORY[::-1])])
def test_invalid_history_is_rejected(data):
    with pytest.raises(WireError, match="invalid history"):
        decode_history(data)
