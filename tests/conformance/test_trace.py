"""Trace and debug lines of the streaming server (O77 to O79, O216 to O219)."""

import logging
import re

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, publish_numbered, settle
from tests.conformance.virtual_time import in_virtual_time
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("O216", "O218")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("options", "is_traced", "is_debugged"),
    [
        (["-SDV"], True, True),
        pytest.param(["-SV"], True, False, marks=pytest.mark.slow),
        pytest.param(["-SD"], False, True, marks=pytest.mark.slow),
    ],
)
async def test_trace_logs_each_publish_delivery_and_ack_only_if_enabled(
    options: list[str], is_traced: bool, is_debugged: bool
) -> None:
    with ServerProcess(store="MEMORY", options=options) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect("tracer")
            await publish_numbered(client, "c", 5)
            subscription = await client.subscribe("c", start=pb.First, auto_ack=False, ack_wait_s=1)
            await subscription.wait_count(5)
            subscription.ack(1)
            await subscription.wait_until(lambda: subscription.sequences.count(5) > 1)
            await settle(client)
    lines = server.log.splitlines()

    def count(pattern: str) -> int:
        return sum(1 for line in lines if re.search(r"\[TRC\] STREAM: \[Client:tracer\] " + pattern, line))

    assert count(r"Received message from publisher subj=c guid=\S+$") == (5 if is_traced else 0)
    assert count(r"Acking Publisher subj=c guid=\S+$") == (5 if is_traced else 0)
    assert count(r"Delivering msg to subid=\d+, subject=c, seq=\d$") == (5 if is_traced else 0)
    assert count(r"Processing ack for subid=\d+, subject=c, seq=1$") == (1 if is_traced else 0)
    assert (count(r"Redelivering msg to subid=\d+, subject=c, seq=[2-5]$") >= 4) == is_traced
    debug = [line for line in lines if "[DBG] STREAM: " in line]
    assert bool(debug) == is_debugged
    assert any("[Client:tracer] Connected (Inbox=" in line for line in debug) == is_debugged


@pytest.mark.spec("O216")
@pytest.mark.asyncio
async def test_large_publish_is_acked_while_nats_traces_its_payload() -> None:
    with ServerProcess(store="MEMORY", options=["-DV"]) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            assert (await client.publish("c", bytes(1_000_000))).error == ""


@pytest.mark.spec("O198", "O1197")
@pytest.mark.asyncio
async def test_refused_publish_is_traced_before_its_error_and_cannot_forge_a_line() -> None:
    forged = "x\n[1] [FTL] forged"
    with ServerProcess(store="MEMORY", options=["-SV", "-V"]) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect("me")
            message = pb.PubMsg(clientID=forged, subject=forged, guid=forged)
            await client.nats.request("_STAN.pub.test-cluster.c", message.SerializeToString())
    escaped = forged.replace("\n", "\\n")
    trace = f"[TRC] STREAM: [Client:{escaped}] Received message from publisher subj={escaped} guid={escaped}\n"
    assert server.log.index(trace) < server.log.index("[ERR] STREAM: Received invalid client publish")
    assert not [line for line in server.lines if line.startswith("[1] ")]


@pytest.mark.spec("O117")
@pytest.mark.slow
def test_nats_trace_hides_the_password() -> None:
    with ServerProcess(store="MEMORY", options=["-V", "--user", "u", "--pass", "geheim"]) as server:
        assert "[REDACTED]" in server.wait_for_log("[CONNECT {")
    assert "geheim" not in server.log


@pytest.mark.spec("O214", "O216")
@in_virtual_time("-SD", "-mc", "1")
async def test_channel_creation_and_client_connections_are_logged(
    clients: Clients, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    old = await clients.connect("me")
    with pytest.raises(ConnectionRefusedError):
        await clients.connect("me")
    for channel in ("one", "two"):
        await old.publish(channel, b"x")
    await old.nats.close()
    new = await clients.connect("me")
    await new.close()
    inboxes = [f"(Inbox={client.identity.heartbeat_inbox})" for client in (old, new)]
    found = [f"{record.levelname} {record.message}" for record in caplog.records]
    said = [line for line in found if line.startswith(("DEBUG [Client:me]", 'INFO Channel "', "ERROR Creating"))]
    assert said == [
        f"DEBUG [Client:me] Connected {inboxes[0]}",
        "DEBUG [Client:me] Connect failed; already connected",
        'INFO Channel "one" has been created',
        'ERROR Creating channel "two" failed: too many channels',
        f"DEBUG [Client:me] Closed {inboxes[0]}",
        f"DEBUG [Client:me] Replaced old client {inboxes[1]}",
        f"DEBUG [Client:me] Closed {inboxes[1]}",
    ]


@pytest.mark.spec("O214", "O220", "O221")
@pytest.mark.asyncio
async def test_refused_requests_are_logged_as_in_the_original() -> None:
    with ServerProcess(store="MEMORY", options=["-mc", "1", "-msu", "1"]) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect("me")
            await client.subscribe("foo", durable_name="d")
            for options in ({"durable_name": "d"}, {"queue_group": "g"}, {"ack_wait_s": 0}, {"max_in_flight": 0}):
                assert (await client.subscribe("foo", inbox="in", **options)).error
            assert (await client.publish("bar", b"x")).error
            client.identity.conn_id = b"gone"
            assert (await client.publish("foo", b"secret")).error
    found = [line.partition("[ERR] STREAM: ")[2] for line in server.log.splitlines() if "[ERR]" in line]
    subscribe = "_STAN.sub.test-cluster"
    assert found[:-1] == [
        "[Client:me] Duplicate durable subscription registration",
        "Unable to store subscription [me:in] on [foo]: too many subscriptions per channel",
        "Unable to add subscription for foo: too many subscriptions per channel",
        f"[Client:me] Invalid AckWait (0) in subscription request from {subscribe}",
        f"[Client:me] Invalid MaxInflight (0) in subscription request from {subscribe}",
        'Creating channel "bar" failed: too many channels',
        '[Client:me] Error processing message for subject "_STAN.pub.test-cluster.bar": too many channels',
    ]
    assert re.fullmatch(r'Received invalid client publish message clientID:"me" guid:"\w+" subject:"foo"', found[-1])
