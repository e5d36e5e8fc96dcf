"""Which publishes are accepted, and that a malicious one does no harm."""

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import CLUSTER_ID, MAX_PAYLOAD


def send(leader, message, subject=None):
    leader.feed(leader.message(f"_STAN.pub.{CLUSTER_ID}.{subject or message.subject}", message, "acks"))
    return [ack.error for ack in leader.pub_acks()]


@pytest.mark.spec("B90", "B91", "B94")
def test_publish_with_an_invalid_guid_channel_subject_or_client_is_refused(leader):
    """A publish identifies its client by the connection ID if it has one, or else by the client ID."""
    leader.client()
    good = pb.PubMsg(clientID="me", guid="g", subject="foo", data=b"x")
    assert send(leader, good) == [""]
    assert send(leader, pb.PubMsg(clientID="nobody", connID=b"conn-me", guid="g", subject="foo")) == [""]
    for bad, subject in (
        (pb.PubMsg(clientID="me", subject="foo"), None),
        (pb.PubMsg(clientID="me", guid="g", subject="foo..bar"), None),
        (pb.PubMsg(clientID="me", guid="g", subject="foo"), "bar"),
        (pb.PubMsg(clientID="nobody", guid="g", subject="foo"), None),
        (pb.PubMsg(clientID="me", connID=b"other", guid="g", subject="foo"), None),
    ):
        assert send(leader, bad, subject) == [responses.INVALID_PUBLISH]
    assert leader.channel("foo").last_seq == 2


@pytest.mark.spec("B90")
@pytest.mark.parametrize(("excess", "is_answered"), [(-1, True), (0, True), (1, False)])
def test_reply_to_a_huge_guid_stays_within_the_max_payload(leader, excess, is_answered):
    """A larger reply would make NATS close the server's connection, which affects all clients."""
    overhead = pb.PubAck(guid="g" * MAX_PAYLOAD, error=responses.LONG_ID).ByteSize() - MAX_PAYLOAD
    message = pb.PubMsg(clientID="nobody", guid="g" * (MAX_PAYLOAD - overhead + excess), subject="foo")
    assert message.ByteSize() <= MAX_PAYLOAD
    leader.feed(leader.message(f"_STAN.pub.{CLUSTER_ID}.foo", message, "acks"))
    replies = [(ack.ByteSize(), ack.guid == message.guid, ack.error) for ack in leader.pub_acks()]
    assert replies == ([(MAX_PAYLOAD + excess, True, responses.LONG_ID)] if is_answered else [])


@pytest.mark.spec("O220")
def test_low_disk_space_refuses_publishes_but_not_acks_closes_or_connects(leader, caplog):
    me = leader.client()
    sub = me.subscribe("foo", "in")
    me.publish("foo", 3)
    leader.pub_acks()
    leader.leadership.refuse_publishes(responses.LOW_DISK_SPACE)
    me.publish("foo", 2)
    assert [ack.error for ack in leader.pub_acks()] == [responses.LOW_DISK_SPACE] * 2
    subject = f"_STAN.pub.{CLUSTER_ID}.foo"
    assert f'[Client:me] Error processing message for subject "{subject}": {responses.LOW_DISK_SPACE}' in caplog.text
    me.ack(sub, 1, 2, 3)
    leader.loop.move(0.1)
    assert sub.floor == 3
    assert me.close().error == ""
    leader.leadership.refuse_publishes("")
    leader.client().publish("foo")
    assert [ack.error for ack in leader.pub_acks()] == [""]
