"""Moves and rollbacks of a durable, with a real store and a stream that the test changes at chosen moments."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from server.broker.channels import ChannelBridge
from server.extensions.data_api.service import DataApi
from server.extensions.jetstream.client.api import JetStreamError
from server.extensions.jetstream.client.reading import StreamMessage
from server.extensions.jetstream.consumers.creation import CONSUMER_NOT_FOUND, list_other_consumers
from server.extensions.jetstream.consumers.descriptions import PAUSED_UNTIL
from server.extensions.jetstream.consumers.leftovers import CHECK_INTERVAL_S, Leftovers
from server.extensions.jetstream.consumers.watch import WATCH_INTERVAL_S, MovedConsumers
from server.extensions.jetstream.copying import stream_view
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.directions import displacement
from server.extensions.jetstream.durables import backlog_comparison
from server.extensions.jetstream.records.binding import BINDING_KEY, Binding
from server.extensions.jetstream.requests.commands import POLL_S, handlers
from server.extensions.jetstream.retention.job_release import UNKNOWN
from server.extensions.port import Extension
from server.nats.reader import Message
from server.protocol.bridge_status import BridgeStatus
from store.entries.operations import MoveMark
from tests.support.leader import harness as leader_harness
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import Client, Leader, leading

MOVE, PLAN = "change.jetstream.move", "read.jetstream.move"
BACK, PLAN_BACK = "change.jetstream.back", "read.jetstream.consumer"
DURABLE = {"channel": "foo", "id": 1}
MOVED = {"consumer": "d", "stream": "foo", "next": 102}
CREATION_S = 10
TIME = "1970-01-01T00:00:01Z"


class Bridge:
    """A slow JetStream, and a mirror whose stream has the channel's five messages at the sequences 101 to 105."""

    stream = "foo"
    link = None
    refuses_deletion = False
    watch: MovedConsumers

    def __init__(self) -> None:
        self.offset, self.start, self.trouble = 100, 1, ""
        self.lost: tuple[tuple[int, int], ...] = ()
        self.stored = set(range(101, 106))
        self.config: dict[str, Any] = {"name": "foo", "retention": "limits", "storage": "file"}
        self.config |= {"discard": "old", "num_replicas": 1}
        self.created = TIME
        self.consumers: dict[str, dict[str, Any]] = {}
        self.is_down = False
        self.read_s = 0.0
        self.list_s = 0.0

    def bridge_status(self) -> BridgeStatus:
        progress = {"last_sequence": 105, "lag": 0, "trouble": self.trouble, "lost_sequences": self.lost}
        return BridgeStatus(channel="foo", stream="foo", direction="to", offset=self.offset, **progress)

    async def refresh(self, *_: object) -> None:
        pass

    wait_for_sequence = refresh

    async def request(self, verb: str, **fields: Any) -> Any:
        if self.is_down:
            raise JetStreamError("JetStream is down")
        name = verb.rpartition(".")[2]
        if verb.startswith("CONSUMER.CREATE."):
            if fields["action"] == "update":
                self.consumers[name]["config"] = fields["config"]
                return self.consumers[name]
            await asyncio.sleep(CREATION_S)
            floor = {"stream_seq": 0}
            self.consumers[name] = {"name": name, "config": fields["config"], "ack_floor": floor, "num_ack_pending": 0}
            self.consumers[name]["num_redelivered"] = 0
            self.consumers[name] |= {"created": "1970-01-01T00:00:02Z", "delivered": floor | {"consumer_seq": 0}}
            self.consumers[name]["num_pending"] = 0
        elif verb.startswith("CONSUMER.DELETE."):
            if self.refuses_deletion:
                raise JetStreamError("no quorum")
            del self.consumers[name]
        elif verb.startswith("CONSUMER.INFO."):
            if name not in self.consumers:
                raise JetStreamError("consumer not found", CONSUMER_NOT_FOUND)
            return self.consumers[name]
        elif verb.startswith("CONSUMER.NAMES."):
            names = list(self.consumers)
            return {"consumers": names[fields["offset"] :][:30], "limit": 30, "total": len(names)}
        elif verb.startswith("CONSUMER.LIST."):
            await asyncio.sleep(self.list_s)
            return {"consumers": list(self.consumers.values()), "limit": 256, "total": len(self.consumers)}
        first = min(self.stored, default=106)
        state = {"first_seq": first, "last_seq": 105, "messages": len(self.stored), "last_ts": TIME}
        return {"config": self.config, "created": self.created, "state": state}

    async def read_batches(self, _stream: str, first: int) -> AsyncIterator[list[StreamMessage]]:
        for seq in sorted(seq for seq in self.stored if seq >= first):
            await asyncio.sleep(self.read_s)
            yield [StreamMessage(seq, 0, b"foo", b"NATS/1.0\r\nStan-Sequence: %d\r\n\r\n" % (seq - 100), b"data")]

    async def probe(self, stream: str, first: int) -> StreamMessage | None:
        batches = [batch async for batch in self.read_batches(stream, first)]
        return batches[0][0] if batches else None

    def starts(self) -> dict[str, int]:
        return {name: info["config"]["opt_start_seq"] for name, info in self.consumers.items()}


@pytest.fixture
def bridge() -> Any:
    return Bridge()


@pytest.fixture
def leader(bridge: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Leader]:
    """A leader with the offline durable 1, which has acknowledged the first of five messages."""

    def build(port: Any) -> list[Extension]:
        port.connect(ChannelBridge(), None)
        bridge.port = port
        differences = Shared(port, bridge).differences
        bridge.watch = MovedConsumers(Shared(port, bridge), lambda _channel: bridge.stream)
        port.shell.start(bridge.watch.watch, "Checking moved durables", retry_s=None)
        bridge.leftovers = Leftovers(Shared(port, bridge), bridge.watch)
        port.shell.start(bridge.leftovers.watch, "Checking for unfinished moves", retry_s=None)
        extension = SimpleNamespace(
            leftovers=bridge.leftovers,
            port=port,
            jetstream=bridge,
            complete=bridge.refresh,
            mirror_of=lambda _: bridge,
            running=lambda _: bridge,
            moved_consumers=bridge.watch,
            visits=SimpleNamespace(progress=lambda *_: UNKNOWN),
            differences=differences,
        )
        extension.runners = extension
        return [DataApi(port, handlers(extension))]

    monkeypatch.setattr(leader_harness, "build_extensions", build)
    monkeypatch.setattr(backlog_comparison, "read_batches", Bridge.read_batches)
    monkeypatch.setattr(stream_view, "probe", Bridge.probe)
    with leading(allow_data_requests=True) as leader:
        client = leader.client()
        for _ in range(5):
            leader.feed(client.publish_bytes("foo", b"data"))
        client.ack(client.subscribe("foo", "in", durable="d"), 1)
        client.close()
        yield leader
        assert leader.fatal == []


def reply(leader: Leader) -> dict[str, Any]:
    leader.loop.move(CREATION_S + 1)
    (answer,) = answers(leader)
    return answer


def move(leader: Leader, **fields: object) -> dict[str, Any]:
    send(leader, MOVE, **DURABLE | fields)
    return reply(leader)


def mark_of(leader: Leader) -> MoveMark | None:
    return leader.store.state.subscriptions[1].moved


def purge(leader: Leader, first: int) -> None:
    ask(leader, "change.channels.purge", channel="foo", id=1, first=first)


# ---- the move


@pytest.mark.spec("O740", "O742", "O744")
def test_repeated_requests_create_one_consumer_and_mark_the_durable(leader: Leader, bridge: Any) -> None:
    """Creating the JetStream consumer can take long, so the caller polls by repeating its request."""
    assert ask(leader, PLAN, **DURABLE)["compared"] == 4
    send(leader, MOVE, **DURABLE, poll=True)
    leader.loop.move(POLL_S)
    assert answers(leader) == [{"result": {"done": 3, "total": 4}}]
    leader.loop.move(CREATION_S - POLL_S - 1)
    for _ in range(2):
        send(leader, MOVE, **DURABLE, poll=True)
    leader.loop.move(CREATION_S)
    assert answers(leader) == [{"result": MOVED}] * 2

    assert bridge.starts() == {"d": 102}
    assert mark_of(leader) == MoveMark("foo", "d", 102, 100, 10**9, 0, keeps_jobs=True)
    (listed,) = ask(leader, "read.durables.all", channel="foo")["durables"]
    assert (listed["moved_stream"], listed["moved_consumer"], listed["unacked"]) == ("foo", "d", 4)


@pytest.mark.spec("O1287")
@pytest.mark.parametrize("verb", [MOVE, PLAN])
def test_poll_gets_the_progress_of_a_comparison(leader: Leader, bridge: Any, verb: str) -> None:
    bridge.read_s = POLL_S / 2.5
    send(leader, verb, **DURABLE, poll=True)
    leader.loop.move(POLL_S)
    assert answers(leader) == [{"result": {"done": 2, "total": 4}}]


@pytest.mark.spec("O1287")
def test_preview_without_polling_says_that_it_has_compared_only_a_part(leader: Leader, bridge: Any) -> None:
    bridge.read_s = 3
    bridge.stored.remove(104)
    send(leader, PLAN, **DURABLE)
    assert "only the start of the backlog" in reply(leader)["result"]["notes"][-1]


def resume(leader: Leader, **connect: int) -> Client:
    client = Client(leader, "me")
    leader.feed(client.connect_bytes(**connect))
    client.subscribe("foo", "in", durable="d")
    leader.take()
    return client


def report_no_responders(leader: Leader, reply_subject: str) -> None:
    status = Message(0, reply_subject.encode(), b"", b"NATS/1.0 503\r\n\r\n", b"")
    leader.leadership.components.requests.handle(status)


@pytest.mark.spec("O1662")
def test_move_closes_a_client_that_has_exited_and_its_preview_does_not(leader: Leader) -> None:
    client = resume(leader, pingInterval=5, pingMaxOut=3)
    send(leader, PLAN, **DURABLE)
    report_no_responders(leader, leader.take(client.heartbeat_inbox)[0].reply)
    assert reply(leader)["result"]["notes"] == ['client "me" does not respond, so the move closes its connection']
    assert "me" in leader.store.state.clients

    send(leader, MOVE, **DURABLE)
    report_no_responders(leader, leader.take(client.heartbeat_inbox)[0].reply)
    assert reply(leader) == {"result": MOVED}
    assert "me" not in leader.store.state.clients


@pytest.mark.spec("O1662")
@pytest.mark.parametrize("verb", [PLAN, MOVE])
@pytest.mark.parametrize("kind", ["without pings", "responsive", "busy"])
def test_client_that_may_be_running_prevents_the_move(leader: Leader, verb: str, kind: str) -> None:
    client = resume(leader) if kind == "without pings" else resume(leader, pingInterval=5, pingMaxOut=3)
    send(leader, verb, **DURABLE)
    if kind == "responsive":
        (heartbeat,) = leader.take(client.heartbeat_inbox)
        leader.feed(leader.message(heartbeat.reply, b"", ""))
    assert "`stan-admin clients close`" in reply(leader)["error"]
    assert "me" in leader.store.state.clients


@pytest.mark.spec("O1662")
def test_client_that_restarts_during_the_probe_is_not_closed(leader: Leader) -> None:
    former = resume(leader, pingInterval=5, pingMaxOut=3)
    send(leader, MOVE, **DURABLE)
    (heartbeat,) = leader.take(former.heartbeat_inbox)
    leader.feed(former.close_bytes())
    resume(leader, pingInterval=5, pingMaxOut=3)
    report_no_responders(leader, heartbeat.reply)
    assert "is online" in reply(leader)["error"]
    assert "me" in leader.store.state.clients


@pytest.mark.spec("O1663")
@pytest.mark.parametrize("is_from_earlier_leader", [False, True])
def test_paused_consumer_is_reported_until_it_is_deleted(
    leader: Leader, bridge: Any, is_from_earlier_leader: bool
) -> None:
    if not is_from_earlier_leader:
        leader.loop.move(CHECK_INTERVAL_S)
    bridge.is_down = True
    assert "error" in move(leader)
    bridge.consumers["d"] = {"name": "d", "config": {"pause_until": PAUSED_UNTIL}}
    bridge.is_down = False
    leader.loop.move(CHECK_INTERVAL_S)
    assert 'consumer "d" of stream "foo" paused' in bridge.leftovers.warnings["foo"]

    del bridge.consumers["d"]
    leader.loop.move(CHECK_INTERVAL_S)
    assert bridge.leftovers.warnings == {}


@pytest.mark.spec("O744")
@pytest.mark.parametrize(("stays", "reason"), [(True, "is online"), (False, "was used in the meantime")])
def test_durable_that_comes_online_is_not_marked(leader: Leader, bridge: Any, stays: bool, reason: str) -> None:
    send(leader, MOVE, **DURABLE)
    leader.loop.move(1)
    client = leader.client()
    client.subscribe("foo", "again", durable="d")
    if not stays:
        client.close()
    assert reason in reply(leader)["error"]
    assert (mark_of(leader), bridge.consumers) == (None, {})


@pytest.mark.spec("O1287")
@pytest.mark.parametrize(
    ("removed", "start", "text", "count", "next_seq"),
    [
        ({101, 102, 103}, 1, "lacks 2 messages that the durable has not acknowledged, the first of which is", 2, 104),
        ({103}, 1, "lacks message 3, which", 1, 102),
        ({105}, 1, "lacks message 5, which", 1, 102),
        ({102}, 3, "resumed at message 3, and directly before that, stream", 1, 103),
        ({103}, 5, "lacks message 3, which", 1, 102),
    ],
)
def test_missing_messages_fail_the_move_unless_they_are_given_up(
    leader: Leader, bridge: Any, removed: set[int], start: int, text: str, count: int, next_seq: int
) -> None:
    bridge.stored -= removed
    bridge.start = start
    assert text in refusal(leader, PLAN, **DURABLE)
    assert "--accept-loss" in move(leader)["error"]
    assert (mark_of(leader), bridge.consumers) == (None, {})

    assert move(leader, accept_loss=True)["result"] == MOVED | {"next": next_seq, "given_up": count}
    assert mark_of(leader).accepted_to == max(removed, default=102) - 100


@pytest.mark.spec("O1287")
@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"stored": {103, 104, 105}}, "lacks message 2"),
        ({"stored": {101, 102, 104, 105}}, "lacks message 3"),
        ({"created": "1970-01-01T00:00:02Z"}, "was recreated"),
        ({"offset": 99}, "sequences changed"),
    ],
)
def test_change_of_the_stream_during_the_creation_fails_the_move(
    leader: Leader, bridge: Any, change: dict[str, object], text: str
) -> None:
    send(leader, MOVE, **DURABLE)
    leader.loop.move(1)
    vars(bridge).update(change)
    assert text in reply(leader)["error"]
    assert (mark_of(leader), bridge.consumers) == (None, {})


@pytest.mark.spec("O1287")
def test_messages_that_both_sides_remove_during_the_creation_do_not_count(leader: Leader, bridge: Any) -> None:
    send(leader, MOVE, **DURABLE)
    leader.loop.move(1)
    purge(leader, 4)
    bridge.stored = {104, 105}
    assert reply(leader) == {"result": MOVED}


@pytest.mark.spec("O1288")
def test_failed_adoption_or_replacement_leaves_the_existing_consumer(leader: Leader, bridge: Any) -> None:
    move(leader)
    ask(leader, BACK, **DURABLE)
    bridge.stored.remove(103)
    for fields in ({}, {"adopt": True}, {"replace": True}):
        assert "lacks message 3" in move(leader, **fields)["error"]
        assert bridge.starts() == {"d": 102}

    bridge.stored.add(103)
    assert "replace cannot be true" in move(leader, adopt=True, replace=True)["error"]
    assert move(leader)["result"] == MOVED | {"existed": True}


def resume_after_removal(leader: Leader) -> None:
    """Return by force after the channel has removed messages 2 and 3, which nobody has processed."""
    move(leader)
    purge(leader, 4)
    ask(leader, BACK, **DURABLE, force=True)
    client = leader.client()
    client.subscribe("foo", "in", durable="d")
    client.close()
    assert mark_of(leader) is None


@pytest.mark.spec("O1288")
def test_replacement_does_not_skip_what_only_the_existing_consumer_can_deliver(leader: Leader, bridge: Any) -> None:
    resume_after_removal(leader)
    for error in (refusal(leader, PLAN, **DURABLE, replace=True), move(leader, replace=True)["error"]):
        assert "skip up to 2 messages" in error
        assert "--adopt" in error
    assert bridge.starts() == {"d": 102}
    assert move(leader, replace=True, accept_loss=True)["result"] == MOVED | {"next": 104, "given_up": 2}


@pytest.mark.spec("O1288")
@pytest.mark.parametrize("is_declared", [False, True])
def test_second_consumer_does_not_skip_what_only_the_first_can_deliver(
    leader: Leader, bridge: Any, is_declared: bool
) -> None:
    resume_after_removal(leader)
    if is_declared:
        del bridge.consumers["d"]["config"]["metadata"]
    error = move(leader, consumer="new")["error"]
    assert "skip up to 2 messages" in error
    assert "--consumer d --adopt" in error
    assert bridge.starts() == {"d": 102}
    assert move(leader, consumer="new", accept_loss=True)["result"]["given_up"] == 2


@pytest.mark.spec("O1288")
def test_replacement_may_skip_what_the_existing_consumer_has_acknowledged(leader: Leader, bridge: Any) -> None:
    resume_after_removal(leader)
    bridge.consumers["d"]["ack_floor"]["stream_seq"] = 103
    assert move(leader, replace=True)["result"] == MOVED | {"next": 104}


@pytest.mark.spec("O1641")
@pytest.mark.parametrize(
    ("config", "trouble", "text"),
    [
        ({"retention": "workqueue"}, "", '"workqueue"'),
        ({"consumer_limits": {"inactive_threshold": 8 * 10**9}}, "", "inactive_threshold"),
        ({}, "no space", "is not being mirrored: no space"),
    ],
)
def test_preview_refuses_the_same_streams_as_the_move(
    leader: Leader, bridge: Any, config: dict[str, object], trouble: str, text: str
) -> None:
    bridge.config |= config
    bridge.trouble = trouble
    assert text in refusal(leader, PLAN, **DURABLE)
    assert text in move(leader)["error"]


# ---- the move of a marked durable


@pytest.mark.spec("O1289")
def test_repeated_move_changes_only_what_its_options_add(leader: Leader, bridge: Any) -> None:
    move(leader)
    mark = mark_of(leader)
    bridge.consumers["d"]["delivered"] = {"consumer_seq": 3, "stream_seq": 104}
    bridge.stored = {105}
    assert (move(leader)["result"], mark_of(leader)) == (MOVED | {"existed": True}, mark)
    for fields in ({"replace": True}, {"consumer": "other"}):
        assert "--back" in move(leader, **fields)["error"]

    bridge.lost = ((103, 104),)
    assert move(leader, accept_loss=True)["result"]["given_up"] == 2
    move(leader)
    assert mark_of(leader).accepted_to == 4


@pytest.mark.spec("O1289")
@pytest.mark.parametrize("is_unfinished", [False, True])
def test_missing_consumer_is_reported_and_recreated_at_the_mark(
    leader: Leader, bridge: Any, is_unfinished: bool
) -> None:
    move(leader)
    purge(leader, 5)
    assert bridge.watch.problem(1) is None
    if is_unfinished:
        bridge.consumers["d"]["config"]["metadata"]["stan_state"] = "preparing x"
    else:
        bridge.consumers.clear()
    leader.loop.move(WATCH_INTERVAL_S)
    assert bridge.watch.problem(1) == ("consumer_missing", 'its consumer "d" of stream "foo" is missing')

    assert move(leader)["result"] == MOVED | {"recreated": True}
    assert (bridge.starts(), bridge.watch.problem(1)) == ({"d": 102}, None)


@pytest.mark.spec("O1289")
@pytest.mark.parametrize("is_during_creation", [False, True])
def test_recreation_needs_the_start_of_the_consumer(leader: Leader, bridge: Any, is_during_creation: bool) -> None:
    move(leader)
    purge(leader, 5)
    bridge.consumers.clear()
    if is_during_creation:
        send(leader, MOVE, **DURABLE)
        leader.loop.move(1)
    bridge.stored = {104, 105}
    answer = reply(leader) if is_during_creation else move(leader)
    assert "now begins at 104, after its start at 102" in answer["error"]
    assert bridge.consumers == {}
    assert move(leader, accept_loss=True)["result"] == MOVED | {"next": 104, "recreated": True, "given_up": 2}


@pytest.mark.spec("O1298")
def test_messages_that_the_stream_drops_before_their_delivery_are_reported(leader: Leader, bridge: Any) -> None:
    move(leader)
    bridge.stored = {105}
    leader.loop.move(WATCH_INTERVAL_S)
    move(leader)
    assert bridge.watch.problem(1).kind == "consumer_lost"
    assert "at least 3 messages" in bridge.watch.problem(1).text


@pytest.mark.spec("O1298")
def test_consumer_that_was_declared_with_a_later_start_is_reported(leader: Leader, bridge: Any) -> None:
    move(leader)
    bridge.consumers["d"]["config"] = {"durable_name": "d", "deliver_policy": "new", "ack_policy": "explicit"}
    bridge.consumers["d"]["delivered"] = {"consumer_seq": 0, "stream_seq": 105}
    leader.loop.move(WATCH_INTERVAL_S)
    assert bridge.watch.problem(1).kind == "consumer_skips"
    for error in (refusal(leader, PLAN, **DURABLE), move(leader)["error"]):
        assert 'the deliver policy "new"' in error
        assert "delete the consumer" in error
    bridge.consumers.clear()
    assert move(leader)["result"] == MOVED | {"recreated": True}
    assert bridge.watch.problem(1) is None


@pytest.mark.spec("O1298")
def test_start_of_an_adopted_consumer_is_accepted(leader: Leader, bridge: Any) -> None:
    move(leader)
    ask(leader, BACK, **DURABLE, force=True)
    bridge.consumers["d"]["config"] |= {"deliver_policy": "new", "metadata": {}}
    assert "result" in move(leader, adopt=True)
    leader.loop.move(WATCH_INTERVAL_S)
    assert bridge.watch.problem(1) is None


@pytest.mark.spec("O1289")
def test_consumer_that_cannot_be_checked_or_reached_is_not_reported_as_fine(leader: Leader, bridge: Any) -> None:
    move(leader)
    bridge.is_down = True
    leader.loop.move(WATCH_INTERVAL_S)
    assert bridge.watch.problem(1) == ("consumer_unchecked", "its consumer cannot be checked (JetStream is down)")
    bridge.is_down = False
    leader.loop.move(WATCH_INTERVAL_S)
    assert bridge.watch.problem(1) is None

    bridge.stream = "other"
    assert bridge.watch.problem(1) == ("consumer_cut_off", 'the channel has no mirror or source for stream "foo"')
    assert 'stream is now "other"' in move(leader)["error"]


@pytest.mark.spec("O1641")
def test_all_differences_are_listed_at_once_and_can_be_accepted(leader: Leader, bridge: Any) -> None:
    move(leader)
    ask(leader, BACK, **DURABLE, force=True)
    bridge.config |= {"deny_purge": True, "max_age": 1}
    bridge.consumers["d"]["config"] |= {"inactive_threshold": 5}
    error = move(leader, adopt=True)["error"]
    assert all(word in error for word in ("deny_purge", "max_age", "inactive_threshold", "--accept-loss"))
    assert mark_of(leader) is None

    assert "result" in move(leader, adopt=True, accept_loss=True)


@pytest.mark.spec("O1342", "O1387")
def test_displaced_message_must_be_given_up(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read_foreign(*_: object) -> AsyncIterator[list[StreamMessage]]:
        yield [StreamMessage(101, 0, b"foo", b"", b"early")]

    monkeypatch.setattr(displacement, "read_batches", read_foreign)
    leader.channel("foo").extension_state[BINDING_KEY] = Binding("foo", 100).with_loss(101, 101).encode()
    assert "took the place of 1 of the channel's messages" in move(leader)["error"]
    assert move(leader, accept_loss=True)["result"] == MOVED


def test_field_that_the_previous_release_always_sends_is_ignored(leader: Leader) -> None:
    assert move(leader, progress=True)["result"] == MOVED


@pytest.mark.spec("O1287")
def test_backlog_from_before_the_mirror_resumed_is_looked_for(leader: Leader, bridge: Any) -> None:
    bridge.start = 4
    assert move(leader)["result"] == MOVED


def finish_jobs_after_rollback(leader: Leader) -> None:
    """Leave the consumer, as release 0.16.0 does. The old subscriber finishes 2 and 3, which the channel removes."""
    move(leader)
    ask(leader, BACK, **DURABLE)
    client = leader.client()
    subscription = client.subscribe("foo", "in", durable="d")
    for seq in (2, 3):
        client.ack(subscription, seq)
    client.close()
    purge(leader, 4)


@pytest.mark.spec("O1288")
@pytest.mark.parametrize("use", [{}, {"num_waiting": 1}, {"delivered": {"consumer_seq": 1, "stream_seq": 102}}])
def test_jobs_that_the_durable_has_finished_are_no_loss(leader: Leader, bridge: Any, use: dict[str, object]) -> None:
    finish_jobs_after_rollback(leader)
    bridge.consumers["d"] |= use
    assert ask(leader, PLAN, **DURABLE, adopt=True)["repeats"] == 2
    if use:
        error = move(leader, accept_loss=True)["error"]
        assert ("--replace" in error, "--adopt" in error) == (True, False)
    assert move(leader, replace=bool(use))["result"] == MOVED | {"next": 104}


@pytest.mark.spec("O1288")
def test_accepted_loss_alone_replaces_no_consumer(leader: Leader) -> None:
    resume_after_removal(leader)
    assert "--replace --accept-loss" in move(leader, accept_loss=True)["error"]


@pytest.mark.spec("O741")
def test_durables_that_would_share_a_name_are_refused(leader: Leader) -> None:
    leader.client("current").subscribe("foo", "other", durable="d")
    error = move(leader)["error"]
    assert all(text in error for text in ('client "current" on "foo" (online)', "(offline since ", "durables rm"))
    assert move(leader, consumer="old")["result"] == MOVED | {"consumer": "old"}


@pytest.mark.spec("O1275")
@pytest.mark.parametrize(
    ("fields", "cause"),
    [({}, "possible_loss"), ({"adopt": True, "replace": True}, "argument"), ({"id": 9}, "transient")],
)
def test_refusal_keeps_its_code_and_has_a_cause(leader: Leader, bridge: Any, fields: Any, cause: str) -> None:
    bridge.stored.remove(104)
    answer = move(leader, **fields)
    assert (answer["code"], answer["cause"]) == ("refused", cause)


def test_consumers_of_other_moved_durables_are_not_listed(bridge: Any) -> None:
    known = {f"d{number}" for number in range(50)}
    bridge.consumers = dict.fromkeys(known) | {"other": {"name": "other"}}  # a listing would fail on these
    assert asyncio.run(list_other_consumers(bridge, "foo", known)) == {"other": {"name": "other"}}


def test_unreadable_consumer_is_named_with_a_remedy() -> None:
    async def request(verb: str, **_fields: object) -> Any:
        if verb.startswith("CONSUMER.NAMES."):
            return {"consumers": ["viewer"], "limit": 1024, "total": 1}
        raise JetStreamError("consumer is offline")

    jetstream: Any = SimpleNamespace(request=request)
    with pytest.raises(JetStreamError, match=r'cannot read consumer "viewer".*delete the consumer'):
        asyncio.run(list_other_consumers(jetstream, "foo", set()))


# ---- the rollback


@pytest.mark.spec("O1661")
def test_repeated_rollback_deletes_a_declared_consumer_with_its_own_name(leader: Leader, bridge: Any) -> None:
    move(leader, consumer="own")
    del bridge.consumers["own"]["config"]["metadata"]
    bridge.refuses_deletion = True
    assert "run the command again to delete it" in refusal(leader, BACK, **DURABLE, delete=True)
    assert (mark_of(leader), list(bridge.consumers)) == (None, ["own"])

    bridge.refuses_deletion = False
    assert ask(leader, BACK, **DURABLE, delete=True)["deletes"]
    assert bridge.consumers == {}
    assert "deletes" not in ask(leader, BACK, **DURABLE, delete=True)


@pytest.mark.spec("O1661")
def test_rollback_without_jetstream_clears_the_mark_and_fails(leader: Leader, bridge: Any) -> None:
    move(leader)
    bridge.is_down = True
    assert "again to delete it" in refusal(leader, BACK, **DURABLE, delete=True)
    assert mark_of(leader) is None
    assert "may be left" in refusal(leader, BACK, **DURABLE, delete=True)


@pytest.mark.spec("O1661")
def test_rollback_keeps_a_consumer_that_alone_has_messages(leader: Leader, bridge: Any) -> None:
    resume_after_removal(leader)
    move(leader, adopt=True)
    assert "messages that the channel lacks" in ask(leader, BACK, **DURABLE, delete=True)["kept"]
    assert bridge.starts() == {"d": 102}


@pytest.mark.spec("O1661")
def test_rollback_keeps_the_consumer_if_forced_or_if_the_application_has_made_it(leader: Leader, bridge: Any) -> None:
    move(leader)
    ask(leader, BACK, **DURABLE, delete=True, force=True)
    del bridge.consumers["d"]["config"]["metadata"]
    move(leader, adopt=True)
    for _ in range(2):
        assert "not known to come from a move" in ask(leader, BACK, **DURABLE, delete=True)["kept"]
    assert "not known to come from a move" in ask(leader, BACK, **DURABLE, delete=True, consumer="d")["kept"]
    assert bridge.starts() == {"d": 102}


@pytest.mark.spec("O1661")
def test_rollback_keeps_the_consumer_until_its_application_has_stopped(leader: Leader, bridge: Any) -> None:
    move(leader)
    bridge.consumers["d"]["num_waiting"] = 1
    assert "it is in use" in ask(leader, BACK, **DURABLE, delete=True)["kept"]
    bridge.consumers["d"]["num_waiting"] = 0
    ask(leader, BACK, **DURABLE, delete=True)
    assert bridge.consumers == {}


@pytest.mark.spec("O749")
def test_rollback_does_not_wait_for_other_consumers(leader: Leader, bridge: Any) -> None:
    move(leader)
    bridge.consumers["d"]["ack_floor"]["stream_seq"] = 104
    bridge.list_s = 4.0  # JetStream waits so long for a consumer whose only server is down
    send(leader, PLAN_BACK, **DURABLE)
    assert reply(leader)["result"]["repeated"] == 3


@pytest.mark.spec("O749")
@pytest.mark.parametrize("is_declared", [False, True])
def test_rollback_of_an_unmarked_durable_fails_while_only_its_consumer_has_messages(
    leader: Leader, bridge: Any, is_declared: bool
) -> None:
    resume_after_removal(leader)
    if is_declared:
        del bridge.consumers["d"]["config"]["metadata"]
    error = refusal(leader, PLAN_BACK, **DURABLE)
    assert "is not marked as moved, and the channel has removed messages 2 to 3" in error
    assert ask(leader, PLAN_BACK, **DURABLE, force=True)["may_lose"] == 2

    bridge.is_down = True
    assert "JetStream is down" in refusal(leader, PLAN_BACK, **DURABLE)
    assert ask(leader, BACK, **DURABLE)["next"] == 4  # as in a retry after a leader change
    bridge.is_down = False
    bridge.consumers["d"]["ack_floor"]["stream_seq"] = 103
    assert ask(leader, PLAN_BACK, **DURABLE)["next"] == 4
    bridge.consumers.clear()
    assert ask(leader, PLAN_BACK, **DURABLE)["next"] == 4


@pytest.mark.spec("O749")
def test_rollback_can_be_repeated_after_the_old_subscriber_has_continued(leader: Leader) -> None:
    finish_jobs_after_rollback(leader)
    assert ask(leader, PLAN_BACK, **DURABLE)["next"] == 4


@pytest.mark.spec("O749")
@pytest.mark.parametrize("is_down", [False, True])
def test_rollback_leaves_the_position_alone_and_needs_no_jetstream(leader: Leader, bridge: Any, is_down: bool) -> None:
    move(leader)
    bridge.consumers["d"]["ack_floor"]["stream_seq"] = 104
    bridge.is_down = is_down
    hint = {"problem": "JetStream is down"} if is_down else {"repeated": 3, "reset_to": 5}
    expected = MOVED | {"next": 2, "was_moved": True} | hint
    assert ask(leader, PLAN_BACK, **DURABLE) == expected | {"deletes": True}
    assert "was used in the meantime" in refusal(leader, BACK, **DURABLE, offline_since_ns=1)
    assert mark_of(leader) is not None

    assert ask(leader, BACK, **DURABLE) == expected
    assert (mark_of(leader), leader.store.state.subscriptions[1].floor) == (None, 1)
    assert "was_moved" not in ask(leader, BACK, **DURABLE)


@pytest.mark.spec("O749")
@pytest.mark.parametrize(
    ("floor", "change", "text", "count"),
    [
        (102, {}, 'removed messages 3 to 3, which consumer "d" has not acknowledged', 1),
        (101, {"stored": {104, 105}}, "The stream has dropped them too", 2),
        (101, {"stored": {103, 104, 105}}, "dropped those up to 2 too", 2),
        (103, {"offset": 101}, "removed messages 3 to 3", 1),
        (103, {"offset": 101, "start": 4}, "it is unknown whether", 2),
        (103, {"is_down": True}, "JetStream is down", 2),
        (103, {"consumers": {}}, 'no consumer "d"', 2),
    ],
)
def test_rollback_that_may_skip_removed_messages_needs_force(
    leader: Leader, bridge: Any, floor: int, change: dict[str, object], text: str, count: int
) -> None:
    move(leader)
    purge(leader, 4)
    bridge.consumers["d"]["ack_floor"]["stream_seq"] = floor
    vars(bridge).update(change)
    for verb in (PLAN_BACK, BACK):
        error = refusal(leader, verb, **DURABLE)
        assert text in error
        assert "--force" in error
    assert ask(leader, BACK, **DURABLE, force=True)["may_lose"] == count
    assert mark_of(leader) is None


@pytest.mark.spec("O749")
def test_rollback_accepts_removed_messages_that_the_consumer_has_acknowledged(leader: Leader, bridge: Any) -> None:
    move(leader)
    purge(leader, 4)
    bridge.consumers["d"]["ack_floor"]["stream_seq"] = 103
    assert ask(leader, BACK, **DURABLE) == MOVED | {"next": 4, "repeated": 0, "was_moved": True}


# ---- pauses

PAUSE = "change.durables.pause"
SERVICE = {"channel": "foo", "service": "d"}


@pytest.mark.spec("O1720")
@pytest.mark.parametrize("verb", [MOVE, PLAN])
def test_paused_durable_does_not_move(leader: Leader, bridge: Any, verb: str) -> None:
    ask(leader, PAUSE, **SERVICE, paused=True)
    send(leader, verb, **DURABLE)
    assert "the durable is paused" in reply(leader)["error"]
    assert (mark_of(leader), bridge.consumers) == (None, {})


@pytest.mark.spec("O1720")
def test_pause_that_is_not_committed_yet_stops_a_running_move(leader: Leader) -> None:
    send(leader, MOVE, **DURABLE)
    leader.loop.move(CREATION_S - 1)
    leader.log.is_applying_at_once = False
    send(leader, PAUSE, **SERVICE, paused=True)
    assert "the durable is paused" in reply(leader)["error"]


@pytest.mark.spec("O1720")
def test_durable_that_is_moving_or_has_moved_cannot_be_paused(leader: Leader) -> None:
    leader.log.is_applying_at_once = False
    send(leader, MOVE, **DURABLE)
    leader.loop.move(CREATION_S + 1)
    assert "is moving to or from JetStream" in refusal(leader, PAUSE, **SERVICE, paused=True)

    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    assert reply(leader) == {"result": MOVED}
    for verb in (PAUSE, "read.durables.pause"):
        assert "has moved to JetStream" in refusal(leader, verb, **SERVICE, paused=True)


@pytest.mark.spec("O1720")
def test_moved_durable_whose_namesake_is_paused_can_move_back_and_is_then_paused(leader: Leader) -> None:
    move(leader)
    leader.client("namesake").subscribe("foo", "other", durable="d")
    assert ask(leader, PAUSE, **SERVICE, paused=True) == {"is_changed": True, "moved": 1}
    assert "error" not in move(leader)  # a repeated move repairs the consumer

    send(leader, BACK, **DURABLE)
    assert reply(leader)["result"]["is_paused"]
