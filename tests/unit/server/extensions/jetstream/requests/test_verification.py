"""The requests of a comparison, with a real store and a stream whose content the test controls."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from server.broker.channels import ChannelBridge
from server.extensions.data_api.service import DataApi
from server.extensions.jetstream.client.reading import StreamMessage
from server.extensions.jetstream.requests import verification
from server.extensions.jetstream.requests.commands import handlers
from server.protocol.bridge_status import BridgeStatus
from tests.support.leader import harness as leader_harness
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import damage, leading

VERB = "read.jetstream.compare"
EVERYTHING = {"channel": "foo", "id": 1, "offset": 0, "first": 1, "last": 10}


class Bridge:
    """The channel `foo` with 10 messages, its mirror, and JetStream. The stream has the first `copied` messages."""

    stream, offset, start = "foo", 0, 1
    link = None
    leader: Any

    def __init__(self) -> None:
        self.copied = 10
        self.is_stuck = False
        self.cluster: dict[str, object] = {"leader": "a"}
        self.state: dict[str, int] = {}
        """What the stream's leader reports differently from the replica that is read."""

    def bridge_status(self) -> BridgeStatus:
        return BridgeStatus(
            channel="foo", stream="foo", direction="to", last_sequence=self.copied, lag=10 - self.copied, trouble=""
        )

    async def wait_for_sequence(self, _seq: int) -> None:
        if self.is_stuck:
            await asyncio.Event().wait()
        self.copied = 10

    async def refresh(self) -> None:
        pass

    async def request(self, _verb: str) -> object:
        state = {"first_seq": 1, "last_seq": self.copied, "messages": self.copied, "bytes": 0}
        config = {"retention": "limits", "max_bytes": -1, "max_age": 0}
        return {"state": state | self.state, "config": config, "cluster": self.cluster}

    async def read_batches(self, _stream: str, first: int) -> AsyncIterator[list[StreamMessage]]:
        for seq in range(first, self.copied + 1):
            yield [StreamMessage(seq, 0, b"foo", b"NATS/1.0\r\nStan-Sequence: %d\r\n\r\n" % seq, b"data")]


@pytest.fixture
def bridge(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bridge]:
    bridge: Any = Bridge()

    def build(port: Any) -> list[DataApi]:
        port.connect(ChannelBridge(), None)
        extension = SimpleNamespace(port=port, jetstream=bridge, complete=bridge.refresh, mirror_of=lambda _: bridge)
        extension.runners = extension
        return [DataApi(port, handlers(extension))]

    monkeypatch.setattr(leader_harness, "build_extensions", build)
    monkeypatch.setattr(verification, "read_batches", Bridge.read_batches)
    with leading() as bridge.leader:
        client = bridge.leader.client()
        for _ in range(10):
            bridge.leader.feed(client.publish_bytes("foo", b"data"))
        yield bridge


@pytest.mark.spec("O751")
def test_the_comparison_follows_a_lagging_mirror(bridge: Bridge) -> None:
    bridge.copied = 5
    assert ask(bridge.leader, VERB, **EVERYTHING) == [["equal", 1, 5]]
    assert ask(bridge.leader, VERB, **EVERYTHING | {"first": 6}) == [["equal", 6, 10]]


@pytest.mark.spec("O751")
def test_a_tail_that_does_not_arrive_is_a_difference(bridge: Bridge) -> None:
    bridge.copied, bridge.is_stuck = 5, True
    send(bridge.leader, VERB, **EVERYTHING | {"first": 6})
    bridge.leader.loop.move(verification.MIRROR_TIMEOUT_S)
    assert answers(bridge.leader) == [{"result": [["not_copied", 6, 10]]}]


@pytest.mark.spec("O751")
def test_corrupted_messages_are_reported_and_the_comparison_continues(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    damage(bridge.leader, (4, 5))
    monkeypatch.setattr(bridge.leader.store.reads, "next_block", lambda _channel, _seq: 6)
    assert ask(bridge.leader, VERB, **EVERYTHING) == [["equal", 1, 3], ["unreadable", 4, 5], ["equal", 6, 10]]


@pytest.mark.spec("O751")
def test_messages_under_an_earlier_offset_are_not_compared(bridge: Bridge) -> None:
    bridge.start = 4
    assert ask(bridge.leader, VERB, **EVERYTHING) == [["shifted", 1, 3]]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"id": 2}, "the channel or its stream was deleted or moved"),
        ({"offset": 1}, "the channel or its stream was deleted or moved"),
        ({"last": 11}, "last cannot be 11, allowed: 1 to 10"),
        ({"first": 0}, "first cannot be 0, allowed: 1 to 10"),
    ],
)
def test_requests_that_do_not_fit_the_channel_are_refused(bridge: Bridge, fields: dict[str, int], error: str) -> None:
    assert refusal(bridge.leader, VERB, **EVERYTHING | fields).startswith(error)


def test_verifying_a_mirror_is_refused_if_its_stream_has_no_leader(bridge: Bridge) -> None:
    """Without a leader, any replica may describe the stream, even one that lags behind."""
    bridge.cluster = {}
    send(bridge.leader, VERB, **EVERYTHING)
    reply = {"error": "the stream has no leader", "code": "refused", "cause": "jetstream_unavailable"}
    assert answers(bridge.leader) == [reply]


@pytest.mark.spec("O751")
def test_verifying_a_mirror_reports_purged_messages_even_if_a_stream_replica_still_has_them(bridge: Bridge) -> None:
    """JetStream may serve the verification's reads from a replica that has not applied the purge yet."""
    bridge.state = {"first_seq": 4, "messages": 7}
    assert ask(bridge.leader, VERB, **EVERYTHING) == [["purged", 1, 3], ["equal", 4, 10]]


@pytest.mark.spec("O751")
def test_a_replica_that_has_not_applied_a_deletion_does_not_hide_it(bridge: Bridge) -> None:
    bridge.cluster["replicas"] = [{"name": "b", "current": False, "offline": True}, {"name": "c", "current": False}]
    assert ask(bridge.leader, VERB, **EVERYTHING) == [["equal", 1, 10]]
    bridge.state = {"messages": 9}
    assert 'replica "c" is behind' in refusal(bridge.leader, VERB, **EVERYTHING)
