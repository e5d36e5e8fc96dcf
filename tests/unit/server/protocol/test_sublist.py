"""Channel lists with wildcards, compared with a brute-force model."""

from collections.abc import Sequence
from functools import cache
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.protocol.sublist import Sublist

TOKENS = "ab"
NAMES = [".".join(tokens) for length in range(1, 5) for tokens in product((*TOKENS, "x"), repeat=length)]
"""Every name of up to four tokens. `x` stands for all tokens that no entry has; entries have three tokens at most."""

entries = st.builds(
    lambda tokens, end: ".".join([*tokens, *end]),
    st.lists(st.sampled_from([*TOKENS, "*"]), min_size=1, max_size=2),
    st.sampled_from([[], [">"], ["*"], ["a"]]),
) | st.sampled_from([">", "*"])
lists = st.lists(entries, min_size=1, max_size=6)


def stands_for(entry: str, name: str) -> bool:
    """Match a name as NATS does: `*` matches one token, and a final `>` matches one or more."""
    wanted, found = entry.split("."), name.split(".")
    if wanted[-1] == ">":
        return len(found) >= len(wanted) and all(w in ("*", f) for w, f in zip(wanted[:-1], found, strict=False))
    return len(found) == len(wanted) and all(w in ("*", f) for w, f in zip(wanted, found, strict=True))


@cache
def names_of_entry(entry: str) -> frozenset[str]:
    return frozenset(name for name in NAMES if stands_for(entry, name))


def names_of(channels: Sequence[str]) -> frozenset[str]:
    return frozenset().union(*map(names_of_entry, channels))


@pytest.mark.spec("O467")
@pytest.mark.parametrize(
    ("ours", "theirs", "common"),
    [
        ("foo", "foo", "foo"),
        ("foo", "bar", None),
        ("foo", "foo.bar", None),
        ("foo.bar", "foo", None),
        ("foo.*", "foo.bar", "foo.bar"),
        ("foo.bar", "foo.*", "foo.*"),
        ("foo.*", "*.bar", "*.bar"),
        ("foo.>", "foo", None),
        ("foo", "foo.>", None),
        ("foo.>", "foo.bar.baz", "foo.bar.baz"),
        ("foo.bar.baz", "foo.>", "foo.>"),
        ("foo.>", "*.*.baz", "*.*.baz"),
        (">", "a.b.c", "a.b.c"),
        ("a", ">", ">"),
        ("*", "a.b", None),
        ("*.a", "b.*", "b.*"),
        ("*.a", "b.b", None),
        ("foo.* foo", "foo.> bar", "foo.>"),
    ],
)
def test_overlapping_entry_of_two_lists_is_found(ours, theirs, common):
    assert Sublist(ours.split()).common_with(Sublist(theirs.split())) == common


@pytest.mark.spec("O467")
@given(lists, lists)
def test_lists_overlap_exactly_when_some_name_matches_both(ours, theirs):
    common = Sublist(ours).common_with(Sublist(theirs))
    assert (common is not None) == bool(names_of(ours) & names_of(theirs))
    if common is not None:
        assert common in theirs
        assert names_of([common]) & names_of(ours)


@pytest.mark.spec("O465")
@given(lists)
def test_entry_of_returns_a_matching_entry_exactly_if_there_is_one(channels):
    sublist = Sublist(channels)
    served = names_of(channels)
    for name in NAMES:
        entry = sublist.entry_of(name)
        assert (entry is not None) == (name in served)
        assert entry is None or name in names_of_entry(entry)


@given(lists)
def test_widest_entries_match_the_same_names_without_redundancy(channels):
    widest = Sublist(channels).widest().entries
    assert set(widest) <= set(channels)
    assert names_of(widest) == names_of(channels)
    for one in widest:
        assert not any(other != one and names_of([one]) <= names_of([other]) for other in widest)


@pytest.mark.slow
def test_names_with_thousands_of_tokens_are_handled():
    deep = ".".join("a" * 30_000)
    assert Sublist([deep]).common_with(Sublist([deep])) == deep
    assert Sublist(["a.>"]).common_with(Sublist([deep])) == deep
