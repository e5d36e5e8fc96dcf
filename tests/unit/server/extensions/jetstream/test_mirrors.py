"""When mirrors run, with a JetStream that is unreachable."""

from collections.abc import Iterator
from functools import partial

import pytest

from server.config.jetstream import JetStreamOptions
from server.extensions.jetstream.api import RETRY_DELAYS_S, JetStream
from server.extensions.jetstream.binding import Binding, binding_of
from server.extensions.jetstream.mirrors import JetStreamConnection, Mirrors
from server.nats.connection import NatsConnection
from server.nats.dial import Security
from server.nats.link import Link
from server.nats.reader import header_value
from server.node.extensions import build_extensions
from tests.support.leader import harness as leader_harness
from tests.support.leader.harness import Leader, assert_ended, leading


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Iterator[Leader]:
    # The connection is never dialled.
    connection = JetStreamConnection(servers=("nats://127.0.0.1:1",), security=Security(), on_closed=pytest.fail)
    monkeypatch.setattr(leader_harness, "build_extensions", partial(build_extensions, jetstream=connection))
    with leading(jetstream=JetStreamOptions(mirror=("foo",))) as leader:
        yield leader
        leader.lose()
        leader.loop.run()
        assert_ended(leader)
        assert connection.observers == []


def extension(leader: Leader) -> Mirrors:
    (mirrors,) = leader.leadership.components.extensions
    assert isinstance(mirrors, Mirrors)
    return mirrors


def mirrored(leader: Leader) -> list[str]:
    return [one.bridge_status().channel for one in extension(leader).mirrors_and_sources()]


def test_a_channel_that_receives_messages_while_the_leader_starts_is_mirrored(leader: Leader) -> None:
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


def test_a_mirror_that_fails_unexpectedly_is_restarted_without_a_new_message(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    verbs: list[str] = []

    async def reply_with_nonsense(_jetstream: JetStream, verb: str) -> object:
        verbs.append(verb)
        return {"unexpected": True}

    monkeypatch.setattr(JetStream, "request", reply_with_nonsense)
    leader.client().publish("foo")
    leader.loop.move(RETRY_DELAYS_S[-1])
    assert (verbs, mirrored(leader), leader.fatal) == (["STREAM.INFO.foo"] * 2, ["foo"], [])


@pytest.mark.spec("O720")
def test_recreated_channel_is_not_mirrored_until_all_nodes_support_a_sequence_offset(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A recreated channel starts at sequence 1 again, but its stream does not, so the mirror needs an offset.

    A node of an earlier release would not know this offset if it became the leader.
    """
    config = {"name": "foo", "subjects": ["foo"], "max_msgs": -1, "max_bytes": -1, "max_age": 0, "num_replicas": 1}
    state = {"messages": 0, "bytes": 0, "first_seq": 6, "last_seq": 5, "last_ts": "2020-01-01T00:00:00.123456789Z"}
    written: list[bytes] = []

    async def describe(_jetstream: JetStream, _verb: str) -> object:
        return {"config": config | {"metadata": {"stan.cluster": leader.store.state.cluster_id}}, "state": state}

    def write(_link: Link, frames: list[bytes]) -> bool:
        assert binding_of(leader.channel("foo")) == Binding("foo", offset=5, origin=6)
        written.extend(frames)
        return True

    monkeypatch.setattr(JetStream, "request", describe)
    monkeypatch.setattr(Link, "write", write)
    monkeypatch.setattr(NatsConnection, "is_connected", True)
    monkeypatch.setattr(NatsConnection, "max_payload", 1 << 20)
    monkeypatch.setattr(NatsConnection, "write", lambda _connection, _parts: True)
    batches = leader.leadership.components.batches
    batches.feature_level.claim = lambda level: level <= 3
    leader.client().publish("foo")
    (mirror,) = extension(leader).mirrors_and_sources()
    assert mirror.bridge_status().trouble.endswith("but waiting")
    assert (written, leader.channel("foo").extension_state) == ([], {})
    batches.feature_level.claim = lambda _level: True
    leader.loop.move(RETRY_DELAYS_S[0])
    assert written == []
    leader.let_store_write()
    leader.loop.move(1)
    assert [header_value(one, b"Nats-Expected-Last-Sequence") for one in written] == [b"5"]


@pytest.mark.spec("O727")
def test_mirror_state_is_stored_when_the_channel_is_created(leader: Leader) -> None:
    """The state records that the channel is to be mirrored to a JetStream stream.

    A later leader needs this record even if no message has been mirrored yet.
    """
    leader.client().subscribe("foo", "inbox")
    assert binding_of(leader.channel("foo")) == Binding(is_new=True)
