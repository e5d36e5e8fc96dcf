"""Requests that were held during the start (O611, O613)."""

import pytest

from server.node.leader.listener import newest_of_each_client
from server.protocol.stan_pb2 import ConnectRequest, PubMsg
from tests.support.leader.publish_frames import NOW, PREFIX, parser_and_gate, pub_acks, publish


@pytest.mark.spec("O613")
@pytest.mark.parametrize("cut", [0, 5, -8, -1])
def test_publishes_buffered_during_startup_precede_a_partly_read_publish(cut: int) -> None:
    """A starting server buffers publishes, and later passes them to a parser that may be in mid-message."""
    parser, _ = parser_and_gate()
    held, later = (PubMsg(clientID="me", guid=guid, subject="foo", data=b"data") for guid in ("held", "later"))
    parser.feed(publish(later)[:cut], NOW)
    parser.prepend_publishes([(PREFIX + b"foo", held.SerializeToString(), b"_STAN.acks.x")])
    parser.feed(publish(later)[cut:], NOW)
    _, acks = parser.batch.take()
    assert [(ack.guid, ack.error) for _, ack in pub_acks(acks)] == [("held", ""), ("later", "")]


@pytest.mark.spec("O611")
def test_only_the_last_buffered_connect_request_of_each_client_is_kept() -> None:
    """A starting server buffers connect requests. Malformed ones have no client ID, and are kept as well."""
    a, b = (ConnectRequest(clientID=name).SerializeToString() for name in "ab")
    requests = [(a, b"1"), (b, b"2"), (b"\xff", b"3"), (a, b"4")]
    assert sorted(reply for _, reply in newest_of_each_client(requests)) == [b"2", b"3", b"4"]
