"""The order of PubAcks and refusals, with control over the log."""

import pytest

from server.broker.ingest import pub_acks
from server.broker.requests.partition import PUBLISH, ChannelRequest
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol.responses import FULL_CHANNEL, NOT_LEADER, OUTCOME_UNKNOWN
from server.protocol.stan_pb2 import PubMsg
from tests.support.leader.harness import Client, assert_ended, leading


@pytest.fixture(params=[False, True], ids=["whole", "partitioned"])
def leader(request):
    """A leader with a stalled log, a full channel, and no room for a new channel."""
    channels = {"*": ChannelLimits(), "full": ChannelLimits(max_msgs=1, refuse_when_full=True)}
    with leading(limits=StoreLimits(max_channels=2, channels=channels), partitioning=request.param) as leader:
        leader.client()
        publish(leader, "foo", "full")
        assert errors(leader) == ["", ""]
        leader.loop.move(2)
        leader.log.is_applying_at_once = False
        yield leader


def publish(leader, *channels, reply="acks"):
    leader.feed(b"".join(Client(leader, "me").publish_bytes(name, reply=reply) for name in channels))


def errors(leader, reply="acks"):
    return [ack.error for ack in leader.pub_acks(reply)]


@pytest.mark.spec("B216")
def test_refusal_is_immediate_if_no_pub_ack_is_outstanding(leader):
    """The entry in flight has no publishes."""
    leader.feed(Client(leader, "you").connect_bytes())
    publish(leader, "full", "foo")
    assert errors(leader) == [FULL_CHANNEL]


@pytest.mark.spec("B216")
def test_refusals_keep_their_place_between_pub_acks(leader):
    publish(leader, "foo", "foo", "full", "foo")
    publish(leader, "new", "foo", "full")
    leader.loop.move(5)
    assert errors(leader) == []
    leader.log.apply_next()
    assert errors(leader) == ["", "", FULL_CHANNEL, "", responses.TOO_MANY_CHANNELS]
    leader.log.apply_next()
    assert errors(leader) == ["", FULL_CHANNEL]


@pytest.mark.spec("B216", "B212")
@pytest.mark.parametrize("text", [responses.LOW_DISK_SPACE, responses.FULL_STORE])
def test_refusal_waits_for_an_applied_entry_and_needs_none_itself(leader, text):
    publish(leader, "foo")
    leader.log.apply_next(runs=False)
    leader.leadership.refuse_publishes(text)
    publish(leader, "foo")
    assert errors(leader) == ["", text]
    assert leader.log.proposed == []


@pytest.mark.spec("B216")
@pytest.mark.parametrize("leader", [True], indirect=True)
def test_refusal_of_a_channel_move_waits_too(leader):
    leadership = leader.leadership
    transfer = leadership.components._port(leadership._services, leadership.listener).transfer
    publish(leader, "foo")
    transfer.refuse(ChannelRequest(PUBLISH, b"acks", PubMsg(guid="g").SerializeToString()))
    leader.loop.run()
    leader.log.apply_next()
    assert errors(leader) == ["", NOT_LEADER]


@pytest.mark.spec("B216")
def test_refusal_waits_only_briefly_for_pub_acks_on_other_reply_subjects(leader):
    """It may be the same connection, because some clients use a new reply subject for each publish."""
    for waiting, other in (("a", "b"), ("b", "a")):
        publish(leader, "foo", "foo", "full", reply=waiting)
        publish(leader, "full", reply=other)
        assert errors(leader, other) == []
        leader.loop.move(0.25)
        assert errors(leader, other) == [FULL_CHANNEL]
        assert errors(leader, waiting) == []
        leader.log.apply_next()
        assert errors(leader, waiting) == ["", "", FULL_CHANNEL]


@pytest.mark.spec("B216")
def test_refusals_do_not_wait_for_publishes_that_have_timed_out(leader):
    """During a long outage, a publisher should fail at once rather than time out each time."""
    publish(leader, "foo", "full")
    leader.loop.move(29)
    assert errors(leader) == []
    leader.loop.move(2)
    publish(leader, "full", "foo", "full")
    assert errors(leader) == [FULL_CHANNEL] * 2


@pytest.mark.spec("B216")
def test_refusals_beyond_the_memory_limit_are_sent_at_once(leader, monkeypatch):
    monkeypatch.setattr(pub_acks, "REFUSALS_MAX_BYTES", 1000)
    for _ in range(2):
        publish(leader, "foo", *["full"] * 5)
        assert errors(leader) == [FULL_CHANNEL] * 3
        leader.log.apply_next()
        assert errors(leader) == ["", FULL_CHANNEL, FULL_CHANNEL]


@pytest.mark.spec("B216", "B400", "B402")
@pytest.mark.parametrize("is_told_first", [False, True])
def test_refusals_keep_their_place_and_text_when_the_leadership_ends(leader, is_told_first):
    publish(leader, "foo", "full")
    publish(leader, "foo", "full")
    leader.lose(is_told_first=is_told_first)
    assert errors(leader) == [OUTCOME_UNKNOWN, FULL_CHANNEL, NOT_LEADER, FULL_CHANNEL]
    assert_ended(leader)
    leader.log.is_applying_at_once = True
    leader.regain()
    publish(leader, "full", "foo", "full")
    assert errors(leader) == [FULL_CHANNEL, "", FULL_CHANNEL]


@pytest.mark.spec("B216", "B400")
def test_failed_proposal_does_not_overtake_the_entry_that_was_just_committed(leader):
    publish(leader, "foo")
    publish(leader, "foo", "full")
    leader.log.is_leader = False
    leader.log.apply_next()
    assert errors(leader) == ["", NOT_LEADER, FULL_CHANNEL]


@pytest.mark.spec("B216", "B401")
def test_publish_that_arrives_after_the_lease_has_lapsed_is_not_refused(leader):
    """Another leader may have accepted it."""
    publish(leader, "foo", "full")
    leader.is_confirmed = False
    publish(leader, "full", "foo", "full")
    leader.log.apply_next()
    leader.lose()
    assert errors(leader) == ["", FULL_CHANNEL]


@pytest.mark.spec("B216")
def test_bridge_that_stops_at_its_first_error_stores_each_message_once():
    """nats-replicator then starts again with every message that had no PubAck."""
    with leading(limits=StoreLimits(max_msgs=20, refuse_when_full=True)) as leader:
        me = leader.client()
        worker = me.subscribe("jobs", "in", durable="d")
        backlog = [b"%d" % number for number in range(100)]
        copied = 0
        stored = []
        for _ in range(5):
            leader.feed(b"".join(me.publish_bytes("jobs", data) for data in backlog[copied:]))
            copied += [*errors(leader), FULL_CHANNEL].index(FULL_CHANNEL)
            for job in leader.received("in"):
                stored.append(job.data)
                me.ack(worker, job.sequence)
        assert stored == backlog
