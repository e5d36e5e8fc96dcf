"""The simulation notices when an object breaks an invariant that it states at its fields."""

import pytest

from tests.simulation.client import Client, Subscription
from tests.simulation.profile import Profile
from tests.simulation.scenarios import Scenario
from tests.simulation.violation import ViolationError
from tests.support.checkers.history import Kind


def components(leader):
    return leader._stages.router.leadership.components


def freeze_an_unknown_channel(leader):
    components(leader).channels.frozen.add("unknown")


def count_an_unwritten_entry_as_durable(leader):
    leader.store._progress.durable_index += 100


def send_too_far_ahead(leader):
    (dispatcher,) = components(leader).delivery.dispatchers.values()
    dispatcher.window.sent_to(dispatcher.log.send_limit + 2)


def dispute_a_channel_in_the_index_alone(leader):
    components(leader).limits._disputed.add("a")


def miscount_the_bytes_in_flight(leader):
    leader.node._replica.sender.progress()[0].in_flight_bytes += 1


def match_an_entry_that_was_not_sent(leader):
    progress = leader.node._replica.sender.progress()[0]
    progress.match_index = progress.next_index


@pytest.mark.parametrize(
    ("corrupt", "text"),
    [
        (miscount_the_bytes_in_flight, "the bytes in flight"),
        (match_an_entry_that_was_not_sent, "the indexes of"),
        (freeze_an_unknown_channel, "an unknown channel is frozen"),
        (count_an_unwritten_entry_as_durable, "an unwritten entry counts as durable"),
        (send_too_far_ahead, "too far ahead of the log"),
        (dispute_a_channel_in_the_index_alone, "the index of the disputed channels"),
    ],
)
def test_a_broken_invariant_fails_the_run(corrupt, text):
    with Scenario(0, Profile()) as world:
        leader = world.begin("n1")
        client = Client(world, "me")
        world.do(client.connect())
        world.do(Subscription(client, world.record("a", Kind.PLAIN)).open())
        client.publish("a")
        world.wait(0.5)

        leader.loop.call_soon(corrupt, leader)
        with pytest.raises(ViolationError, match=text):
            world.wait(0.001)
