"""The simulation's checks allow a slower failover and skipped messages only in the cases that justify them."""

import asyncio
from contextlib import nullcontext

import pytest

from tests.simulation.client import Client
from tests.simulation.profile import Profile
from tests.simulation.scenarios import Scenario
from tests.simulation.violation import ViolationError
from tests.support.checkers.history import Kind, Opened


@pytest.mark.parametrize(
    ("elections", "puback_s", "is_allowed"), [(1, 4.9, True), (1, 5.1, False), (2, 6.3, True), (2, 6.5, False)]
)
def test_only_a_second_election_extends_the_limit_for_a_failover(elections, puback_s, is_allowed, monkeypatch):
    with Scenario(0, Profile()) as world:
        term = world.begin("n1").node.term

        async def probe(_client):
            await asyncio.sleep(4)
            if elections == 2:
                leader = world.serving()
                leader.loop.call_soon(leader.give_way, *world.others("n1", leader.host.node_id))
            await asyncio.sleep(puback_s - 4)
            return world.time.now

        monkeypatch.setattr(world, "_probe", probe)
        with nullcontext() if is_allowed else pytest.raises(ViolationError, match="no publish succeeded"):
            world._fail_over(Client(world, "me"))
        assert world.serving().node.term == term + elections


def test_probe_reports_the_time_of_the_last_puback():
    with Scenario(0, Profile()) as world:
        world.begin("n1")
        started_at = world.time.now
        assert started_at < world.do(world._probe(Client(world, "me"))) < world.time.now


@pytest.mark.parametrize(
    ("channel", "opened_ns", "seen", "first"),
    [
        pytest.param("a", 101, set(), 5, id="subscribed after the request"),
        pytest.param("a", 99, set(), 1, id="subscribed before the request"),
        pytest.param("a", 101, {2}, 2, id="received a message that was to be purged"),
        pytest.param("b", 101, set(), 1, id="another channel"),
    ],
)
def test_an_uncommitted_purge_excuses_only_the_start_of_a_later_subscription(channel, opened_ns, seen, first):
    with Scenario(0, Profile()) as world:
        world.jobs.purges["a"].append((100, 5))
        recording = world.record(channel, Kind.DURABLE)
        recording.add(Opened(opened_ns, "member"))
        recording.seen |= seen

        assert world.retention.first_offered(recording, 1) == first
