"""Channel moves in which a client acts at the worst moment."""

import asyncio
import json
from collections.abc import Coroutine, Iterator, Sequence
from dataclasses import replace
from random import Random

import pytest

from server.protocol import stan_pb2 as pb
from server.protocol.data_api import subject
from store.entries.operations import Operation, ReleaseChannel
from tests.simulation.moves.group import CLUSTER_ID, Ending
from tests.simulation.moves.ledger import Publish
from tests.simulation.moves.profile import draw
from tests.simulation.moves.simulation import MovesSimulation
from tests.simulation.moves.stan import Client

AT_ONCE = 0.0005


@pytest.fixture
def moves() -> Iterator[MovesSimulation]:
    """Two groups that nobody uses yet, and servers 20 ms apart."""
    spans = [[0.02 * (one != other) for other in range(3)] for one in range(3)]
    simulation = MovesSimulation(1, replace(draw(Random(1), is_calm=True), spans=spans, commit_s=AT_ONCE))
    for group in simulation.groups.values():
        group.lead(0)
    simulation.time.run_until(lambda: False, simulation.time.now + 1)
    yield simulation
    simulation.close()


def run(moves: MovesSimulation, work: Coroutine[object, object, None]) -> None:
    """Let clients do something, to its end."""
    task = moves.world.loop.run(work)
    assert moves.time.run_until(task.done, moves.time.now + 60)
    task.result()


def test_an_ack_ahead_of_a_close_counts(moves: MovesSimulation) -> None:
    """B126: also when the former group has kept it, and both have heard of the close meanwhile."""
    client, released = Client(moves.world, "me"), asyncio.Event()

    def applied(operations: Sequence[Operation]) -> None:
        if any(isinstance(one, ReleaseChannel) for one in operations):
            moves.world.loop.call_soon(released.set)

    moves.groups["eu"].on_applied = applied

    async def subscribe(inbox: str) -> tuple[list[pb.MsgProto], str]:
        got: list[pb.MsgProto] = []
        client.link.listen(inbox, lambda message: got.append(pb.MsgProto.FromString(message.payload)))
        ack_inbox = await client.subscribe("a.1", inbox, durable="d", group="", max_in_flight=10, ack_wait_s=30)
        await asyncio.sleep(1)
        return got, ack_inbox

    async def work() -> None:
        await client.connect()
        for number, data in enumerate((b"1 ", b"2 ")):
            moves.ledger.publishes(data, Publish("a.1", "me", number, moves.time.now))
            client.publish("a.1", data, lambda: None)
        got, ack_inbox = await subscribe("_INBOX.first")
        assert [one.sequence for one in got] == [1, 2]
        move = json.dumps({"channel": "a.1", "to": "us"}).encode()
        await client.link.ask(subject(CLUSTER_ID, "change.channels.move"), move)
        await released.wait()
        client.link.send(ack_inbox, "", pb.Ack(subject="a.1", sequence=2).SerializeToString())
        await client.close()
        await client.connect()
        got, _ = await subscribe("_INBOX.second")
        assert [one.sequence for one in got] == [1]
        assert "a.1" in moves.groups["us"].store.state.channels

    run(moves, work())


def test_what_comes_seconds_later_than_to_the_former_group_is_stored_once(moves: MovesSimulation) -> None:
    """O476: a slow NATS link brings the recipient a publish that the donor has already stored and transferred."""
    moves.groups["us"].end(Ending())
    moves.groups["us"].lead(1)
    client = Client(moves.world, "me")
    client.link.wire.server = 2

    def publish(number: int) -> None:
        data = f"{number} ".encode()
        moves.ledger.publishes(data, Publish("a.1", "me", number, moves.time.now))
        client.publish("a.1", data, lambda: None)

    async def work() -> None:
        await client.connect()
        publish(1)
        await asyncio.sleep(1)
        moves.nats.lags |= {(2, 1): 5.0, (1, 0): 0.1}
        move = json.dumps({"channel": "a.1", "to": "us"}).encode()
        await client.link.ask(subject(CLUSTER_ID, "change.channels.move"), move)
        for number in range(2, 1000):
            publish(number)
            await asyncio.sleep(0.001)
        await asyncio.sleep(15)
        assert all(one.is_acked for one in moves.ledger.published.values())
        moves._check_stored()

    run(moves, work())
