"""Which channels this server owns, and what it announces to other servers."""

import pytest

from server.cluster.partitioning.ownership import Ownership

HOMES = {"orders.eu": "us", "stock": "eu"}
"""One has moved away from eu, one has moved there."""


def of(group: str, *channels: str) -> Ownership:
    """With what has moved."""
    return Ownership(channels, group, lambda: HOMES)


def announced(ownership: Ownership) -> list[str]:
    return [*ownership.configured(), *ownership.moved_here()]


def test_moved_channels_belong_where_they_are() -> None:
    """O476: the list does not count for them."""
    eu, us = of("eu", "orders.>"), of("us", "stock", "bills")
    assert [eu.has(name) for name in ("orders.eu", "orders.us", "stock", "bills")] == [False, True, True, False]
    assert [us.has(name) for name in ("orders.eu", "orders.us", "stock", "bills")] == [True, False, False, True]


def test_entries_listen_to_everything() -> None:
    """A name that an entry includes needs none of its own."""
    eu = of("eu", "orders.>", "orders.x", "bills")
    assert eu.entries == ("orders.>", "bills", "stock")
    assert [eu.entry_of(name) for name in ("orders.eu", "stock", "other")] == ["orders.>", "stock", None]
    assert of("eu", "st*", "*").entries == ("*",)
    assert of("us", "stock", "bills").entries == ("bills", "orders.eu")


@pytest.mark.parametrize(
    ("other", "common"),
    [
        (of("us", "bills"), None),
        (Ownership(["stock"]), "stock"),
        (Ownership(["orders.eu"]), None),  # the group us has it, and objects
        (Ownership(["orders.*"]), "orders.*"),
        (of("us", "orders.us"), "orders.us"),
    ],
)
def test_conflicts(other: Ownership, common: str | None) -> None:
    """O467: a moved channel conflicts only with servers that never gave it up."""
    assert of("eu", "orders.>").common_with(announced(other)) == common


def test_who_starts_may_not_know_what_has_moved() -> None:
    """A node that was away while a channel left its group is not told to end."""
    late = Ownership(["orders.>"], "eu")
    assert of("us", "bills").common_with(announced(late)) == "orders.>"
    assert of("us", "bills").common_with(announced(late), may_lag=True) is None


@pytest.mark.parametrize("entry", ["stock", "stock.>"])
def test_who_starts_may_think_it_has_what_has_moved_back(entry: str) -> None:
    """A starting server's list is as old as its store and causes no objection. A leader's list is current."""
    channel = "stock.tea" if entry == "stock.>" else "stock"
    ours = Ownership([entry], "us", lambda: {channel: "us"})
    told = announced(Ownership(["orders"], "eu", lambda: {channel: "eu"}))
    assert ours.common_with(told, may_lag=True) is None
    assert ours.common_with(told) is not None


def test_who_starts_with_a_channel_of_ours_is_told() -> None:
    """O467: nothing of it has moved, so the lists decide."""
    ours = Ownership(["stock", "bills.*"], "us", lambda: {"stock": "us"})
    assert ours.common_with(["bills.eu"], may_lag=True) == "bills.eu"
