"""How a leadership begins, handles faults, and ends."""

import asyncio
from collections.abc import Iterator

import pytest

from raft.node.proposals import Applied
from server.broker.delivery.router import DeliveryRouter
from server.config.models.model import StoreLimits
from server.errors import AnotherServerError, RequestError
from server.node.leader import promotion
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.operations import BeginLeadership, InitCluster, SetLimits
from store.machine.state import Refusal
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, leading

CONNECT = f"_STAN.discover.{CLUSTER_ID}"


@pytest.fixture
def new():
    """A node that has not begun to lead."""
    leader = Leader()
    yield leader
    leader.store.close()


# ---- begin


@pytest.mark.spec("B80", "B134")
def test_new_leader_subscribes_to_client_subjects_last(new):
    """A new leader first applies the log and checks for another server with its cluster ID.

    It then subscribes to publishes, acks, requests and finally connects, in that order.
    """
    new.log.is_applying_at_once = False
    task = new.begun()
    new.loop.move(1)
    assert new.nats.subjects == {}
    assert [type(one) for one in new.log.proposed[0].operations] == [InitCluster, BeginLeadership]
    new.log.apply_next()
    new.loop.run()
    assert [subject.startswith("_INBOX.") for subject in new.nats.subjects.values()] == [True]
    new.loop.move(0.2)
    assert not task.done()
    new.loop.move(0.1)
    assert task.done()
    opened = list(new.nats.subjects.values())
    assert opened[1] == f"_STAN.pub.{CLUSTER_ID}.>"
    assert opened[2] == f"_INBOX.{new.store.state.ack_inbox_token}.*"
    assert opened[-1] == CONNECT
    assert len(opened) == 9


@pytest.mark.spec("O508")
def test_new_limits_of_many_channels_are_applied_in_several_entries_before_serving(new, monkeypatch):
    monkeypatch.setattr(promotion, "OPERATIONS_MAX", 3)
    me = new.begin().client()
    for number in range(7):
        me.publish(f"c{number}")
    new.stop()
    new.options = new.options.model_copy(update={"limits": StoreLimits(max_msgs=5)})
    new.log.applied.clear()
    new.restart()
    kinds = [[type(one) for one in operations] for operations in new.log.applied]
    assert kinds[:3] == [[BeginLeadership, SetLimits, SetLimits], [SetLimits] * 3, [SetLimits] * 2]
    assert {channel.limits.max_msgs for channel in new.store.state.channels.values()} == {5}


@pytest.mark.spec("B146")
def test_start_fails_if_another_server_has_the_same_cluster_id(new):
    """The server detects the other one by connecting to it as a client, and then closes that connection."""
    task = new.begun()
    (probe,) = new.take(CONNECT)
    assert pb.ConnectRequest.FromString(probe.payload).clientID == CLUSTER_ID
    answer = pb.ConnectResponse(closeRequests=f"_STAN.close.{CLUSTER_ID}")
    new.answer_request(probe, answer.SerializeToString())
    assert isinstance(task.exception(), AnotherServerError)
    (close,) = new.take(f"_STAN.close.{CLUSTER_ID}")
    assert pb.CloseRequest.FromString(close.payload).clientID == CLUSTER_ID


@pytest.mark.spec("B146")
def test_reply_of_a_duplicate_server_cannot_inject_nats_commands(new):
    """Another server's connect response may name any close subject. An invalid one is not written to NATS."""
    task = new.begun()
    (probe,) = new.take(CONNECT)
    answer = pb.ConnectResponse(closeRequests="x 0\r\n\r\nPUB y")
    new.answer_request(probe, answer.SerializeToString())
    assert isinstance(task.exception(), AnotherServerError)
    assert new.take() == []


@pytest.mark.spec("B146")
@pytest.mark.parametrize(("payload", "status"), [(b"\xff", ""), (b"", "503")])
def test_probe_without_a_valid_connect_response_finds_no_second_server(new, payload, status):
    task = new.begun()
    (probe,) = new.take(CONNECT)
    new.answer_request(probe, payload, status=status)
    assert task.exception() is None
    assert new.leadership.is_serving


def test_cancelling_the_start_of_a_leadership_leaves_no_timer_or_callback(new):
    new.log.is_applying_at_once = False
    task = new.begun()
    task.cancel()
    new.loop.run()
    new.leadership.end()
    new.log.lose_all()
    new.loop.move(5)
    assert new.loop.errors == []
    assert new.take() == []
    assert new.loop.timers() == []


def test_stop_during_the_duplicate_server_probe_is_clean(new):
    task = new.begun()
    task.cancel()
    new.loop.run()
    new.stop()
    new.loop.move(5)
    assert new.loop.errors == []
    assert new.store.state.progress_is_exact


def test_leadership_fails_if_its_first_entry_is_refused(new):
    new.log.is_applying_at_once = False
    task = new.begun()
    sent = new.log.proposed.pop()
    sent.done(Applied([Refusal("no") for _ in sent.operations]))
    new.loop.run()
    assert isinstance(task.exception(), RequestError)


def test_publishes_are_refused_from_the_start_if_the_disk_is_already_low(new):
    new.refusal = responses.LOW_DISK_SPACE
    new.begin()
    new.client().publish("foo")
    assert [ack.error for ack in new.pub_acks()] == [responses.LOW_DISK_SPACE]


@pytest.mark.spec("B134")
def test_overdue_messages_are_sent_only_once_all_subjects_are_subscribed():
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo", 2)
        leader.loop.move(0.1)
        leader.stop()
        leader.take()
        leader.loop.move(60)
        leader.nats.subjects.clear()
        task = leader.begun()
        leader.leadership.on_connected()
        leader.leadership.on_writable()
        leader.loop.run()
        assert leader.take("in") == []
        leader.loop.move(0.3)
        assert task.done()
        assert leader.seqs("in") == ["1r1", "2r1"]


@pytest.mark.spec("B134")
def test_new_leader_acks_publishes_while_it_is_still_recovering_subscriptions(leader, monkeypatch):
    """After the recovery, every subscriber receives those messages in order."""
    me = leader.client()
    inboxes = ["in.0", "in.1", "in.2", "in.3"]
    for inbox in inboxes[:2]:
        me.subscribe("foo", inbox)
    for inbox in inboxes[2:]:
        me.subscribe("foo", inbox, group=inbox)
    me.publish("foo")
    leader.loop.move(0.1)
    leader.crash()
    leader.loop.move(60)
    acks: list[int] = []
    recover = DeliveryRouter.recover

    def publishing(delivery: DeliveryRouter) -> Iterator[None]:
        for _ in recover(delivery):
            leader.feed(me.publish_bytes("foo"), runs=False)
            for _ in range(8):  # at one step per loop iteration, an entry takes several iterations
                yield
            acks.append(len(leader.pub_acks()))
            assert [leader.seqs(inbox) for inbox in inboxes] == [[]] * 4

    monkeypatch.setattr(DeliveryRouter, "recover", publishing)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    leader.is_clustered = True
    leader.restart()
    assert sum(acks) >= 3
    assert [leader.seqs(inbox)[:5] for inbox in inboxes] == [["1r1", 2, 3, 4, 5]] * 4


@pytest.mark.spec("B134")
def test_subscription_made_while_a_new_leader_starts_receives_all_later_messages(leader):
    """A new leader serves requests before it resumes deliveries."""
    me = leader.client()
    leader.crash()
    leader.nats.is_answering = False
    task = leader.begun()
    leader.loop.move(1)
    me.subscribe("foo", "in")
    me.publish("foo", 2)
    assert not task.done()
    leader.nats.answer_barriers()
    leader.loop.run()
    assert task.done()
    assert leader.seqs("in") == [1, 2]


# ---- faults


def test_an_exception_in_a_request_handler_fails_only_that_request(leader, caplog):

    def fail(*_arguments):
        raise ValueError("bug")

    me = leader.client()
    leader.leadership.components.subscriptions.wall_ns = fail
    leader.feed(me.subscribe_bytes("foo", "in") + me.publish_bytes("foo"))
    assert "request failed" in caplog.text
    assert [ack.error for ack in leader.pub_acks()] == [""]


def test_message_on_an_unknown_subscription_is_ignored(leader):
    """NATS may still deliver messages that were in transit when the server unsubscribed."""
    leader.feed(b"MSG x 99 r 2\r\nhi\r\n")
    assert leader.take() == []


# ---- end


@pytest.mark.spec("B396")
def test_end_of_leadership_leaves_no_nats_subscription_timer_or_output(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 3)
    leader.take()
    leader.leadership.end()
    leader.loop.move(60)
    assert leader.nats.subjects == {}
    assert leader.loop.timers() == []
    assert leader.take() == []


@pytest.mark.spec("B395")
def test_a_new_leadership_rebuilds_delivery_state_from_the_log(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=2, ack_wait_s=1)
    me.publish("foo", 4)
    leader.loop.move(2.5)
    me.ack(sub, 1, 2)
    leader.crash()
    leader.take()
    leader.restart()
    got = leader.seqs("in")
    assert got[:2] == ["1r1", "2r1"]
    assert leader.delivery().pending == 2
    me.ack(sub, 1, 2)
    assert leader.seqs("in") == ["3r1", "4r1"]


@pytest.mark.spec("O234")
def test_stop_unsubscribes_from_all_client_subjects(leader):
    me = leader.client()
    me.publish("foo")
    leader.stop()
    assert leader.nats.subjects == {}
    assert len(leader.nats.ended) == 9


@pytest.mark.spec("O234")
def test_duplicate_connect_does_not_replace_an_unresponsive_client_during_a_graceful_stop(leader):
    """A connect normally replaces a client that has the same ID and does not answer a heartbeat.

    That would add a Raft entry after the record of the clean stop, which must be the last one in the log.
    """
    leader.client()
    leader.feed(Client(leader, "me", "hb.new").connect_bytes())
    leader.log.is_applying_at_once = False
    task = asyncio.Task(leader.leadership.stop(), loop=leader.loop)
    leader.loop.move(1)
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.move(1)
    assert task.done()
    assert leader.store.state.progress_is_exact
    assert leader.store.state.clients["me"].heartbeat_inbox == "hb.me"


@pytest.mark.spec("B11", "B13")
def test_configured_discover_prefix_applies_only_to_connects_and_pings():

    def connect(prefix, client_id):
        request = pb.ConnectRequest(
            clientID=client_id, heartbeatInbox="hb", connID=f"conn-{client_id}".encode(), protocol=1
        )
        leader.feed(leader.message(f"{prefix}.{CLUSTER_ID}", request, "r"))
        return leader.answer("r", pb.ConnectResponse)

    with leading(discover_prefix="lobby") as leader:
        connect("lobby", "me")
        Client(leader, "me").publish("foo")
        leader.stop()
        leader.options = leader.options.model_copy(update={"discover_prefix": "gate.way"})
        leader.restart()
        assert [one for one in leader.nats.subjects.values() if one.startswith(("lobby", "_STAN.discover"))] == []
        response = connect("gate.way", "you")
        assert (response.pingRequests, response.error) == (f"gate.way.{CLUSTER_ID}.pings", "")
        assert response.pubPrefix == f"_STAN.pub.{CLUSTER_ID}"
        assert leader.channel("foo").last_seq == 1
