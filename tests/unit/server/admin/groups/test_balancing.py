"""How `stan-admin groups balance` handles incomplete information and failed steps (O801)."""

from types import SimpleNamespace

import pytest

from server.admin.channels.moves import UnansweredMoveError
from server.admin.groups import balancing
from server.admin.groups.listing import GroupStatus
from server.admin.groups.plan import ChannelLoad, MovePlan, PlannedMove
from server.errors import ServerError
from server.protocol.group_requests import GroupTraffic

BOTH = {"a": "left", "b": "right"}


@pytest.mark.parametrize(
    ("state", "machines", "refuses", "note"),
    [
        ("follower", {"b": "right"}, False, "the machine of a leader is unknown"),
        ("follower", {"a": "left", "b": "left"}, False, "All nodes run on one machine"),
        ("unreachable", {"a": "left"}, False, "No leadership transfer would"),
        ("unreachable", BOTH, False, "No leadership transfer would"),
        ("joining", BOTH, False, "No leadership transfer would"),
        ("follower", BOTH, True, "without -cluster_allow_add_remove_node"),
    ],
)
def test_proposal_explains_why_no_leadership_is_transferred(state, machines, refuses, note):
    groups = [GroupStatus(name, "a", {"a": "leader", "b": state}, machines, refuses) for name in ("eu", "us")]
    found = balancing.propose(groups, {}, 10, {})
    assert found.steps == []
    assert note in found.notes[0]
    assert 'Cluster group "us" takes no part in channel moves, because its load is unknown.' in found.notes


@pytest.mark.spec("O801")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("error", "home", "states"),
    [
        (None, "A", ["done", "done", "done"]),
        (ServerError("too many channels"), "A", ["refused", "skipped", "done"]),
        (ServerError("lost"), "B", ["failed", "planned", "planned"]),
        (UnansweredMoveError("no reply"), "A", ["failed", "planned", "planned"]),
    ],
)
async def test_later_moves_continue_after_a_refusal_but_not_after_other_failures(monkeypatch, error, home, states):
    homes = {"x": "A", "y": "B", "z": "A"}
    moves = [PlannedMove(ChannelLoad(name, homes[name], 0.1), to) for name, to in ("xB", "yC", "zC")]

    async def request(read):
        return SimpleNamespace(channels=[SimpleNamespace(group=homes[read.channel])])

    async def move(_data, name, _group, _report):
        if name == "x" and error:
            homes[name] = home
            raise error

    monkeypatch.setattr(balancing, "move", move)
    loads = {"A": 0.9, "B": 0.35, "C": 0.3}
    traffic = {name: GroupTraffic(load=load, in_per_s=0, out_per_s=0, channels=[]) for name, load in loads.items()}
    found = balancing.Balancing([], traffic, [], MovePlan(moves, loads, []), [])
    await balancing.carry_out(SimpleNamespace(request=request), found, lambda _step: None)
    assert [one["state"] for one in found.document()["steps"]] == states
