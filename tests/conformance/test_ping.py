"""Pings of clients (B70-B72; B73 and B74 need heartbeats: see test_heartbeats.py)."""

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import listen
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.raw_client import RawClient

REPLACED = "client has been replaced or is no longer registered"


@pytest.mark.spec("B70")
@pytest.mark.asyncio
async def test_registered_connid_gets_an_empty_response(client: RawClient) -> None:
    request = pb.Ping(connID=client.identity.conn_id)
    assert (await client.nats.request(client.subjects.pingRequests, request.SerializeToString())).data == b""


@pytest.mark.spec("B71")
@pytest.mark.asyncio
async def test_unknown_connid_gets_an_error(client: RawClient) -> None:
    request = pb.Ping(connID=b"nobody has this one")
    answer = await client.nats.request(client.subjects.pingRequests, request.SerializeToString())
    assert pb.PingResponse.FromString(answer.data) == pb.PingResponse(error=REPLACED)


@pytest.mark.spec("B71")
@pytest.mark.asyncio
async def test_closed_client_gets_an_error(client: RawClient) -> None:
    assert (await client.close()).error == ""
    assert (await client.ping()).error == REPLACED


@pytest.mark.spec("B72")
@pytest.mark.asyncio
@pytest.mark.parametrize("payload", [b"", b"dummy", b"\xff\xff", b"\x0a\x7f", b"\x0a\x00"])
async def test_ping_without_connid_is_not_answered(client: RawClient, payload: bytes) -> None:
    inbox = client.nats.new_inbox()
    answers = listen(client.nats, inbox)
    client.nats.publish(client.subjects.pingRequests, payload, reply=inbox)
    assert (await client.ping()).error == ""
    assert answers == []


@pytest.mark.spec("B18")
@pytest.mark.asyncio
async def test_ping_needs_no_reply_subject(client: RawClient) -> None:
    request = pb.Ping(connID=client.identity.conn_id)
    client.nats.publish(client.subjects.pingRequests, request.SerializeToString())
    assert (await client.ping()).error == ""


@pytest.mark.spec("B75")
@in_virtual_time()
async def test_pings_are_answered_while_publishes_wait_for_the_disk(server, client) -> None:
    log = server.leader.log
    log.is_applying_at_once = False
    ack = client.publish_nowait("foo", b"x")
    assert (await client.ping()).error == ""
    assert not ack.done()
    log.is_applying_at_once = True
    log.apply_next(runs=False)
    assert (await ack).error == ""
