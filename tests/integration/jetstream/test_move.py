"""Applications move to JetStream one after the other while messages flow, by the documented steps."""

import asyncio
from pathlib import Path

import pytest

from server.extensions.jetstream.client.reading import sequence_of
from server.extensions.jetstream.consumers.descriptions import PAUSED_UNTIL
from server.nats.link import new_inbox
from server.nats.reader import Received
from tests.support.clients.builds import ClientProgram, c_client
from tests.support.clients.jetstream import Application, jetstream_at, stream_of
from tests.support.clients.moved_queues import create_durables, problems, run, wait_for_problem
from tests.support.clients.publisher_moves import mirror
from tests.support.clients.worker import ClientWorker
from tests.support.commands.admin_process import Done, stan_admin
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.tiers import full

BEFORE = 'streaming { allow_data_requests: true, jetstream { mirror: [">"] } }'
AFTER = BEFORE.replace("] }", '], source: ["orders.eu=orders-eu"] }')
CHANNEL, STREAM, DURABLE = "orders.eu", "orders-eu", "billing"

WORKED = 100
"""The number of messages that the old subscriber handles. It leaves every tenth one unacknowledged."""

UNDER_LOAD = 300
"""The number of messages that the new subscriber receives while the old publisher is still running."""

PUBLISHED = 200
"""The number of messages that the new publisher sends."""

LONG_S = 600
"""An ack wait that is long enough to prevent redeliveries on a slow machine."""

DEADLINE_S = 30

Message = tuple[int, str]
"""Sequence and data."""


def received(client: ClientWorker, name: str) -> list[Message]:
    """Return the messages that a STAN subscription received."""
    return [(int(str(one["sequence"])), str(one["data"])) for one in client.messages(name)]


def admin(server: ServerProcess, *words: str) -> Done:
    """Run `stan-admin`."""
    return stan_admin(*words, "--server", server.url, "--json")


async def go_on(url: str, count: int) -> list[Message]:
    """Fetch and acknowledge the next messages of the consumer that replaced the durable."""
    found: list[Message] = []
    async with jetstream_at(url) as jetstream:
        link, inbox, arrived = jetstream.link, new_inbox(), asyncio.Queue[Received]()
        link.listen_to_reads(inbox, arrived.put_nowait)
        link.publish(f"$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{DURABLE}", b'{"batch":%d}' % count, inbox)
        async with asyncio.timeout(DEADLINE_S):
            while len(found) < count:
                some = await arrived.get()
                for reply, payload in zip(some.replies, some.payloads, strict=True):
                    found.append((sequence_of(reply), payload.decode()))
                    if len(found) < count:
                        link.publish(reply, b"+ACK")
                    else:  # the reply confirms that JetStream has all acks
                        await link.request_or_raise(reply.decode(), b"+ACK", DEADLINE_S)
    return found


async def publish(url: str, payloads: list[str]) -> None:
    """Publish to the stream, waiting for JetStream's acknowledgement of each message."""
    async with jetstream_at(url) as jetstream:
        for payload in payloads:
            assert b'"seq"' in await jetstream.link.request_or_raise(CHANNEL, payload.encode(), DEADLINE_S)


async def publish_and_go_on(url: str, payloads: list[str], count: int) -> list[Message]:
    """Publish and consume with both applications on JetStream."""
    _, found = await asyncio.gather(publish(url, payloads), go_on(url, count))
    return found


async def left(url: str) -> list[int]:
    """Return the counts of undelivered, unacknowledged and redelivered messages of the consumer."""
    async with jetstream_at(url) as jetstream:
        found = await jetstream.request(f"CONSUMER.INFO.{STREAM}.{DURABLE}")
    return [found[name] for name in ("num_pending", "num_ack_pending", "num_redelivered")]


@pytest.mark.parametrize("program", ["c", *full(["node", "python"])], indirect=True)
def test_applications_migrate_to_jetstream_under_load_without_losing_messages(
    program: ClientProgram, tmp_path: Path
) -> None:
    """A subscriber switches to JetStream first, then the publisher, and finally the streaming server is removed.

    Only unacknowledged messages are delivered twice.
    """
    conf, data = tmp_path / "stan.conf", tmp_path / "data"
    conf.write_text(BEFORE)
    acked = {seq for seq in range(1, WORKED + 1) if seq % 10}
    with ServerProcess(directory=data, options=("-c", str(conf))) as server, ClientWorker(program, "stays") as stays:
        stays.connect(server.url, "stays")
        stays.subscribe("stays", CHANNEL, "first", ack_wait_s=LONG_S)
        with ClientWorker(program, "publisher") as publisher:
            publisher.connect(server.url, "publisher")
            publisher.send("load", CHANNEL, "old", 1_000_000, 1)
            with ClientWorker(program, "moves") as moves:
                moves.connect(server.url, "moves")
                moves.subscribe(
                    "moves", CHANNEL, "first", max_in_flight=20, ack_wait_s=LONG_S, durable=DURABLE, manual=True
                )
                for seq in range(1, WORKED + 1):
                    moves.wait_messages("moves", seq)
                    if seq in acked:
                        moves.call("acked", "ack", "moves", seq)
                moves.call("closed", "close")
            moved = admin(server, "jetstream", "move-durable", CHANNEL, DURABLE, "--yes").document
            assert moved == {"consumer": DURABLE, "stream": STREAM, "next": 10}
            after = asyncio.run(go_on(server.url, UNDER_LOAD))
            publisher.send("stop")
            publisher.wait(lambda event: event["event"] == "load_done", "end of the load")
            assert publisher.publish(CHANNEL, "old-last") == ""
            publisher.call("closed", "close")
        stays.wait(lambda event: event.get("data") == "old-last", "last message of the old publisher")
        wait_until(lambda: not any(one["lag"] for one in admin(server, "jetstream", "status").document), "no lag")
        server.stop()
        conf.write_text(AFTER)
        server.start()
        stays.wait(lambda event: event["event"] == "reconnected", "connection after the restart")
        assert stays.publish("orders.us", "here") == ""  # so NATS knows its subscriptions again
        assert asyncio.run(stream_of(server.url, "orders-us", 1)) == [(1, b"here")]
        new = [f"new{number}" for number in range(PUBLISHED)]
        count = len(stays.messages("stays")) + PUBLISHED - len(acked) - len(after)
        after += asyncio.run(publish_and_go_on(server.url, new, count))
        stays.wait(lambda event: event.get("data") == new[-1], "last message of the new publisher")
        ways = admin(server, "jetstream", "status").document
        assert {(one["channel"], one["direction"]) for one in ways} == {(CHANNEL, "from"), ("orders.us", "to")}
        channel = received(stays, "stays")
    tried = [*(str(event["data"]) for event in publisher.events if event["event"] == "invoke"), "old-last", *new]
    stored = {text for _, text in channel}
    assert publisher.acked | set(new) <= stored
    assert channel == list(enumerate((text for text in tried if text in stored), 1))
    before = received(moves, "moves")
    assert before == channel[: len(before)]
    assert after == [one for one in channel if one[0] not in acked]
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{data}/jetstream" }}') as nats:
        assert asyncio.run(left(nats.url)) == [0, 0, 0]
        found = asyncio.run(stream_of(nats.url, STREAM, len(channel)))
        assert [(seq, payload.decode()) for seq, payload in found] == channel


@pytest.mark.spec("O1662")
def test_durable_of_a_crashed_application_moves(tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text(BEFORE)
    with ServerProcess(directory=tmp_path / "data", options=("-c", str(tmp_path / "stan.conf"))) as server:
        with ClientWorker(c_client(), "moves") as moves:
            moves.connect(server.url, "moves")
            moves.subscribe("moves", CHANNEL, "first", durable=DURABLE, manual=True)
            assert moves.publish(CHANNEL, "one") == ""
            moves.wait_messages("moves", 1)
        words = ("jetstream", "move-durable", CHANNEL, DURABLE, "--yes")
        assert admin(server, *words).document["next"] == 1
        assert asyncio.run(go_on(server.url, 1)) == [(1, "one")]


@pytest.mark.spec("O1663")
def test_status_names_a_paused_consumer_after_a_crash(tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text(BEFORE)
    options = ("-c", str(tmp_path / "stan.conf"))
    with ServerProcess(directory=tmp_path / "data", options=options, monitoring=True) as server:
        app = Application(server.url)
        create_durables(app, "bills", DURABLE)
        mirror(app, "bills")
        config = {"durable_name": DURABLE, "ack_policy": "explicit", "pause_until": PAUSED_UNTIL}
        app.api(f"CONSUMER.CREATE.bills.{DURABLE}", stream_name="bills", config=config)
        server.kill()
        server.start()

        wait_for_problem(server, 'consumer "billing" of stream "bills" paused')
        run(Application(server.url), "move-durable bills billing --replace")
        assert "paused" not in problems(server)
