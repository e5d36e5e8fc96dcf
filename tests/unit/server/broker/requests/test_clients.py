"""Connect, close and ping requests, duplicate client IDs, and the operations in flight when a client closes."""

import pytest

from server.cluster.partitioning.missed_connects import MissedConnects
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import CLUSTER_ID, Client


def connect_answer(leader, client_id="me"):
    return leader.answer(f"r.connect.{client_id}", pb.ConnectResponse)


# ---- connect


@pytest.mark.spec("B42")
def test_connect_response_has_ping_settings_only_from_protocol_1_on(leader):
    me = Client(leader, "me")
    leader.feed(me.connect_bytes(pingInterval=7, pingMaxOut=3))
    answer = connect_answer(leader)
    assert answer == pb.ConnectResponse(
        pubPrefix=f"_STAN.pub.{CLUSTER_ID}",
        subRequests=f"_STAN.sub.{CLUSTER_ID}",
        unsubRequests=f"_STAN.unsub.{CLUSTER_ID}",
        closeRequests=f"_STAN.close.{CLUSTER_ID}",
        subCloseRequests=f"_STAN.subclose.{CLUSTER_ID}",
        pingRequests=f"_STAN.discover.{CLUSTER_ID}.pings",
        pingInterval=7,
        pingMaxOut=3,
        protocol=1,
    )
    old = Client(leader, "old")
    leader.feed(old.connect_bytes(protocol=0, pingInterval=7))
    answer = connect_answer(leader, "old")
    assert (answer.pingRequests, answer.pingInterval, answer.protocol) == ("", 0, 1)


@pytest.mark.spec("O475")
def test_connects_missed_before_this_leadership_are_registered_once_without_an_answer(leader):
    leader.feed(Client(leader, "me").connect_bytes())

    def late(client_id):
        inbox, conn_id = f"hb.{client_id}", f"conn-{client_id}".encode()
        request = pb.ConnectRequest(clientID=client_id, heartbeatInbox=inbox, connID=conn_id)
        return request.SerializeToString(), f"late.{client_id}".encode()

    leader.leadership.components.clients.missed = missed = MissedConnects(lambda: 0)
    for payload, reply in map(late, ("me", "late")):
        missed.connect(payload, reply)
    for _ in leader.leadership.components.clients.connect_missed():
        pass
    leader.leadership.finish_iteration()
    leader.loop.run()
    assert leader.answer("late.late", pb.ConnectResponse).error == ""
    assert not [frame for frame in leader.take() if frame.subject.startswith("late")]
    assert set(leader.store.state.clients) == {"me", "late"}


@pytest.mark.spec("R21")
def test_connects_that_keep_arriving_do_not_prolong_the_replay_of_missed_ones(leader):
    clients = leader.leadership.components.clients
    clients.missed = MissedConnects(lambda: 0)

    def arrive(number):
        request = pb.ConnectRequest(clientID=f"c{number}", heartbeatInbox=f"hb.{number}")
        clients.missed.connect(request.SerializeToString(), b"r.%d" % number)

    arrive(0)
    steps = [arrive(number) for number, _ in zip(range(1, 10), clients.connect_missed(), strict=False)]
    assert len(steps) == 1


@pytest.mark.spec("O475")
def test_connect_that_a_new_leader_has_already_replayed_is_not_refused_as_a_duplicate(leader):
    """A leader replays connects that it saved as a follower, and the replay can overtake the request itself."""
    clients = leader.leadership.components.clients
    clients.missed = MissedConnects(lambda: 0)
    request = pb.ConnectRequest(clientID="me", heartbeatInbox="hb.me", connID=b"1")
    clients.missed.connect(request.SerializeToString(), b"r.connect.me")
    list(clients.connect_missed())
    leader.feed(leader.message(f"_STAN.discover.{CLUSTER_ID}", request, "r.connect.me"))
    assert connect_answer(leader).error == ""


@pytest.mark.spec("B40", "B41", "B60")
@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"heartbeatInbox": ""}, responses.INVALID_CONNECT),
        ({"heartbeatInbox": "a b"}, responses.INVALID_CONNECT),
        ({"heartbeatInbox": "a.*"}, responses.INVALID_CONNECT),
        ({"clientID": "a.b"}, responses.INVALID_CLIENT_ID),
        ({"clientID": ""}, responses.INVALID_CLIENT_ID),
        ({"clientID": "me\n"}, responses.INVALID_CLIENT_ID),
        ({"clientID": "", "heartbeatInbox": ""}, responses.INVALID_CONNECT),
    ],
)
def test_invalid_connect_gets_the_first_error_and_proposes_nothing(leader, fields, text):
    entries = len(leader.log.applied)
    leader.feed(Client(leader, "me").connect_bytes(**fields))
    assert connect_answer(leader) == pb.ConnectResponse(error=text)
    assert len(leader.log.applied) == entries


# ---- a client id that is in use


@pytest.mark.spec("B50")
def test_new_client_is_registered_if_the_old_one_closes_while_it_is_probed(leader):
    old = leader.client()
    leader.feed(Client(leader, "me", "hb.new").connect_bytes())
    assert old.close().error == ""
    leader.loop.move(1)
    assert connect_answer(leader).error == ""
    assert leader.store.state.clients["me"].heartbeat_inbox == "hb.new"


@pytest.mark.spec("B52")
def test_refusing_a_duplicate_client_id_does_not_affect_later_connects(leader):
    old = leader.client()
    for _ in range(3):
        leader.feed(Client(leader, "me", "hb.new").connect_bytes())
        (probe,) = leader.take("hb.me")
        leader.answer_request(probe)
        assert connect_answer(leader).error == responses.DUPLICATE_CLIENT_ID
    old.close()
    leader.client()


# ---- close


# ---- ping


@pytest.mark.spec("B72")
def test_undecodable_or_empty_ping_is_dropped(leader):
    for payload in (b"", b"\xff", b"dummy"):
        leader.feed(leader.message(f"_STAN.discover.{CLUSTER_ID}.pings", payload, "r.ping"))
    assert leader.take("r.ping") == []
