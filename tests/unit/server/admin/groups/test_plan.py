"""The planning of channel moves and leadership transfers that balance cluster groups (O801)."""

from collections import Counter
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.admin.groups.plan import (
    BUSY_MIN,
    GAP_MIN,
    ChannelLoad,
    Placement,
    channel_loads,
    plan_moves,
    plan_transfers,
)
from server.protocol.group_requests import ChannelTraffic, GroupTraffic


def channels_of(group, **loads):
    return [ChannelLoad(name, group, load) for name, load in loads.items()]


def loads_of(channels, groups="ABC"):
    return {group: sum(one.load for one in channels if one.group == group) for group in groups}


@pytest.mark.spec("O801")
@pytest.mark.parametrize(
    ("groups", "channels", "moves", "note"),
    [
        ("AB", [], [], "No leader has a load of 30% or more."),
        ("AB", channels_of("A", x=0.14, y=0.14), [], "No leader has"),
        ("AB", channels_of("A", x=0.55, y=0.05) + channels_of("B", z=0.5), [], "The load is about even."),
        ("A", channels_of("A", x=0.4, y=0.4), [], "Channel moves need at least two"),
        ("AB", channels_of("A", x=0.4, y=0.2, z=0.2), ["x to B"], None),
        ("ABC", channels_of("A", x=0.3, y=0.3, z=0.3), ["x to B", "y to C"], None),
        ("AB", channels_of("A", x=0.9), [], 'Channel "x" alone causes a load of 90% in cluster group "A". A single'),
        ("AB", channels_of("A", x=0.8, y=0.1), ["y to B"], 'Channel "x" alone'),
        ("ABC", channels_of("A", x=0.9) + channels_of("B", y=0.4, z=0.4), ["y to C"], 'Channel "x" alone'),
        ("AB", [ChannelLoad("x", "A", 0.4, is_movable=False), ChannelLoad("y", "A", 0.1)], ["y to B"], "is internal"),
        ("AB", [ChannelLoad(str(n), "A", 0.004) for n in range(200)], [], 'Cluster group "A" stays at 80%'),
    ],
)
def test_plan_has_the_expected_moves_and_a_second_run_proposes_none(groups, channels, moves, note):
    plan = plan_moves(loads_of(channels, groups), channels, 10)
    assert [f"{one.channel.name} to {one.recipient}" for one in plan.moves] == moves
    assert [note in one for one in plan.notes] == ([True] if note else [])
    assert plan_moves(plan.loads, after(plan, channels), 10).moves == []


def after(plan, channels):
    recipients = {one.channel.name: one.recipient for one in plan.moves}
    return [replace(one, group=recipients.get(one.name, one.group)) for one in channels]


def test_smallest_of_equally_useful_channels_moves():
    channels = [ChannelLoad("x", "A", 0.3, 10**9), ChannelLoad("y", "A", 0.27, 10), ChannelLoad("z", "A", 0.05, 1)]
    assert [one.channel.name for one in plan_moves(loads_of(channels, "AB"), channels, 10).moves] == ["y"]


@pytest.mark.spec("O801")
def test_refused_move_is_replanned_with_the_next_least_busy_group_or_another_channel():
    channels, refused = [ChannelLoad("x", "A", 0.3), ChannelLoad("y", "A", 0.25, 1)], []
    while moves := plan_moves({"A": 0.8, "B": 0.0, "C": 0.1}, channels, 1, refused).moves:
        refused += moves
    assert [one.channel.name + one.recipient for one in refused] == ["xB", "xC", "yB", "yC"]


def test_number_of_moves_is_limited():
    channels = [ChannelLoad(str(n), "A", 0.01) for n in range(90)]
    plan = plan_moves(loads_of(channels), channels, 3)
    assert (len(plan.moves), plan.notes) == (3, ["More moves would help, but --max-moves is 3."])


ROWS = st.lists(st.tuples(st.sampled_from("ABC"), st.floats(0, 0.5), st.integers(0, 9), st.booleans()), max_size=12)


@pytest.mark.spec("O801")
@pytest.mark.slow
@given(ROWS)
def test_rebalancing_never_raises_the_highest_load_and_converges(rows):
    """The test plans and applies channel moves between cluster groups until the planner proposes no more."""
    channels = [ChannelLoad(str(number), *row) for number, row in enumerate(rows)]
    seen = []
    while True:
        assert channels not in seen
        seen.append(channels)
        loads = loads_of(channels)
        plan = plan_moves(loads, channels, 100)
        if not plan.moves:
            assert plan.notes
            return
        assert max(loads.values()) >= max(BUSY_MIN, min(loads.values()) + GAP_MIN)
        assert len({one.channel for one in plan.moves}) == len(plan.moves)
        for move in plan.moves:
            assert move.channel.is_movable
            before, loads = loads, move.applied_to(loads)
            assert max(loads[move.channel.group], loads[move.recipient]) < before[move.channel.group]
        channels = after(plan, channels)
        assert plan.loads == pytest.approx(loads_of(channels), abs=1e-9)


@pytest.mark.parametrize(("scale", "expected"), [(1000, [0.6, 0.1]), (1, [0.012, 0.002]), (0, [0, 0])])
def test_group_load_is_attributed_to_channels_by_their_message_rates(scale, expected):
    """A cluster group measures only its total load, which is divided among its channels.

    The load per message is capped, so that quiet channels are not blamed for load that has another cause.
    """
    channels = [
        ChannelTraffic(name=name, in_per_s=count_in * scale, out_per_s=count_out * scale, bytes=0, is_movable=True)
        for name, count_in, count_out in (("x", 2, 4), ("y", 1, 0))
    ]
    traffic = GroupTraffic(load=0.8, in_per_s=4 * scale, out_per_s=4 * scale, channels=channels)
    assert [one.load for one in channel_loads("A", traffic)] == pytest.approx(expected)


def placements_of(*groups):
    """Each string lists the machines of one cluster group, starting with the leader's. Nodes are named like them."""
    return [Placement(str(number), one[0], {machine: machine for machine in one}) for number, one in enumerate(groups)]


@pytest.mark.parametrize(
    ("groups", "expected"),
    [
        (("abc", "bca", "cab"), []),
        (("abc", "abc", "abc"), [("0", "b"), ("1", "c")]),
        (("ab", "ab", "ba"), []),
        (("a", "ab"), [("1", "b")]),
        (("a", "a"), []),
        (("ab", "a", "bc"), [("2", "c"), ("0", "b")]),
    ],
)
def test_transfers_spread_the_leaders_over_the_machines(groups, expected):
    assert [(one.group, one.successor) for one in plan_transfers(placements_of(*groups))] == expected


@pytest.mark.spec("O801")
@given(st.lists(st.lists(st.sampled_from("abcd"), min_size=1, max_size=3, unique=True), max_size=5))
def test_transfers_spread_the_leaders_as_evenly_as_possible(groups):

    def spread(machines):
        return sorted(Counter(machines).values(), reverse=True)

    placements = placements_of(*groups)
    successors = {one.group: one.successor for one in plan_transfers(placements)}
    result = [replace(one, leader=successors.get(one.group, one.leader)) for one in placements]
    assert spread(one.leader for one in result) == min(map(spread, product(*groups)))
    assert plan_transfers(result) == []
