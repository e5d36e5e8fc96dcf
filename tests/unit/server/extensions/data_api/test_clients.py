"""Operators close clients."""

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.data_requests import ask, refusal
from tests.support.leader.harness import leading


@pytest.mark.spec("O586", "B71", "B350")
def test_closing_a_client_has_the_same_effect_as_a_heartbeat_timeout():
    """The client's next ping fails. Plain subscriptions are removed, and durables are kept."""
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        me.subscribe("foo", "plain")
        me.subscribe("foo", "durable", durable="d")
        assert ask(leader, "read.clients", client="me") == {"subscriptions": 2}
        assert ask(leader, "change.clients.close", client="me") == {"subscriptions": 2}
        assert leader.store.state.clients == {}
        assert [one.durable_name for one in leader.store.state.subscriptions.values()] == ["d"]
        leader.feed(me.ping_bytes())
        assert leader.answer("r.ping.me", pb.PingResponse).error == responses.CLIENT_REPLACED
        assert refusal(leader, "change.clients.close", client="me") == 'client "me" is not connected'
        assert refusal(leader, "change.clients.close") == "client cannot be null, allowed: a string"
