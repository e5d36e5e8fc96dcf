"""Takeover scenarios that an FT pair must pass on every kind of store."""

import asyncio
import os
import signal
import time
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import Outcome, check
from tests.support.clients.builds import ToolMissingError, python_client
from tests.support.clients.failovers import history_of, unflagged_twice
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.server_process import ServerProcess

TAKEOVERS = int(os.environ.get("STREAMING_TEST_TAKEOVERS", "2"))
ACKS_BETWEEN = 200
LOAD_MAX = 1_000_000
LOAD_WINDOW = 32
CHANNEL = "orders"


def take_over_under_load(pair: FtPair) -> None:
    """Kill the active server TAKEOVERS times while a client publishes, and check all guarantees."""
    try:
        program = python_client()
    except ToolMissingError as missing:
        pytest.skip(str(missing))
    with ClientWorker(program, "load") as client:
        client.connect(pair.active.url, "load", "pair")
        client.subscribe("durable", CHANNEL, "first", durable="d")
        client.send("load", CHANNEL, "d", LOAD_MAX, LOAD_WINDOW)
        for _ in range(TAKEOVERS):
            client.wait_acked(len(client.acked) + ACKS_BETWEEN)
            pair.take_over()
        client.wait_acked(len(client.acked) + ACKS_BETWEEN)
        client.send("stop")
        client.wait(lambda event: event["event"] == "load_done", "end of the load", timeout_s=60)
        client.wait_until(lambda: client.acked <= set(data_of(client.messages("durable"))), "every acked message")
        assert unflagged_twice(client.messages("durable")) == []
        history = history_of(client, CHANNEL)
        history.invoke("end", CHANNEL, "end", time.monotonic_ns())
        assert client.publish(CHANNEL, "end") == ""
        history.returned("end", Outcome.OK, time.monotonic_ns())
        client.subscribe("reader", CHANNEL, "first")
        client.wait(lambda event: event.get("name") == "reader" and event.get("data") == "end", "last message")
        read = [(int(str(event["sequence"])), str(event["data"])) for event in client.messages("reader")]
        assert [event for event in client.events if event["event"] in ("reconnected", "error", "lost")] == []
        client.call("closed", "close")
    assert check(history, {CHANNEL: read}) == []


def partitioned(folder: Path, channel: str) -> tuple[str, ...]:
    """Return the options for servers that serve only this channel."""
    file = folder / f"{channel}.conf"
    file.write_text(f"streaming {{ partitioning: true, store_limits {{ channels {{ {channel}: {{}} }} }} }}")
    return "-c", str(file)


async def told_when_it_wakes(hanging: ServerProcess, url: str) -> list[str]:
    """Return the errors in the responses to a ping that the hung server also received.

    The hung server does not know the client, which connected after the takeover.
    """
    async with await RawClient.connect(url, "new", cluster_id="pair") as client:
        errors: list[str] = []
        inbox = client.nats.new_inbox()
        client.nats.subscribe(inbox, lambda answer: errors.append(pb.PingResponse.FromString(answer.data).error))
        client.nats.publish(
            client.subjects.pingRequests, pb.Ping(connID=client.identity.conn_id).SerializeToString(), reply=inbox
        )
        assert (await client.ping()).error == ""
        os.kill(hanging.pid, signal.SIGCONT)
        assert await asyncio.to_thread(hanging.wait_end) == 1
        assert (await client.ping()).error == ""
        return errors


async def published(url: str, data: bytes, cluster_id: str = "test-cluster") -> list[bytes]:
    """Publish `data` and return the content of the channel."""
    async with await RawClient.connect(url, "publisher", cluster_id=cluster_id) as client:
        assert (await client.publish(CHANNEL, data)).error == ""
        reader = await client.subscribe(CHANNEL, start=pb.First)
        await reader.wait_until(lambda: reader.received[-1:] != [] and reader.received[-1].data == data)
        return [message.data for message in reader.received]
