"""A request that has waited is served for the connection that sent it, and never for a later one."""

import pytest

from server.broker.requests.arrival_order import KEPT_MAX, ArrivalOrder
from server.cluster.partitioning.missed_connects import MissedConnects
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import Client, leading

pytestmark = pytest.mark.spec("O1095")


@pytest.fixture
def leader():
    with leading(limits=StoreLimits(channels={"foo": ChannelLimits()}), partitioning=True) as leader:
        yield leader


def inboxes(leader):
    return [one.inbox for one in leader.store.state.subscriptions.values()]


@pytest.mark.parametrize(("is_alive", "served"), [(False, []), (True, ["in"])])
def test_waiting_subscribe_is_refused_only_if_its_connection_is_replaced(leader, is_alive, served):
    old, new = leader.client(), Client(leader, "me", "hb.new")
    leader.loop.move(2)
    leader.feed(old.subscribe_bytes("foo", "in") + new.connect_bytes())
    for heartbeat in leader.take(old.heartbeat_inbox):
        leader.answer_request(heartbeat, status="" if is_alive else "503")
    error = leader.answer("r.sub.in", pb.SubscriptionResponse).error
    assert error == ("" if is_alive else responses.INVALID_SUBSCRIPTION_REQUEST)
    assert inboxes(leader) == served


def test_new_connection_may_subscribe_with_the_inbox_of_the_old_one(leader):
    old, new = leader.client(), Client(leader, "me", "hb.new")
    old.subscribe("foo", "in")
    old.close()
    leader.feed(new.connect_bytes() + new.subscribe_bytes("foo", "in"))
    assert inboxes(leader) == ["in"]


def test_waiting_close_spares_a_connection_whose_connect_request_followed_it(leader):
    """The saved copy of the connect request is replayed before the leader has read the close request."""
    old, new = Client(leader, "me"), Client(leader, "me", "hb.new")
    clients = leader.leadership.components.clients
    clients.missed = MissedConnects(lambda: 0)
    request = pb.ConnectRequest(clientID="me", heartbeatInbox=new.heartbeat_inbox, connID=new.conn_id)
    clients.missed.connect(request.SerializeToString(), b"r.connect.me")
    leader.feed(old.subscribe_bytes("foo", "in") + old.close_bytes() + new.connect_bytes())
    assert leader.store.state.clients["me"].conn_id == new.conn_id
    assert inboxes(leader) == []


def test_only_the_latest_requests_are_remembered():
    order = ArrivalOrder()
    order.note_subscribe("me", "in")
    for number in range(KEPT_MAX - 1):
        order.note_connect(b"%d" % number)
    assert order.subscribe_precedes("me", "in", b"0")
    order.note_connect(b"one more")
    assert not order.subscribe_precedes("me", "in", b"0")
