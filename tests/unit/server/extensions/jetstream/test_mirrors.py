"""When mirrors run, with a JetStream that is unreachable."""

from collections.abc import Iterator
from functools import partial

import pytest

from server.config.jetstream import JetStreamOptions
from server.extensions.jetstream.api import JetStream
from server.extensions.jetstream.mirror import RETRY_DELAYS_S
from server.extensions.jetstream.mirrors import JetStreamConnection, Mirrors
from server.nats.dial import Security
from server.node.extensions import build_extensions
from tests.support import leader_harness
from tests.support.leader_harness import Leader, assert_ended, leading


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Iterator[Leader]:
    connection = JetStreamConnection(servers=("nats://127.0.0.1:1",), security=Security())  # never dialled
    monkeypatch.setattr(leader_harness, "build_extensions", partial(build_extensions, jetstream=connection))
    with leading(jetstream=JetStreamOptions(mirror=("foo",))) as leader:
        yield leader
        leader.lose()
        leader.loop.run()
        assert_ended(leader)
        assert connection.observers == []


def mirrored(leader: Leader) -> list[str]:
    (mirrors,) = leader.leadership.components.extensions
    assert isinstance(mirrors, Mirrors)
    return [one.copy_status().channel for one in mirrors.mirrors_and_sources()]


def test_a_channel_that_receives_messages_while_the_leader_starts_is_mirrored(leader: Leader) -> None:
    """A new leader accepts publishes before it starts the mirrors."""
    client = leader.client()
    leader.lose()
    leader.nats.is_answering = False
    beginning = leader.begun()
    leader.loop.move(1)
    client.publish("foo")
    assert (leader.channel("foo").last_seq, beginning.done()) == (1, False)
    leader.nats.answer_barriers()
    leader.loop.run()
    assert mirrored(leader) == ["foo"]


def test_a_mirror_that_fails_unexpectedly_is_restarted(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    """The channel needs no further message for that."""
    verbs: list[str] = []

    async def reply_with_nothing(_jetstream: JetStream, verb: str) -> object:
        verbs.append(verb)
        return {}

    monkeypatch.setattr(JetStream, "request", reply_with_nothing)
    leader.client().publish("foo")
    leader.loop.move(RETRY_DELAYS_S[-1])
    assert (verbs, mirrored(leader), leader.fatal) == (["STREAM.INFO.foo"] * 2, ["foo"], [])
