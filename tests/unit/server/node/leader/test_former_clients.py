"""Clients of an imported server continue without reconnecting: its subjects and ack inboxes are still served."""

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.operations import CloseSubscription, CreateChannel, Limits, Subscribe
from store.machine.state import ClientSubjects
from store.original.target import apply_all
from tests.support.leader.harness import CLUSTER_ID, Client, Leader

FORMER = ClientSubjects(
    connect="_STAN.find.old",
    publish_prefix="_STAN.pub.Xy12",
    subscribe="_STAN.sub.Xy12",
    unsubscribe="_STAN.unsub.Xy12",
    close_subscription="_STAN.subclose.Xy12",
    close="_STAN.close.Xy12",
)


@pytest.fixture
def leader():
    """Yield a leader on imported data. Client `me` is still subscribed through the previous server's subjects."""
    leader = Leader()
    leader.begin()
    client = leader.client()
    client.publish("foo", 3)
    subscription = client.subscribe("foo", "inbox")
    leader.take()
    leader.lose()
    leader.store.state.former_subjects = FORMER
    subscription.ack_inbox = "_INBOX.made.by.the.other"
    leader.regain()
    leader.take()
    yield leader
    leader.stop()
    leader.store.close()


@pytest.mark.spec("B16")
def test_acks_to_an_inbox_assigned_by_the_original_server_are_accepted(leader):
    """After a migration, a client keeps sending acks to the inbox from its subscribe response."""
    (subscription,) = leader.store.state.subscriptions.values()
    ack = pb.Ack(subject="foo", sequence=1)
    leader.feed(leader.message("_INBOX.made.by.the.other", ack, ""))
    leader.loop.move(1)
    assert (subscription.floor, subscription.last_sent) == (1, 3)


@pytest.mark.spec("B12")
def test_publishes_to_the_original_servers_subject_prefix_are_stored(leader):
    """Clients that connected before the migration still use that prefix.

    As with the server's own prefix, a publish is refused if its NATS subject and its payload name different channels.
    """
    message = pb.PubMsg(clientID="me", guid="g", subject="foo", data=b"4")
    leader.feed(leader.message("_STAN.pub.Xy12.foo", message, "acks"))
    leader.feed(leader.message("_STAN.pub.Xy12.bar", message, "acks"))
    leader.feed(leader.message(f"_STAN.pub.{CLUSTER_ID}.foo", message, "acks"))
    assert sorted(one.error for one in leader.pub_acks()) == ["", "", responses.INVALID_PUBLISH]
    assert leader.channel("foo").last_seq == 5


@pytest.mark.spec("B12")
@pytest.mark.parametrize(
    ("subject", "request_", "kind"),
    [
        ("_STAN.find.old", pb.ConnectRequest(clientID="you", heartbeatInbox="hb", protocol=1), pb.ConnectResponse),
        ("_STAN.find.old.pings", pb.Ping(connID=b"conn-me"), pb.PingResponse),
        (
            "_STAN.sub.Xy12",
            pb.SubscriptionRequest(clientID="me", subject="foo", inbox="two", maxInFlight=1, ackWaitInSecs=1),
            pb.SubscriptionResponse,
        ),
        (
            "_STAN.unsub.Xy12",
            pb.UnsubscribeRequest(clientID="me", subject="foo", inbox="_INBOX.made.by.the.other"),
            pb.SubscriptionResponse,
        ),
        (
            "_STAN.subclose.Xy12",
            pb.UnsubscribeRequest(clientID="me", subject="foo", inbox="_INBOX.made.by.the.other"),
            pb.SubscriptionResponse,
        ),
        ("_STAN.close.Xy12", pb.CloseRequest(clientID="me"), pb.CloseResponse),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_requests_on_former_subjects_are_answered(leader, subject, request_, kind):
    leader.feed(leader.message(subject, request_, "reply"))
    assert leader.answer("reply", kind).error == ""


def test_subjects_shared_with_the_original_server_are_subscribed_only_once(leader):
    """After a migration, the server also listens on the original's subjects, which may equal its own."""
    leader.lose()
    own = leader.leadership.components.subjects
    leader.store.state.former_subjects = ClientSubjects(
        connect=own.connect,
        publish_prefix=own.publish_prefix,
        subscribe=own.subscribe,
        unsubscribe=FORMER.unsubscribe,
        close_subscription=own.close_subscription,
        close=own.close,
    )
    leader.regain()
    heard = list(leader.nats.subjects.values())
    assert len(heard) == len(set(heard)) == 9 + 2  # plus the former ack inbox and unsubscribe subject


LONG = "x" * 256
"""A name that clients cannot give to anything new (B62, B66)."""


@pytest.mark.spec("B62", "B66")
def test_overlong_channel_and_durable_names_are_accepted_only_if_imported(leader):
    """The original server does not limit the length of names."""
    state = leader.store.state
    leader.lose()
    durables = [(1, LONG, ""), (1, "d", LONG), (2, "d", "")]
    operations = [CreateChannel(2, LONG, Limits(0, 0, 0)), CreateChannel(3, "sp ace", Limits(0, 0, 0))]
    for number, (channel_id, durable, group) in enumerate(durables, state.next_subscription_id):
        operations.append(Subscribe(number, channel_id, "me", "old", f"ack.{number}", durable, group, 1, 30, 0))
        operations.append(CloseSubscription(number))
    apply_all(state, operations, (), 99, leader.store)
    leader.regain()
    me = Client(leader, "me")
    before = state.next_subscription_id
    resumed = [
        me.subscribe(
            LONG if channel_id == 2 else "foo", f"in.{channel_id}.{len(durable)}", durable=durable, group=group
        )
        for channel_id, durable, group in durables
    ]
    assert [one.subscription_id for one in resumed if not one.queue_group] == [before - 3, before - 1]
    assert len(state.groups) == 1
    me.subscribe("sp ace", "in.space")
    me.publish(LONG)
    assert [one.sequence for one in leader.received("in.2.1")] == [1]
    for fields in ({"durableName": f"{LONG}y"}, {"qGroup": f"{LONG}y"}, {"durableName": LONG, "subject": "bar"}):
        leader.feed(me.subscribe_bytes("foo", "new", fields=fields))
        assert leader.answer("r.sub.new", pb.SubscriptionResponse).error == responses.INVALID_SUBSCRIPTION_REQUEST
