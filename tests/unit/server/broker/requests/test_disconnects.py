"""What other clients see while a client's subscriptions take several loop iterations to stop."""

import pytest

from server.broker.delivery.router import DeliveryRouter
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.operations import CloseClient, ConnectClient, Subscribe
from tests.support.leader.harness import Client, leading

INBOXES = [f"in{number}" for number in range(6)]


@pytest.fixture
def busy(monkeypatch):
    """Yield a leader that stops one subscription per loop iteration, a client with subscriptions, and one without."""
    with leading() as leader:
        me, you = leader.client("me"), leader.client("you")
        for number, inbox in enumerate(INBOXES):
            me.subscribe("foo", inbox, group="g" if number % 2 else "")
        leader.take()
        monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
        yield leader, me, you


def interrupt(leader, data):
    """Feed the request in `data`, and run the loop until only some of the subscriptions have been removed."""
    before = leader.delivery().subscriptions
    leader.feed(data, runs=False)
    leader.loop.turn()
    leader.loop.turn()
    assert 0 < leader.delivery().subscriptions < before
    assert leader.take("r.close.me") == []


def closed(leader, client_id="me"):
    """Return the error in the response to the client's close request."""
    return leader.answer(f"r.close.{client_id}", pb.CloseResponse).error


def operations(leader, *kinds):
    """Return the types of the applied operations that match `kinds`, in log order."""
    return [type(one) for entry in leader.log.applied for one in entry if isinstance(one, kinds)]


@pytest.mark.spec("B345")
def test_a_connect_with_the_id_of_a_closing_client_waits_for_the_close(busy):
    """The old client is not probed, and the new one inherits none of its subscriptions."""
    leader, me, _ = busy
    leader.log.applied.clear()
    new = Client(leader, "me", "hb.new")
    interrupt(leader, me.close_bytes() + new.connect_bytes())
    leader.feed(new.connect_bytes(), runs=False)
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == responses.DUPLICATE_CLIENT_ID
    leader.loop.run()
    assert operations(leader, CloseClient, ConnectClient) == [CloseClient, ConnectClient]
    assert closed(leader) == ""
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == ""
    assert leader.take("hb.me") == []
    assert leader.store.state.subscriptions == {}
    new.subscribe("foo", "new")
    new.publish("foo")
    assert leader.seqs("new") == [1]


@pytest.mark.spec("B50", "B345")
def test_an_unresponsive_client_is_closed_before_its_replacement_is_registered(busy):
    leader, _, _ = busy
    leader.log.applied.clear()
    new = Client(leader, "me", "hb.new")
    leader.feed(new.connect_bytes())
    leader.loop.move(1)
    assert operations(leader, CloseClient, ConnectClient) == [CloseClient, ConnectClient]
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == ""
    assert leader.delivery().subscriptions == 0


@pytest.mark.spec("B345")
def test_requests_of_a_closing_client_are_refused_immediately(busy):
    leader, me, _ = busy
    interrupt(leader, me.close_bytes())
    leader.feed(
        me.publish_bytes("foo") + me.close_bytes() + me.subscribe_bytes("foo", "late") + me.ping_bytes(), runs=False
    )
    assert [ack.error for ack in leader.pub_acks()] == [responses.INVALID_PUBLISH]
    assert closed(leader) == responses.UNKNOWN_CLIENT_ID
    assert leader.answer("r.sub.late", pb.SubscriptionResponse).error == responses.UNKNOWN_CLIENT_ID
    assert leader.answer("r.ping.me", pb.PingResponse).error == responses.CLIENT_REPLACED
    for inbox in INBOXES:
        leader.feed(me.end_bytes("unsub", "foo", inbox), runs=False)
        assert leader.answer(f"r.unsub.{inbox}", pb.SubscriptionResponse).error == responses.INVALID_SUBSCRIPTION
    leader.loop.run()
    assert closed(leader) == ""


@pytest.mark.spec("B312", "B345")
def test_other_queue_members_get_all_messages_of_a_closing_client(busy):
    """The closing client receives nothing after the reply to its close request."""
    leader, me, you = busy
    you.subscribe("foo", "yours", group="g")
    you.publish("foo", 8)
    before = leader.seqs("yours")
    leader.take()
    interrupt(leader, me.close_bytes())
    leader.feed(you.publish_bytes("foo"), runs=False)
    leader.loop.run()
    subjects = [frame.subject for frame in leader.take()]
    assert set(INBOXES).isdisjoint(subjects[subjects.index("r.close.me") :])
    you.publish("foo", 2)
    leader.loop.move(0.2)
    frames = leader.take()
    assert set(INBOXES).isdisjoint(frame.subject for frame in frames)
    (yours,) = leader.store.state.subscriptions.values()
    (group,) = leader.store.state.groups.values()
    assert set(group.holders.held()) == set(range(1, 12))
    assert leader.delivery().pending == 11
    assert len(before) < 8
    you.ack(yours, *range(1, 12))
    assert leader.delivery().pending == 0


@pytest.mark.spec("B303", "B312")
def test_a_member_that_joins_during_the_close_gets_the_pending_messages_once(busy):
    leader, me, you = busy
    leader.log.applied.clear()
    you.publish("foo", 3)
    leader.take()
    interrupt(leader, me.close_bytes())
    leader.feed(you.subscribe_bytes("foo", "yours", group="g", start=pb.NewOnly), runs=False)
    leader.loop.run()
    assert operations(leader, CloseClient, Subscribe) == [Subscribe, CloseClient]
    leader.loop.move(0.2)
    assert leader.seqs("yours") == ["1r1", "2r1", "3r1"]
    you.publish("foo")
    assert leader.seqs("yours") == [4]


@pytest.mark.spec("B314")
def test_a_queue_group_name_that_is_reused_right_after_the_close_starts_a_new_group(busy):
    leader, me, you = busy
    you.publish("foo", 3)
    leader.feed(me.close_bytes(), runs=False)
    while "r.close.me" not in {frame.subject for frame in leader.take()}:
        leader.loop.turn()
    leader.feed(you.subscribe_bytes("foo", "yours", group="g", start=pb.NewOnly), runs=False)
    leader.loop.run()
    you.publish("foo")
    assert leader.seqs("yours") == [4]


@pytest.mark.spec("B400")
def test_losing_leadership_during_a_close_leaves_the_client_registered(busy):
    leader, me, _ = busy
    interrupt(leader, me.close_bytes() + Client(leader, "me", "hb.new").connect_bytes())
    leader.lose()
    assert closed(leader) == responses.NOT_LEADER
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == responses.NOT_LEADER
    leader.loop.run()
    assert leader.parser.ack_subjects == {}
    leader.regain()
    assert leader.delivery().subscriptions == len(INBOXES)
    me.publish("foo")
    assert [leader.seqs(inbox) for inbox in INBOXES[::2]] == [[1]] * 3
    assert me.close().error == ""


@pytest.mark.spec("O234")
def test_shutdown_completes_a_close_that_is_in_progress(busy):
    leader, me, _ = busy
    interrupt(leader, me.close_bytes())
    leader.stop()
    assert closed(leader) == ""
    assert list(leader.store.state.clients) == ["you"]
    assert leader.store.state.subscriptions == {}


def test_simultaneous_closes_are_all_answered(busy):
    leader, me, you = busy
    for number in range(5):
        you.subscribe("foo", f"yours{number}")
    leader.take()
    interrupt(leader, me.close_bytes() + you.close_bytes())
    leader.loop.run()
    assert (closed(leader), closed(leader, "you")) == ("", "")
    assert leader.store.state.clients == {}
    assert leader.delivery().subscriptions == 0


def test_an_exception_during_a_close_is_logged_and_all_closes_still_complete(busy, monkeypatch, caplog):
    leader, me, you = busy
    (broken, *_) = leader.store.state.subscriptions
    begin_ending = DeliveryRouter.begin_ending

    def failing(delivery, subscription, **options):
        if subscription.subscription_id == broken:
            raise KeyError(broken)
        return begin_ending(delivery, subscription, **options)

    monkeypatch.setattr(DeliveryRouter, "begin_ending", failing)
    leader.feed(me.close_bytes() + you.close_bytes())
    assert (closed(leader), closed(leader, "you")) == ("", "")
    assert leader.store.state.clients == {}
    assert [record.levelname for record in caplog.records if "client=me" in record.getMessage()] == ["ERROR"]
