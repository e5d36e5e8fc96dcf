"""How the reader of a stream checks deliveries and paces its pull requests."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock

import pytest

from server.extensions.jetstream.client.api import JetStreamError
from server.extensions.jetstream.client.reading import (
    FIRST_PULL_BYTES,
    PULL_MAX_BYTES,
    ConsumerLostError,
    Deliveries,
    StreamMessage,
    probe,
    quiet_heartbeat_s,
)
from server.nats.reader import Received


def message(delivered: int, payload: bytes = b"m", prefix: bytes = b"$JS.ACK") -> Received:
    return Received([payload], [b"%b.S.C.1.%d.%d.77.5" % (prefix, delivered + 10, delivered)], [b"s"])


def status(text: str) -> Received:
    return Received([b""], headers={0: f"NATS/1.0 {text}\r\n\r\n".encode()})


def after(*reads: Received, batch_max: int = 3) -> Deliveries:
    deliveries = Deliveries(0, batch_max)
    assert deliveries.next_request()
    for received in reads:
        deliveries.add(received)
    return deliveries


def test_both_forms_of_the_ack_subject_are_parsed() -> None:
    deliveries = after(message(1), message(2, prefix=b"$JS.ACK.domain.account"))
    assert deliveries.messages == [StreamMessage(seq, 77, b"s", b"", b"m") for seq in (11, 12)]
    assert (deliveries.pending, deliveries.error, deliveries.next_request()) == (5, None, None)


@pytest.mark.parametrize(
    ("received", "kind"),
    [
        (message(3), ConsumerLostError),
        (message(1), ConsumerLostError),
        (status("100 Idle Heartbeat\r\nNats-Last-Consumer: 2"), ConsumerLostError),
        (Received(no_responders=1), ConsumerLostError),
        (status("408 Interest Expired"), ConsumerLostError),
        (status("409 Consumer Deleted"), ConsumerLostError),
        (status("409 Leadership Change"), ConsumerLostError),
        (status("409 Server Shutdown"), ConsumerLostError),
        (status("409 Exceeded MaxRequestBatch of 1"), JetStreamError),
        (status("409 Exceeded MaxRequestExpires of 1s"), JetStreamError),
        (status("404 No Messages"), JetStreamError),
        (Received([b"m"], [b"inbox"], [b"s"]), JetStreamError),
    ],
)
def test_nothing_is_accepted_or_requested_after_an_error(received: Received, kind: type) -> None:
    deliveries = after(message(1), received, message(2), batch_max=1)
    assert (len(deliveries.messages), type(deliveries.error), deliveries.next_request()) == (1, kind, None)


@pytest.mark.parametrize(
    ("reads", "wanted"),
    [
        ([message(1), status("100 Idle Heartbeat\r\nNats-Last-Consumer: 1")], None),
        ([status("409 Batch Completed")], None),
        ([message(1), message(2), message(3)], (3, 2 * FIRST_PULL_BYTES)),
        ([status("408 Request Timeout")], (3, 2 * FIRST_PULL_BYTES)),
        ([message(1, bytes(FIRST_PULL_BYTES - 1 - len(message(1).replies[0])))], (3, 2 * FIRST_PULL_BYTES)),
        ([message(1), status("409 Message Size Exceeds MaxBytes")], (3, 2 * FIRST_PULL_BYTES)),
        ([status("409 Message Size Exceeds MaxBytes")], (1, 0)),
    ],
)
def test_next_pull_request_depends_on_how_the_previous_one_ended(
    reads: list[Received], wanted: tuple[int, int] | None
) -> None:
    request = json.loads(after(*reads).next_request() or "null")
    assert (request and (request["batch"], request["max_bytes"])) == wanted


@pytest.mark.spec("O730")
@pytest.mark.parametrize(("sources", "quiet_s"), [(1, 1), (79, 1), (200, 5), (600, 15), (5000, 15)])
def test_heartbeats_are_slow_only_after_a_pull_request_without_messages(sources: int, quiet_s: int) -> None:
    deliveries, intervals = after(), []
    deliveries.quiet_heartbeat_s = quiet_heartbeat_s(sources)
    expired = status("408 Request Timeout")
    for reads in ([expired], [message(1), expired], [expired], [message(2), message(3), message(4)]):
        for received in reads:
            deliveries.add(received)
        request = json.loads(deliveries.next_request())
        assert 2 * request["idle_heartbeat"] <= request["expires"]
        intervals.append(request["idle_heartbeat"] / 10**9)
    assert intervals == [quiet_s, 1, quiet_s, 1]


def test_requests_grow_to_a_limit() -> None:
    deliveries = after()
    for _ in range(10):
        deliveries.add(status("408 Request Timeout"))
        request = json.loads(deliveries.next_request())
    assert request["max_bytes"] == PULL_MAX_BYTES


def test_probe_replaces_a_consumer_whose_first_pull_request_finds_no_responder() -> None:
    replies = [Received([], no_responders=True), message(1)]
    link = Mock()

    def publish(_subject: str, pull: bytes, _inbox: str) -> None:
        if pull:
            _, on_read = link.listen_to_reads.call_args.args
            asyncio.get_running_loop().call_soon(on_read, replies.pop(0))

    link.publish = publish
    jetstream = Mock(link=link, request=AsyncMock(return_value={"name": "C", "config": {}, "num_pending": 1}))
    assert asyncio.run(probe(jetstream, "S", 11)) == StreamMessage(11, 77, b"s", b"", b"m")
