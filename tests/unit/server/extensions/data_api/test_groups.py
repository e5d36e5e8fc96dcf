"""A leader describes its cluster group and measures its traffic."""

from functools import partial

import pytest

from server.extensions.data_api import groups
from server.node.extensions import build_extensions
from server.runtime.loop_timing import LoadMeter
from tests.support.leader import harness as leader_harness
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import leading


@pytest.fixture
def leader(monkeypatch):
    """Yield a leader whose event loop load is always 50 %."""
    meter = LoadMeter(lambda: leader.loop.now_ns / 2e9, lambda: 0.5)
    monkeypatch.setattr(leader_harness, "build_extensions", partial(build_extensions, meter=meter))
    with leading(allow_data_requests=True) as leader:
        yield leader


@pytest.mark.spec("O800")
def test_cluster_group_summary_counts_an_incoming_channel_as_a_move_but_not_as_one_of_its_channels(leader, monkeypatch):
    """A channel that is being moved belongs to the donor until the move completes."""
    monkeypatch.setattr(groups, "LISTED_MAX", 1)
    me = leader.client()
    for name in ("stays", "leaves", "arrives"):
        me.publish(name)
    leader.store.state.offered["leaves"] = leader.store.state.arriving["arrives"] = "us"
    found = ask(leader, "read.group")
    assert (found["load"], found["channels"], found["moves_count"]) == (0.5, 2, 2)
    assert found["moves"] == [{"channel": "leaves", "donor": "", "recipient": "us"}]


@pytest.mark.spec("O801")
def test_traffic_counts_only_messages_published_or_delivered_during_the_measurement(leader, monkeypatch):
    """An admin request measures the message rates of each channel for a given duration.

    A delivery to a queue group counts once, however many members it has.
    """
    monkeypatch.setattr(groups, "LISTED_MAX", 2)
    me = leader.client()
    me.subscribe("busy", "plain")
    for inbox in ("one", "two"):
        me.subscribe("busy", inbox, group="workers")
    for name in ("busy", "quiet", "idle"):
        me.publish(name, 3)
    leader.loop.move(1)
    send(leader, "read.group.traffic", duration_ms=2000)
    for name, count in (("busy", 4), ("leaves", 6), ("quiet", 2)):
        me.publish(name, count)
    me.subscribe("quiet", "late")
    leader.store.state.offered["leaves"] = "us"
    assert answers(leader) == []
    leader.loop.move(2)
    (found,) = (one["result"] for one in answers(leader))
    assert [found[name] for name in ("load", "in_per_s", "out_per_s")] == pytest.approx([0.5, 6, 4])
    assert [(one["name"], one["in_per_s"], one["out_per_s"], one["is_movable"]) for one in found["channels"]] == [
        ("busy", 2, 4, True),
        ("leaves", 3, 0, False),
    ]


def test_measurements_are_limited(leader):
    assert refusal(leader, "read.group.traffic", duration_ms=0) == "duration_ms cannot be 0, allowed: 1 to 60000"
    for _ in range(2):
        for _ in range(groups.MEASUREMENTS_MAX):
            send(leader, "read.group.traffic", duration_ms=1000)
        assert "already running" in refusal(leader, "read.group.traffic", duration_ms=1000)
        leader.loop.move(1)
        assert ["result" in one for one in answers(leader)] == [True] * groups.MEASUREMENTS_MAX
