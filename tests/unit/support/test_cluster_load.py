"""The load clients of a round keep their position across lost connections.

Their recorded history passes the reference check against a real server.
"""

import asyncio
import random
import socket
import time
from collections.abc import Iterator

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import Acked, Ended, History, Kind, Opened, Outcome, Received, Recording, check
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.load import Load, LoadSettings
from tests.support.cluster.publishers import Publisher
from tests.support.cluster.receivers import SECOND_NS, Member
from tests.support.cluster.sessions import Session
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.slow

CLUSTER_ID = "test-cluster"
TIMEOUT_S = 30.0


@pytest.fixture(scope="module")
def server() -> Iterator[ServerProcess]:
    """Run a standalone server with its embedded NATS server."""
    with ServerProcess(store="FILE") as process:
        yield process


@pytest.fixture
def loop() -> Iterator[ClientLoop]:
    """Provide a client event loop in the host's network namespace."""
    made = ClientLoop("")
    yield made
    made.close()


async def open_session(server: ServerProcess, name: str) -> Session:
    """Open a session whose URL list has the same NATS server twice."""
    session = Session([server.url, server.url], name, CLUSTER_ID, random.Random(1))
    await session.open()
    return session


def recording_of(channel: str, kind: Kind = Kind.PLAIN) -> Recording:
    """Create an empty recording."""
    return Recording("sub", channel, kind, 100, 2 * SECOND_NS)


async def until(recording: Recording, count: int) -> None:
    """Wait until that many distinct sequences have arrived."""
    while len(recording.seen) < count:
        await asyncio.sleep(0.01)


async def publish(session: Session, channel: str, count: int) -> History:
    """Publish, and wait for every response."""
    history = History()
    publisher = Publisher(session, [channel], 16, 10_000, history)
    publishing = asyncio.create_task(publisher.run())
    while publisher.number < count:
        await asyncio.sleep(0.01)
    publisher.stop()
    await publishing
    await publisher.finish()
    return history


def test_full_load_without_faults_has_no_violation(server: ServerProcess, loop: ClientLoop) -> None:
    """R1 to R5, R9 to R16."""
    load = Load([server.url], CLUSTER_ID, "seed", LoadSettings(publishers=((64, 200), (1, 50))))
    loop.call(load.start(), timeout_s=TIMEOUT_S)
    loop.call(load.wait_acked(time.monotonic_ns()), timeout_s=TIMEOUT_S)
    loop.call(load.finish_publishing(), timeout_s=TIMEOUT_S)
    read = loop.call(load.read_back(), timeout_s=TIMEOUT_S)
    last = {channel: len(pairs) for channel, pairs in read.items()}
    loop.call(load.drain(last), timeout_s=TIMEOUT_S)
    loop.call(load.end_subscriptions(), timeout_s=TIMEOUT_S)
    loop.call(load.close(), timeout_s=TIMEOUT_S)
    assert check(load.history, read) == []
    assert load.history.count(Outcome.OK) > 0
    assert len(load.recordings) == 5
    assert all(recording.seen for recording in load.recordings)


def test_load_client_keeps_its_subscription_across_a_nats_reconnect(server: ServerProcess, loop: ClientLoop) -> None:
    recording = recording_of("outlives")

    async def work() -> Session:
        session = await open_session(server, "outlives")
        await Member(session, recording, 0, random.Random(1)).open()
        session.drop_connection()
        while session.connections < 2:
            await asyncio.sleep(0.01)
        await publish(session, "outlives", 10)
        await until(recording, 10)
        await session.close()
        return session

    session = loop.call(work(), timeout_s=TIMEOUT_S)
    assert len(session.interruptions) == 1
    assert [type(event) for event in recording.events][:1] == [Opened]
    assert len({event.member for event in recording.events}) == 1


def test_resumed_durable_acks_its_redelivered_messages(server: ServerProcess, loop: ClientLoop) -> None:
    """B284."""
    recording = recording_of("resumes", Kind.DURABLE)

    async def work() -> None:
        session = await open_session(server, "resumes")
        member = Member(session, recording, 1.0, random.Random(1), durable_name="kept")
        await member.open()
        history = await publish(session, "resumes", 5)
        await until(recording, len(history.publishes))
        await member.end()
        await member.open()
        while sum(isinstance(event, Acked) for event in recording.events) < len(history.publishes):
            await asyncio.sleep(0.01)
        await member.end(unsubscribe=True)
        await session.close()

    loop.call(work(), timeout_s=TIMEOUT_S)
    again = [event for event in recording.events if isinstance(event, Received) and event.redelivered]
    assert {event.sequence for event in again} == recording.seen
    assert len({event.member for event in recording.events}) == 2
    assert sum(isinstance(event, Ended) for event in recording.events) == 2


def test_load_client_retries_a_close_with_an_unknown_outcome(server: ServerProcess, loop: ClientLoop) -> None:
    """B402, B6: after a "leadership lost" error, the load generator cannot know whether its subscription was closed.

    It repeats the request, and takes the answer "invalid subscription" as proof that the first attempt succeeded.
    """
    recording = recording_of("ends")
    answers = ["leadership lost while committing log", "stan: invalid subscription"]

    async def work() -> list[str]:
        session = await open_session(server, "ends")
        member = Member(session, recording, 0, random.Random(1))
        await member.open()
        session.client.subjects.subCloseRequests = "ends.close"
        responder = await RawNats.connect(server.url)

        def answer(message: NatsMessage) -> None:
            response = pb.SubscriptionResponse(error=answers.pop(0))
            responder.publish(message.reply, response.SerializeToString())

        responder.subscribe("ends.close", answer)
        await responder.flush()
        await member.end()
        await responder.close()
        await session.crash()
        return member.refusals

    assert loop.call(work(), timeout_s=TIMEOUT_S) == ["leadership lost while committing log"]
    assert answers == []
    assert sum(isinstance(event, Ended) for event in recording.events) == 1


def test_unanswered_publish_is_recorded_as_unknown_and_frees_its_in_flight_slot(
    loop: ClientLoop, server: ServerProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """B214."""
    monkeypatch.setattr("tests.support.cluster.publishers.PUBLISH_TIMEOUT_S", 0.1)

    async def work() -> tuple[History, int]:
        session = await open_session(server, "unanswered")
        session.client.subjects.pubPrefix = "nobody.listens"
        history = History()
        publisher = Publisher(session, ["unanswered"], 4, 10_000, history)
        publishing = asyncio.create_task(publisher.run())
        while publisher.number < 12:
            await asyncio.sleep(0.01)
        publisher.stop()
        await publishing
        await publisher.finish()
        await session.close()
        return history, publisher.outstanding

    history, outstanding = loop.call(work(), timeout_s=TIMEOUT_S)
    assert history.count(Outcome.UNKNOWN) == len(history.publishes) >= 12
    assert outstanding == 0


def test_load_client_retries_its_connect_until_the_streaming_server_starts(loop: ClientLoop) -> None:
    with NatsProcess() as nats:
        session = Session([nats.url], "early", CLUSTER_ID, random.Random(1))
        with pytest.raises(TimeoutError):
            loop.call(session.open(), timeout_s=0.5)
        with ServerProcess(store="MEMORY", nats_url=nats.url):
            loop.call(session.open(), timeout_s=TIMEOUT_S)
            loop.call(session.close(), timeout_s=TIMEOUT_S)


def test_clients_that_vanish_flood_or_reconnect_do_not_disturb_others(server: ServerProcess, loop: ClientLoop) -> None:
    """F15."""
    load = Load([server.url], CLUSTER_ID, "trouble", LoadSettings(publishers=((16, 100),)))

    async def work() -> None:
        await load.start()
        await load.crash_clients(2)
        await load.flood(300)
        await load.drop_all_connections()
        await load.wait_acked(time.monotonic_ns())
        await load.close()

    loop.call(work(), timeout_s=TIMEOUT_S)
    assert load.interruptions
    assert load.errors() == {}


def test_closing_the_client_loop_closes_the_connections_that_remain() -> None:
    """A leaked socket would fail whichever later test is running when it is garbage collected."""
    made = ClientLoop("")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        _, writer = made.call(asyncio.open_connection(*listener.getsockname()), timeout_s=10)
        made.close()
    assert writer.get_extra_info("socket").fileno() == -1
