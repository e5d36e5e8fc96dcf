"""When the server reads from NATS and when not, and what clients see of a stall."""

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import Client, leading

ROOM = 100_000
FILLING = b"x" * ROOM


@pytest.fixture
def leader(monkeypatch):
    """A leader with small buffers, whose entries are applied only when the test allows it."""
    monkeypatch.setattr("server.broker.ingest.backpressure.WAITING_MAX_BYTES", ROOM)
    monkeypatch.setattr("server.broker.ingest.batches.BATCH_MAX_BYTES", ROOM)
    with leading() as leader:
        yield leader


def errors(leader):
    return [(ack.guid, ack.error) for ack in leader.pub_acks()]


def stall(leader, me):
    """Put one entry in flight and fill the buffer after it."""
    leader.log.is_applying_at_once = False
    leader.feed(me.publish_bytes("foo", guid="sent"))
    leader.feed(me.publish_bytes("foo", FILLING, guid="waits"))
    assert not leader.nats.is_reading


def test_short_stall_pauses_reading_but_refuses_nothing(leader):
    me = leader.client()
    stall(leader, me)
    leader.loop.move(0.9)
    assert not leader.nats.is_reading
    leader.log.apply_next()
    assert leader.nats.is_reading
    leader.log.apply_next()
    assert errors(leader) == [("sent", ""), ("waits", "")]


@pytest.mark.spec("B93", "B122", "B126")
def test_long_stall_of_the_log_refuses_publishes_but_not_other_requests(leader):
    """New publishes get an error, pings are answered, and closes succeed once the log resumes."""
    me = leader.client()
    sub = me.subscribe("foo", "in")
    me.publish("foo", 2)
    leader.take()
    stall(leader, me)
    leader.loop.move(1.1)
    assert leader.nats.is_reading
    leader.feed(
        me.publish_bytes("foo", guid="late")
        + me.publish_bytes("new", guid="later")
        + me.ack_bytes(sub, 1, 2)
        + me.ping_bytes()
        + me.end_bytes("subclose", "foo", "in")
        + me.close_bytes()
        + me.publish_bytes("foo", guid="too late")
    )
    assert errors(leader) == [("too late", responses.INVALID_PUBLISH)]
    assert leader.answer("r.ping.me", pb.PingResponse).error == ""
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert errors(leader) == [
        ("sent", ""),
        ("waits", ""),
        ("late", responses.ACK_TIMEOUT),
        ("later", responses.ACK_TIMEOUT),
    ]
    assert leader.answer("r.subclose.in", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""
    assert leader.channel("foo").last_seq == 4
    assert "new" not in leader.store.state.channels
    leader.client().publish("foo")
    assert errors(leader) == [("g000000", "")]


def test_publishes_on_the_fast_path_are_also_refused_during_a_long_stall(leader):
    me = leader.client()
    me.publish("foo", 3)
    stall(leader, me)
    leader.loop.move(1.1)
    leader.take()
    me.publish("foo", 3)
    leader.log.apply_next()
    me.publish("foo", 3)
    leader.log.apply_next()
    leader.log.apply_next()
    assert [error for _, error in errors(leader)] == [""] * 2 + [responses.ACK_TIMEOUT] * 3 + [""] * 3


@pytest.mark.spec("B122", "B216")
def test_publisher_that_awaits_no_pub_ack_is_refused_while_the_log_is_still_stalled(leader):
    you = leader.client("you")
    stall(leader, leader.client())
    leader.loop.move(1.1)
    leader.feed(you.publish_bytes("foo", reply="yours"))
    leader.loop.move(0.15)
    assert leader.answer("yours", pb.PubAck).error == responses.ACK_TIMEOUT


@pytest.mark.spec("B401")
def test_a_suspended_leader_reads_nothing_however_long_the_suspension_lasts(leader):
    leader.leadership.suspend()
    leader.loop.move(1.1)
    assert not leader.nats.is_reading
    leader.leadership.resume()
    assert leader.nats.is_reading


@pytest.mark.spec("B81")
def test_connects_and_subscribes_are_refused_when_the_request_buffer_is_full(leader, monkeypatch):
    monkeypatch.setattr("server.broker.ingest.batches.WAITING_MAX_BYTES", ROOM)
    monkeypatch.setattr("server.broker.ingest.batches.REQUESTS_MAX_BYTES", 10_000)
    me = leader.client()
    me.subscribe("foo", "in")
    stall(leader, me)
    leader.loop.move(1.1)
    for number in range(10):
        leader.feed(Client(leader, f"c{number}").connect_bytes())
        leader.feed(me.subscribe_bytes("foo", f"in{number}"))
    assert leader.answer("r.connect.c9", pb.ConnectResponse).error == responses.WAITED_TOO_LONG
    assert leader.answer("r.sub.in9", pb.SubscriptionResponse).error == responses.WAITED_TOO_LONG
    leader.feed(me.end_bytes("subclose", "foo", "in") + me.close_bytes())
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert leader.answer("r.subclose.in", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""
    assert leader.answer("r.connect.c0", pb.ConnectResponse).error == ""
    assert "c9" not in leader.store.state.clients


@pytest.mark.spec("B395")
@pytest.mark.parametrize("is_refusing", [False, True])
def test_backpressure_does_not_carry_over_to_the_next_leadership(leader, is_refusing):
    me = leader.client()
    stall(leader, me)
    leader.loop.move(1.1 * is_refusing)
    leader.lose()
    assert leader.nats.is_reading
    assert leader.loop.timers() == []
    leader.log.is_applying_at_once = True
    leader.regain()
    leader.take()
    me.publish("foo", 3)
    assert [error for _, error in errors(leader)] == [""] * 3
