"""Registering and closing clients."""

import pytest

from store.entries.operations import CloseClient, ConnectClient
from store.machine.refusals import DUPLICATE_CLIENT_ID, UNKNOWN_CLIENT_ID
from tests.unit.store.builders import SETUP, Machine, connect, subscribe


@pytest.mark.spec("B44")
def test_client_is_registered_with_all_its_fields():
    machine = Machine()
    assert machine.one(ConnectClient("me", b"id", "hb", 1, 5, 3)) is None
    client = machine.state.clients["me"]
    assert (client.conn_id, client.heartbeat_inbox, client.protocol) == (b"id", "hb", 1)
    assert (client.ping_interval_s, client.ping_max_out) == (5, 3)
    assert machine.state.clients_by_conn_id[b"id"] is client


@pytest.mark.spec("B40.3")
def test_duplicate_client_id_is_refused():
    machine = Machine(connect("me"))
    assert machine.one(connect("me", b"other")) is DUPLICATE_CLIENT_ID
    assert machine.state.clients["me"].conn_id == b"me"
    assert b"other" not in machine.state.clients_by_conn_id


def test_unknown_client_cannot_be_closed():
    machine = Machine(connect("me"))
    assert machine.one(CloseClient("me")) is None
    assert machine.one(CloseClient("me")) is UNKNOWN_CLIENT_ID
    assert machine.state.clients == machine.state.clients_by_conn_id == {}


@pytest.mark.spec("B46")
def test_shared_conn_id_finds_the_later_client_until_that_client_closes():
    machine = Machine(connect("a", b"same"), connect("b", b"same"))
    machine.apply(CloseClient("a"))
    assert machine.state.clients_by_conn_id[b"same"].client_id == "b"
    machine.apply(CloseClient("b"))
    assert machine.state.clients_by_conn_id == {}


@pytest.mark.spec("B45")
def test_clients_without_a_conn_id_are_not_indexed():
    machine = Machine(ConnectClient("old", b"", "hb", 0, 0, 0))
    assert machine.state.clients_by_conn_id == {}
    assert machine.one(CloseClient("old")) is None


@pytest.mark.spec("B345", "B350")
def test_closing_a_client_removes_plain_and_keeps_durable_subscriptions():
    machine = Machine(*SETUP, connect("you"))
    machine.apply(subscribe(1), subscribe(2, durable="d"), subscribe(3, client_id="you"))
    assert machine.one(CloseClient("me")) is None
    state = machine.state
    assert sorted(state.subscriptions) == [2, 3]
    assert not state.subscriptions[2].is_online
    assert state.subscriptions[3].is_online
    assert list(state.channels["foo"].subscription_ids) == [2, 3]


def test_reconnecting_client_gets_a_new_number():
    machine = Machine(connect("a"), connect("b"), CloseClient("a"), connect("a"))
    assert {client.client_id: client.number for client in machine.state.clients.values()} == {"b": 2, "a": 3}


@pytest.mark.parametrize("is_recorded", [False, True])
def test_closed_connection_is_remembered_on_request(is_recorded):
    machine = Machine(connect("me"))
    digest = machine.state.clients["me"].digest
    machine.apply(CloseClient("me", is_recorded=is_recorded))
    assert (digest in machine.state.closed) == is_recorded
