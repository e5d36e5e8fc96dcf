"""Connect requests that arrived while a node was not the leader."""

import pytest

from server.cluster.partitioning.missed_connects import KEPT_MAX, KEPT_NS, MissedConnects
from server.protocol.stan_pb2 import CloseRequest, ConnectRequest


def connect(client_id: str, inbox: str = "i") -> bytes:
    return ConnectRequest(clientID=client_id, heartbeatInbox=inbox).SerializeToString()


def taken(missed: MissedConnects) -> list[tuple[bytes, bytes]]:
    return [found for client_id in missed.client_ids() if (found := missed.take_one(client_id))]


@pytest.mark.spec("O475")
def test_last_connect_of_each_unclosed_client_is_kept_in_order() -> None:
    missed = MissedConnects(lambda: 0)
    for payload, reply in (
        (connect("a"), b"1"),
        (connect("b"), b"2"),
        (connect("a", "new"), b"3"),
        (connect("c"), b"4"),
    ):
        missed.connect(payload, reply)
    missed.connect(b"\xff", b"5")
    missed.close(b"\xff", b"6")
    missed.close(CloseRequest(clientID="c").SerializeToString(), b"7")
    missed.close(CloseRequest(clientID="unknown").SerializeToString(), b"8")
    assert missed.take_one("c") is None
    assert taken(missed) == [(connect("b"), b"2"), (connect("a", "new"), b"3")]
    missed.connect(connect("d"), b"9")
    assert (missed.take_one("d"), missed.take_one("d")) == ((connect("d"), b"9"), None)


def test_connect_requests_that_were_answered_are_not_saved_for_replay() -> None:
    """With partitioning, a node saves unanswered connect requests and replays them if it becomes the leader.

    Replaying one that was refused for a duplicate client ID could evict the client that has this ID.
    """
    missed = MissedConnects(lambda: 0)
    missed.connect(connect("a"), b"1")
    missed.answered("a", b"other")
    missed.answered("a", b"1")
    missed.answered("b", b"2")
    missed.connect(connect("b"), b"2")
    missed.connect(connect("b"), b"3")
    assert taken(missed) == [(connect("b"), b"3")]


def test_kept_requests_are_bounded_by_age_and_by_count() -> None:
    now_ns = 0
    missed = MissedConnects(lambda: now_ns)
    missed.connect(connect("old"), b"")
    now_ns = KEPT_NS + 1
    missed.connect(connect("new"), b"")
    assert taken(missed) == [(connect("new"), b"")]
    for number in range(KEPT_MAX + 2):
        missed.connect(connect(str(number)), b"")
    kept = taken(missed)
    assert (len(kept), kept[0][0]) == (KEPT_MAX, connect("2"))
