"""The server never sends to its own subjects or to NATS's APIs on a client's behalf (O249)."""

import pytest

from server.nats import reserved
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from stan_common.rate_limit import RateLimit
from tests.support.leader.harness import CLUSTER_ID, Client, leading

TRANSFER = f"_STAN.raft.{CLUSTER_ID}.node.transfer"


@pytest.mark.parametrize(
    "subject",
    [TRANSFER, "_STAN.pub.other.foo", "$JS.hub.API.INFO", "$KV.b.k", f"$GR.abcd.{TRANSFER}", "_GR_.a.b.$SYS.REQ.X"],
)
def test_control_subjects_are_refused(subject):
    assert reserved.refuses(subject)
    assert reserved.refuses(subject.encode())


@pytest.mark.parametrize(
    "subject",
    ["", "_INBOX.a", "_STAN.acks.a", "_STAN.subscriber.a", "$SYSTEM.a", "_R_.a.b", "$GR.abcd._INBOX.a", "a.$JS.API.b"],
)
def test_inboxes_may_have_any_other_prefix(subject):
    assert not reserved.refuses(subject)


def test_refusals_are_logged_at_a_limited_rate(monkeypatch, caplog):
    monkeypatch.setattr(reserved, "_log_limit", RateLimit(10))
    monkeypatch.setattr(reserved, "monotonic_ns", iter((0, 1, 2, 10)).__next__)
    for _ in range(4):
        reserved.refuses(TRANSFER)
    first, second = caplog.messages
    assert TRANSFER in first
    assert second.endswith("(2 similar ones not shown)")


@pytest.mark.spec("O249")
def test_requests_with_a_reserved_inbox_are_refused():
    with leading() as leader:
        assert Client(leader, "me", TRANSFER).connect().error == responses.INVALID_CONNECT
        leader.feed(leader.client().subscribe_bytes("foo", TRANSFER))
        response = leader.answer(f"r.sub.{TRANSFER}", pb.SubscriptionResponse)
        assert response.error == responses.INVALID_SUBSCRIPTION_REQUEST


@pytest.mark.spec("O249")
def test_publish_with_a_reserved_reply_subject_has_no_effect_on_the_fast_path():
    with leading() as leader:
        client = leader.client()
        client.publish("foo", 3)
        leader.take()
        leader.feed(client.publish_bytes("foo", reply=TRANSFER) + client.publish_bytes("foo"))
        assert [frame.subject for frame in leader.take()] == ["acks"]
        assert leader.channel("foo").last_seq == 4


@pytest.mark.spec("O249")
@pytest.mark.parametrize("group", ["", "workers"])
def test_stored_inboxes_receive_neither_messages_nor_heartbeats(monkeypatch, group):
    """An earlier release or the original may have accepted them."""
    with leading() as leader:
        with monkeypatch.context() as earlier:
            earlier.setattr(reserved, "PREFIXES", ())
            client = Client(leader, "old", TRANSFER)
            client.connect()
            client.subscribe("foo", TRANSFER, durable="d", group=group)
            client.publish("foo")
            assert leader.seqs(TRANSFER) == [1]
            leader.crash()
        leader.probes.clear()
        leader.restart()
        leader.client().publish("foo")
        leader.loop.move(600)
        assert TRANSFER not in {frame.subject for frame in (*leader.take(), *leader.probes)}
        assert "old" not in leader.store.state.clients
