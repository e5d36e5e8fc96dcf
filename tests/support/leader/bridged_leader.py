"""A leader in virtual time that runs mirrors and sources, with a JetStream that is unreachable."""

from collections.abc import Iterator
from functools import partial

import pytest

from server.config.models.jetstream import JetStreamOptions
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.leadership.connection import JetStreamConnection
from server.nats.dial import Security
from server.node.extensions import build_extensions
from tests.support.leader import harness as leader_harness
from tests.support.leader.harness import Leader, assert_ended, leading


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Iterator[Leader]:
    options = getattr(request, "param", JetStreamOptions(mirror=("foo",)))
    # The connection is never dialled.
    connection = JetStreamConnection(servers=("nats://127.0.0.1:1",), security=Security(), on_closed=pytest.fail)
    monkeypatch.setattr(leader_harness, "build_extensions", partial(build_extensions, jetstream=connection))
    with leading(jetstream=options) as leader:
        yield leader
        leader.lose()
        leader.loop.run()
        assert_ended(leader)
        assert connection.observers == []


def extension(leader: Leader) -> Bridge:
    (bridge,) = leader.leadership.components.extensions
    assert isinstance(bridge, Bridge)
    return bridge
