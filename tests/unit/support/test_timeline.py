"""The timeline records every sent message with its time, regardless of the recipient."""

from tests.support.leader.harness import leading
from tests.support.leader.timeline import Timeline


def test_timeline_records_the_time_and_redelivery_count_of_each_delivery():
    """`Timeline` is a test helper that advances a fake clock and records what the server sends.

    In its output, "2r1" means the first redelivery of message 2.
    """
    with leading(hb_interval_ns=10**18) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        timeline = Timeline(leader)
        timeline.move(100)
        me.publish("foo", 2)
        timeline.move(1100)
        assert timeline.sent("in") == [(100, 1, 2), (1100, "1r1", "2r1")]
        assert timeline.sent("in") == []
        assert timeline.moments("acks") == [100, 100]


def test_timeline_records_exactly_the_messages_that_the_server_sent():
    """The `Timeline` helper includes messages that the test has already consumed by other means.

    It omits those that the server wrote while it was disconnected from NATS.
    """
    with leading(hb_interval_ns=10**18) as leader:
        me = leader.client()
        timeline = Timeline(leader)
        me.subscribe("foo", "in")
        me.publish("foo")
        assert leader.seqs("in") == [1]
        leader.nats.is_connected = False
        leader.feed(me.ping_bytes())
        leader.nats.is_connected = True
        timeline.move(50)
        leader.feed(me.ping_bytes())
        assert len(leader.take("r.ping.me")) == 1
        assert timeline.sent("in") == [(0, 1)]
        assert timeline.moments("r.ping.me") == [50]
