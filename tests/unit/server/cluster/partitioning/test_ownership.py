"""Which channels this server owns, and what it announces to other servers."""

import pytest

from server.cluster.partitioning.ownership import Ownership

HOMES = {"orders.eu": "us", "stock": "eu"}
"""One has moved away from eu, one has moved there."""


def of(group: str, *channels: str) -> Ownership:
    """Return the ownership of a cluster group after the channels in `HOMES` have moved."""
    return Ownership(channels, group, lambda: HOMES)


def announced(ownership: Ownership) -> list[str]:
    return [*ownership.configured(), *ownership.moved_here()]


@pytest.mark.spec("O476")
def test_moved_channels_belong_to_their_recipient_regardless_of_the_configured_list() -> None:
    eu, us = of("eu", "orders.>"), of("us", "stock", "bills")
    assert [eu.has(name) for name in ("orders.eu", "orders.us", "stock", "bills")] == [False, True, True, False]
    assert [us.has(name) for name in ("orders.eu", "orders.us", "stock", "bills")] == [True, False, False, True]


def test_entries_cover_all_owned_channels_without_overlap() -> None:
    eu = of("eu", "orders.>", "orders.x", "bills")
    assert eu.entries == ("orders.>", "bills", "stock")
    assert [eu.entry_of(name) for name in ("orders.eu", "stock", "other")] == ["orders.>", "stock", None]
    assert of("eu", "st*", "*").entries == ("*",)
    assert of("us", "stock", "bills").entries == ("bills", "orders.eu")


@pytest.mark.spec("O467")
@pytest.mark.parametrize(
    ("other", "common"),
    [
        (of("us", "bills"), None),
        (Ownership(["stock"], "", dict), "stock"),
        (Ownership(["orders.eu"], "", dict), None),  # the cluster group "us" owns it, and objects
        (Ownership(["orders.*"], "", dict), "orders.*"),
        (of("us", "orders.us"), "orders.us"),
    ],
)
def test_moved_channel_conflicts_only_with_servers_that_never_gave_it_up(other: Ownership, common: str | None) -> None:
    assert of("eu", "orders.>").common_with(announced(other)) == common


def test_starting_node_that_missed_a_channel_move_causes_no_conflict() -> None:
    late = Ownership(["orders.>"], "eu", dict)
    assert of("us", "bills").common_with(announced(late)) == "orders.>"
    assert of("us", "bills").common_with(announced(late), may_lag=True) is None


@pytest.mark.parametrize("entry", ["stock", "stock.>"])
def test_outdated_channel_list_of_a_starting_node_causes_no_ownership_conflict(entry: str) -> None:
    """A starting node may not have caught up with the log.

    It may therefore still claim a channel that has moved to another cluster group. The same claim from a leader is a
    conflict.
    """
    channel = "stock.tea" if entry == "stock.>" else "stock"
    ours = Ownership([entry], "us", lambda: {channel: "us"})
    told = announced(Ownership(["orders"], "eu", lambda: {channel: "eu"}))
    assert ours.common_with(told, may_lag=True) is None
    assert ours.common_with(told) is not None


@pytest.mark.spec("O467")
def test_starting_node_that_lists_an_unmoved_channel_of_another_group_conflicts() -> None:
    ours = Ownership(["stock", "bills.*"], "us", lambda: {"stock": "us"})
    assert ours.common_with(["bills.eu"], may_lag=True) == "bills.eu"
