"""Probing the subscribers of channels that an operator wants to delete."""

import pytest

from server.broker.requests.clients import DUPLICATE_PROBE_S
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import Client, leading

pytestmark = pytest.mark.spec("O1570")

DELETE = "change.channels.delete"


@pytest.fixture
def leader():
    with leading(allow_data_requests=True) as leader:
        yield leader


def subscriber(leader, client_id, *channels, inbox=""):
    """Connect a client that announces pings, and subscribe it to the channels."""
    client = Client(leader, client_id, inbox)
    leader.feed(client.connect_bytes(pingInterval=5, pingMaxOut=3))
    for name in channels:
        client.subscribe(name, f"in.{client_id}.{name}")
    return client


def probe(leader, pattern, *answering):
    leader.take()
    send(leader, "read.channels.probe", channel=pattern)
    for client in answering:
        (heartbeat,) = leader.take(client.heartbeat_inbox)
        leader.feed(leader.message(heartbeat.reply, b"", ""))
    leader.loop.move(DUPLICATE_PROBE_S)
    (answer,) = answers(leader)
    return answer["result"]


def test_one_timeout_covers_all_clients_and_changes_nothing(leader):
    alive = subscriber(leader, "alive", "x.a", "x.b")
    for number in range(5):
        subscriber(leader, f"silent{number}", "x.b", "x.c")
    leader.client("without-pings").subscribe("x.d", "in")
    subscriber(leader, "elsewhere", "y")
    found = probe(leader, "x.*", alive)
    clients = leader.store.state.clients
    assert found["blocked"] == ["x.a", "x.b", "x.d"]
    assert set(found["unresponsive"]) == {clients[f"silent{number}"].digest.hex() for number in range(5)}
    assert len(clients) == 8


def test_deletion_closes_only_the_connections_that_did_not_answer(leader):
    silent = subscriber(leader, "app", "foo")
    fields = {"channel": "foo", "id": 1, "unresponsive": probe(leader, "foo")["unresponsive"]}
    late = subscriber(leader, "late", "foo")
    assert refusal(leader, DELETE, **fields).startswith('client "late" subscribes')
    leader.feed(late.close_bytes() + silent.close_bytes())
    restarted = subscriber(leader, "app", "foo", inbox="hb.restarted")
    assert refusal(leader, DELETE, **fields).startswith('client "app" subscribes')

    assert probe(leader, "foo", restarted) == {"unresponsive": [], "blocked": ["foo"]}
    fields["unresponsive"] = probe(leader, "foo")["unresponsive"]
    assert ask(leader, DELETE, **fields)["closed"] == 1
    assert (leader.store.state.clients, leader.store.state.channels) == ({}, {})
