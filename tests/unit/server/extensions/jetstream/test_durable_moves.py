"""What happens to a durable and its requests while JetStream takes its time to create the consumer."""

import asyncio
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from server.broker.channels import ChannelBridge
from server.extensions.data_api.service import DataApi
from server.extensions.jetstream import durable_moves
from server.extensions.jetstream.commands import POLL_S, handlers
from server.extensions.port import Extension
from tests.support.leader import harness as leader_harness
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import Leader, leading

MOVE = "change.jetstream.move"
CREATION_S = 10


class SlowJetStream:
    """An empty stream and its mirror, whose sequences are 100 ahead of the channel's."""

    def __init__(self) -> None:
        self.created: list[dict[str, Any]] = []
        self.link = None
        self.awaited: list[int] = []
        self.mirror = SimpleNamespace(
            stream="foo",
            offset=100,
            start=1,
            trouble="",
            lost_sequences=(),
            refresh=self._nothing,
            wait_for_sequence=self._wait,
        )
        self.mirror.bridge_status = lambda: self.mirror

    async def _nothing(self, *_: object) -> None:
        pass

    async def _wait(self, seq: int) -> None:
        self.awaited.append(seq)

    async def request(self, verb: str, **fields: Any) -> Any:
        if verb.startswith("CONSUMER.CREATE."):
            await asyncio.sleep(CREATION_S)
            self.created.append(fields["config"])
        elif verb.startswith("CONSUMER.DELETE."):
            self.created.pop()
        return {"consumers": [], "limit": 256, "total": 0, "config": {}, "state": {"first_seq": 1}}


@pytest.fixture
def jetstream() -> Any:
    return SlowJetStream()


@pytest.fixture
def leader(jetstream: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Leader]:
    """A leader with the offline durable 1, which has acknowledged the first of three messages."""

    def build(port: Any) -> list[Extension]:
        port.connect(ChannelBridge(), None)
        mirror = jetstream.mirror
        mirrors = SimpleNamespace(port=port, jetstream=jetstream, complete=mirror.refresh, mirror_of=lambda _: mirror)
        return [DataApi(port, handlers(mirrors))]

    monkeypatch.setattr(leader_harness, "build_extensions", build)
    with leading(allow_data_requests=True) as leader:
        client = leader.client()
        client.publish("foo", 3)
        client.ack(client.subscribe("foo", "in", durable="d"), 1)
        client.close()
        yield leader
        assert leader.fatal == []


@pytest.mark.spec("O740", "O742")
def test_repeated_requests_to_move_a_durable_to_jetstream_create_one_consumer_and_share_the_result(
    leader: Leader, jetstream: Any
) -> None:
    """Creating the JetStream consumer can take long, so the caller polls by repeating its request."""
    send(leader, MOVE, channel="foo", id=1, poll=True)
    leader.loop.move(POLL_S)
    assert answers(leader) == [{"result": None}]
    leader.loop.move(CREATION_S - POLL_S - 1)
    for _ in range(2):
        send(leader, MOVE, channel="foo", id=1, poll=True)
    leader.loop.move(CREATION_S)
    assert answers(leader) == [{"result": {"consumer": "d", "stream": "foo", "next": 102}}] * 2
    assert ([one["opt_start_seq"] for one in jetstream.created], leader.store.state.durables) == ([102], {})


@pytest.mark.spec("O748")
@pytest.mark.parametrize(("fields", "reply"), [({}, None), ({"progress": True}, {"done": 1, "total": 2})])
def test_poll_gets_the_progress_of_a_comparison_only_on_request(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, fields: dict[str, bool], reply: object
) -> None:
    """`stan-admin` of release 0.14.0 cannot parse the progress."""
    original = durable_moves.counterpart_of

    def reporting(mirrors: Any, channel: Any, report: Any) -> Any:
        report(1, 2)
        return original(mirrors, channel, report)

    monkeypatch.setattr(durable_moves, "counterpart_of", reporting)
    send(leader, MOVE, channel="foo", id=1, poll=True, **fields)
    leader.loop.move(POLL_S)
    assert answers(leader) == [{"result": reply}]


@pytest.mark.spec("O744")
@pytest.mark.parametrize(("stays", "reason"), [(True, "is online"), (False, "was used in the meantime")])
def test_durable_that_comes_online_is_kept(leader: Leader, stays: bool, reason: str) -> None:
    send(leader, MOVE, channel="foo", id=1)
    leader.loop.move(1)
    client = leader.client()
    client.subscribe("foo", "again", durable="d")
    if not stays:
        client.close()
    leader.loop.move(CREATION_S)
    (answer,) = answers(leader)
    assert answer["error"].startswith('consumer "d" was created, but the durable was not removed: ')
    assert reason in answer["error"]
    assert len(leader.store.state.durables) == 1


@pytest.mark.spec("O742")
def test_channel_purge_while_a_durable_moves_to_jetstream_advances_the_start_of_the_new_consumer(
    leader: Leader, jetstream: Any
) -> None:
    send(leader, MOVE, channel="foo", id=1)
    leader.loop.move(1)
    ask(leader, "change.channels.purge", channel="foo", id=1, first=4)
    leader.loop.move(2 * CREATION_S)
    assert answers(leader) == [{"result": {"consumer": "d", "stream": "foo", "next": 104}}]
    assert ([one["opt_start_seq"] for one in jetstream.created], jetstream.awaited) == ([104], [1, 3])


@pytest.mark.spec("O742")
def test_stream_that_may_differ_from_the_channel_is_refused(leader: Leader, jetstream: Any) -> None:
    jetstream.mirror.start = 2
    assert ask(leader, "read.jetstream.move", channel="foo", id=1)["next"] == 102
    jetstream.mirror.start = 3
    assert "only from message 3 on" in refusal(leader, MOVE, channel="foo", id=1)
    jetstream.mirror.start, jetstream.mirror.trouble = 1, "no space"
    assert refusal(leader, MOVE, channel="foo", id=1).endswith("no space")
    assert jetstream.created == []
