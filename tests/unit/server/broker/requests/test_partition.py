"""A server with partitioning, whose network and log are controlled by the test."""

from types import SimpleNamespace

import pytest

from server.broker.requests.partition import PUBLISH, SUBSCRIBE
from server.cluster.partitioning.missed_connects import MissedConnects
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, assert_ended, leading

CHANNELS = ("foo", "bar.*", "*.baz", "bar.own", "deep.>")


def limits(*names: str, **options: int) -> StoreLimits:
    return StoreLimits(channels=dict.fromkeys(names, ChannelLimits()), **options)


@pytest.fixture
def leader():
    with leading(limits=limits(*CHANNELS), partitioning=True) as leader:
        yield leader


@pytest.mark.spec("B140", "B141")
def test_server_subscribes_to_each_configured_channel_pattern_that_no_other_includes(leader):
    subjects = set(leader.nats.subjects.values())
    prefix = f"_STAN.pub.{CLUSTER_ID}."
    assert {one for one in subjects if one.startswith(prefix)} == {
        prefix + entry for entry in ("foo", "bar.*", "*.baz", "deep.>")
    }
    assert {
        f"_STAN.discover.{CLUSTER_ID}",
        f"_STAN.discover.{CLUSTER_ID}.pings",
        f"_STAN.close.{CLUSTER_ID}",
    } < subjects


@pytest.mark.spec("B146")
def test_partitioned_server_does_not_check_for_a_duplicate_cluster_id_at_startup():
    """Other servers legitimately share the cluster ID and would answer."""
    leader = Leader(limits=limits("foo"), partitioning=True)
    try:
        leader.begin()
        assert leader.take(f"_STAN.discover.{CLUSTER_ID}") == []
    finally:
        leader.store.close()


@pytest.mark.spec("O466", "B82", "B101")
def test_requests_for_other_channels_get_no_answer_and_no_log_line(leader, caplog):
    known, unknown = leader.client(), Client(leader, "nobody")
    caplog.clear()
    for client in (known, unknown):
        for channel in ("other", "bar", "bar.a.b", "deep"):
            leader.feed(client.subscribe_bytes(channel, "in"))
            leader.feed(client.end_bytes("unsub", channel, "in"))
            leader.feed(client.end_bytes("subclose", channel, "in"))
    leader.loop.move(2)
    assert leader.take() == []
    assert caplog.messages == []
    assert leader.store.state.channels == {}


@pytest.mark.spec("B82", "B101")
def test_errors_that_do_not_depend_on_the_channel_are_answered_by_every_server(leader):
    client = leader.client()
    leader.feed(client.subscribe_bytes("other", "in", ack_wait_s=0))
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == responses.INVALID_ACK_WAIT
    leader.feed(leader.message(f"_STAN.unsub.{CLUSTER_ID}", b"\xff", "r"))
    assert leader.answer("r", pb.SubscriptionResponse).error == responses.INVALID_UNSUBSCRIBE
    assert client.end("unsub", "foo", "in").error == responses.UNKNOWN_CHANNEL


@pytest.mark.spec("O465")
def test_channels_configured_by_name_or_by_pattern_are_served(leader):
    client = leader.client()
    for number, channel in enumerate(("foo", "bar.a", "deep.a.b")):
        client.subscribe(channel, f"in{number}")
        client.publish(channel, 2)
        assert leader.seqs(f"in{number}") == [1, 2]
    assert [ack.error for ack in leader.pub_acks()] == [""] * 6


def test_publish_that_arrives_twice_is_stored_once(leader):
    """Two configured patterns match `bar.baz`, so NATS delivers each publish to both subscriptions."""
    client = leader.client()
    prefix = f"_STAN.pub.{CLUSTER_ID}."
    sids = {subject: sid for sid, subject in leader.nats.subjects.items()}
    before = leader.parser.received_count
    for number in range(3):
        payload = pb.PubMsg(
            clientID="me", guid=f"g{number}", subject="bar.baz", data=b"x", connID=client.conn_id
        ).SerializeToString()
        for entry in ("bar.*", "*.baz"):
            line = f"MSG {prefix}bar.baz {sids[prefix + entry]} acks {len(payload)}\r\n"
            leader.feed(line.encode() + payload + b"\r\n")
            leader.parser.channel_changed("bar.baz")  # this can happen between the two copies
    assert [ack.guid for ack in leader.pub_acks()] == ["g0", "g1", "g2"]
    assert leader.channel("bar.baz").last_seq == 3
    assert leader.parser.received_count - before == 3


@pytest.mark.spec("B143", "O473")
def test_publishes_wait_for_the_connect_and_are_then_stored_in_order(leader):
    client = Client(leader, "me")
    for guid in ("g1", "g2"):
        leader.feed(client.publish_bytes("foo", guid=guid))
    assert leader.take() == []
    assert leader.parser.received_count == 0
    leader.log.is_applying_at_once = False
    leader.feed(client.connect_bytes())
    leader.feed(client.publish_bytes("foo", guid="g3"))
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.feed(client.publish_bytes("foo", guid="g4"))
    assert leader.answer("r.connect.me", pb.ConnectResponse).error == ""
    assert [(ack.guid, ack.error) for ack in leader.pub_acks()] == [("g1", ""), ("g2", ""), ("g3", ""), ("g4", "")]
    assert leader.parser.received_count == 4


@pytest.mark.spec("B143")
def test_publish_of_an_unknown_client_is_refused_after_waiting_a_second_for_its_connect(leader):
    """Further publishes are refused immediately until the client connects."""
    client = Client(leader, "me")
    leader.feed(client.publish_bytes("foo", guid="g1"))
    leader.loop.move(0.9)
    assert leader.take() == []
    leader.loop.move(0.2)
    assert [(ack.guid, ack.error) for ack in leader.pub_acks()] == [("g1", responses.INVALID_PUBLISH)]
    leader.feed(client.publish_bytes("foo", guid="g2"))
    assert [(ack.guid, ack.error) for ack in leader.pub_acks()] == [("g2", responses.INVALID_PUBLISH)]
    assert leader.parser.received_count == 2
    assert client.connect().error == ""
    leader.feed(client.publish_bytes("foo", guid="g3"))
    assert [(ack.guid, ack.error) for ack in leader.pub_acks()] == [("g3", "")]


@pytest.mark.spec("B76", "B143")
def test_ping_of_an_unknown_client_waits_up_to_a_second_for_its_connect(leader):
    """Another server may already have answered the connect, and an error would make the client give up."""
    me, stranger = Client(leader, "me"), Client(leader, "stranger")
    leader.feed(me.ping_bytes() + stranger.ping_bytes())
    assert leader.take("r.ping") == []
    me.connect()
    assert leader.answer("r.ping.me", pb.PingResponse) == pb.PingResponse()
    leader.loop.move(1)
    assert leader.answer("r.ping.stranger", pb.PingResponse).error == responses.CLIENT_REPLACED
    leader.feed(stranger.ping_bytes())
    assert leader.answer("r.ping.stranger", pb.PingResponse).error == responses.CLIENT_REPLACED


@pytest.mark.spec("B143")
def test_subscribe_waits_for_the_connect_in_order_with_publishes(leader):
    client = Client(leader, "me")
    leader.feed(client.publish_bytes("foo"))
    leader.feed(client.subscribe_bytes("foo", "new", start=pb.NewOnly))
    leader.feed(client.subscribe_bytes("foo", "all"))
    assert leader.take() == []
    assert client.connect().error == ""
    assert leader.answer("r.sub.new", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.sub.all", pb.SubscriptionResponse).error == ""
    assert (leader.seqs("new"), leader.seqs("all")) == ([], [1])


@pytest.mark.spec("B50", "B143")
@pytest.mark.parametrize("is_old_there", [False, True])
def test_subscribe_waits_while_a_duplicate_client_id_is_being_resolved(leader, is_old_there):
    """A subscription that was created immediately would be closed with the client that is replaced."""
    assert Client(leader, "me").connect().error == ""
    client = Client(leader, "me", "hb.new")
    leader.feed(client.connect_bytes() + client.subscribe_bytes("foo", "in"))
    (probe,) = leader.take()
    leader.answer_request(probe, status="" if is_old_there else "503")
    assert (leader.answer("r.connect.me", pb.ConnectResponse).error == "") is not is_old_there
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == ""
    leader.feed(client.publish_bytes("foo") if not is_old_there else Client(leader, "me").publish_bytes("foo"))
    assert leader.seqs("in") == [1]


@pytest.mark.spec("B82", "B143")
def test_subscribe_without_a_connect_is_refused_after_a_second(leader):
    leader.feed(Client(leader, "me").subscribe_bytes("foo", "in"))
    leader.loop.move(0.9)
    assert leader.take() == []
    leader.loop.move(0.2)
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == responses.INVALID_SUBSCRIPTION_REQUEST


def request_by_client_id(client: Client, kind: str) -> bytes:
    """Return a request that does not identify its connection. Clients of protocol 0 publish in this way."""
    if kind == "subscribe":
        return client.subscribe_bytes("foo", "in")
    if kind == "close":
        return client.close_bytes()
    payload = pb.PubMsg(clientID="me", guid="g", subject="foo").SerializeToString()
    return client.leader.message(f"_STAN.pub.{CLUSTER_ID}.foo", payload, "r.pub")


@pytest.mark.spec("O1435")
@pytest.mark.parametrize("earlier", ["subscribe", "close", "publish"])
@pytest.mark.parametrize("gap_s", [0.9, 1.1], ids=["still waiting", "timed out"])
@pytest.mark.parametrize(
    ("kind", "reply", "response"),
    [
        ("subscribe", "r.sub.in", pb.SubscriptionResponse),
        ("close", "r.close.me", pb.CloseResponse),
        ("publish", "r.pub", pb.PubAck),
    ],
)
def test_timeout_of_an_earlier_connection_does_not_fail_the_next_one(leader, earlier, gap_s, kind, reply, response):
    """Another server has answered the new connection's connect, which this one is slow to apply."""
    leader.feed(request_by_client_id(Client(leader, "me"), earlier))
    leader.loop.move(gap_s)
    client = Client(leader, "me", "hb.new")
    leader.log.is_applying_at_once = False
    leader.feed(client.connect_bytes() + request_by_client_id(client, kind))
    leader.loop.move(0.2)
    assert len(leader.take()) == 1  # the refusal of the earlier request

    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert leader.answer(reply, response).error == ""


@pytest.mark.spec("O1435")
@pytest.mark.parametrize("earlier", ["subscribe", "close", "publish"])
@pytest.mark.parametrize("gap_s", [0.9, 1.1], ids=["still waiting", "timed out"])
def test_subscribe_may_overtake_its_connect_despite_a_timeout_of_an_earlier_connection(leader, earlier, gap_s):
    leader.feed(request_by_client_id(Client(leader, "me"), earlier))
    leader.loop.move(gap_s)
    client = Client(leader, "me", "hb.new")
    leader.feed(client.subscribe_bytes("foo", "new"))
    leader.loop.move(0.2)
    assert client.connect().error == ""
    assert leader.answer("r.sub.new", pb.SubscriptionResponse).error == ""


@pytest.mark.spec("B141")
def test_close_before_the_connect_is_applied_leaves_no_client(leader):
    """The client can close that early because another server has answered its connect."""
    client = Client(leader, "me")
    leader.log.is_applying_at_once = False
    leader.feed(client.connect_bytes())
    leader.feed(client.close_bytes())
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""
    assert leader.store.state.clients == {}


@pytest.mark.spec("B141")
def test_close_of_an_unknown_client_does_not_end_its_next_connection(leader):
    client = Client(leader, "me")
    leader.feed(client.close_bytes())
    assert client.connect().error == ""
    assert leader.answer("r.close.me", pb.CloseResponse).error == responses.UNKNOWN_CLIENT_ID
    leader.feed(client.publish_bytes("foo"))
    assert [ack.error for ack in leader.pub_acks()] == [""]


@pytest.mark.spec("B141")
def test_close_of_an_unknown_client_is_refused_only_after_a_second(leader):
    """The delay lets the server that knows the client answer first."""
    leader.feed(Client(leader, "me").close_bytes())
    leader.loop.move(0.9)
    assert leader.take() == []
    leader.loop.move(0.2)
    assert leader.answer("r.close.me", pb.CloseResponse).error == responses.UNKNOWN_CLIENT_ID


@pytest.mark.spec("B143")
def test_a_waiting_request_does_not_delay_other_clients(leader):
    client = leader.client()
    leader.feed(Client(leader, "nobody").publish_bytes("foo") + client.publish_bytes("foo", guid="mine"))
    assert [ack.guid for ack in leader.pub_acks()] == ["mine"]


@pytest.mark.spec("O465")
def test_a_stored_channel_that_is_no_longer_configured_is_logged_and_still_delivered(leader, caplog):
    client = leader.client()
    client.subscribe("foo", "in", max_in_flight=1)
    client.publish("foo", 2)
    leader.take()
    leader.leadership.end()
    leader.options = leader.options.model_copy(update={"limits": limits("bar")})
    leader.restart()
    assert (
        'Stored channels that are not in the channel list of this server receive no new messages: count=1 first="foo"'
        in caplog.messages
    )
    (subscription,) = leader.store.state.subscriptions.values()
    assert [message.sequence for message in leader.received("in")] == [1]
    client.ack(subscription, 1)
    assert [message.sequence for message in leader.received("in")] == [2]


@pytest.mark.spec("B396")
@pytest.mark.parametrize("is_orderly", [True, False])
def test_no_request_waits_after_the_leadership_ends(leader, is_orderly):
    leader.feed(Client(leader, "me").publish_bytes("foo"))
    if is_orderly:
        leader.stop()
    leader.leadership.end()
    leader.loop.run()
    assert_ended(leader)


@pytest.mark.spec("O476", "O473")
def test_requests_that_wait_for_a_connect_are_forwarded_when_a_channel_move_begins(leader):
    """If they kept waiting, the client's later requests would reach the channel's new owner first."""
    partition, taken, client = leader.leadership.components.partition, [], Client(leader, "new")
    leader.feed(client.publish_bytes("foo") + client.publish_bytes("bar.a") + client.subscribe_bytes("foo", "in"))
    partition.divert("foo", SimpleNamespace(take=lambda request: taken.append(request.kind) or True))
    partition.early_requests.retry_channel("foo")
    assert taken == [PUBLISH, SUBSCRIBE]
    client.connect()
    assert [ack.error for ack in leader.pub_acks()] == [""]
    assert len(taken) == 2


@pytest.mark.spec("O475")
@pytest.mark.parametrize("subscribes", [True, False])
def test_clients_that_connected_while_nats_was_unreachable_are_registered(leader, subscribes):
    """Another cluster group's leader accepted the connect while this leader was disconnected from NATS.

    This leader processes the connect request late, and keeps a subscription that the client requests in the meantime.
    """
    old, new = leader.client(), Client(leader, "me", "hb.new")
    old.subscribe("foo", "old")
    leader.take()
    leader.leadership.components.clients.missed = missed = MissedConnects(lambda: 0)
    request = pb.ConnectRequest(clientID="me", heartbeatInbox="hb.new", connID=new.conn_id)
    leader.nats.disconnect()
    missed.connect(request.SerializeToString(), b"late")
    leader.nats.is_connected = True
    leader.leadership.on_connected()
    if subscribes:
        leader.feed(new.subscribe_bytes("foo", "new"))
        assert leader.take("r.sub.new") == []
    leader.loop.move(1)
    assert leader.store.state.clients["me"].conn_id == new.conn_id
    assert [one.inbox for one in leader.store.state.subscriptions.values()] == ["new"] * subscribes
    leader.feed(new.publish_bytes("foo"))
    assert [ack.error for ack in leader.pub_acks()] == [""]
