"""What `move-publishers` refuses, waits for and reports, against scripted replies."""

import asyncio
import json
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from server.admin.access.retries import NoLeaderError, UnknownOutcomeError
from server.admin.jetstream import move_publishers
from server.admin.jetstream.move_publishers import MoveOptions, move, outcome_of
from server.protocol.data_requests import NamePage, ServerInfo
from server.protocol.publisher_requests import PublishersMove
from tests.support.clocks.moved_loop import MovedLoop
from tests.support.commands.admin_process import in_process

pytestmark = pytest.mark.spec("O1363")

FORWARD = MoveOptions(back=False, force=False, accept_loss=False)
BACK = MoveOptions(back=True, force=True, accept_loss=False)
MINUTE_NS = 60 * 10**9


def state(channel="orders", *, phase="", is_done=False, **fields):
    return PublishersMove(channel=channel, stream="ORDERS", subject=channel, phase=phase, is_done=is_done, **fields)


@pytest.fixture
def cluster(monkeypatch):
    """Cluster groups `eu` and `us`, which record the channels that they are asked to move."""
    cluster = SimpleNamespace(moved=[], outboxes=[], silent=[])

    async def find_servers(_data, _groups):
        fields = {"is_partitioned": True, "known_groups": [], "has_jetstream": True}
        return [ServerInfo(name=name, group=name, **fields) for name in ("eu", "us")], cluster.silent

    async def request(request, owner=None):
        if request.verb == "read.server.names":
            return NamePage(names=cluster.outboxes if request.server == "us" else [], after=0)
        if request.verb == "read.dead_letters.settings":
            return SimpleNamespace(dead_letters="")
        if request.verb.startswith("read."):
            return state(request.channel)
        cluster.moved.append(request.channel)
        return state(request.channel, phase="source", is_done=True)

    data = SimpleNamespace(request=request, expect_leader=lambda: None)
    monkeypatch.setattr("server.admin.channels.matching.find_servers", find_servers)
    monkeypatch.setattr("server.admin.access.connection.connected", lambda *_: nullcontext())
    monkeypatch.setattr("server.admin.access.data_requests.DataLink", lambda *_, **__: data)
    return cluster


def command(words):
    return in_process("jetstream", "move-publishers", *words.split())


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("--force", "--force needs --back"),
        ("--back --accept-loss", "--back cannot be combined with --accept-loss"),
        ("--timeout 0s", "--timeout cannot be '0s'"),
        ("--timeout 60", "--timeout cannot be '60'"),
    ],
)
def test_invalid_options_are_a_usage_error(cluster, words, error):
    done = command(f"orders --yes {words}")
    assert (done.status, error in done.err, cluster.moved) == (2, True, [])


@pytest.mark.parametrize(("words", "status"), [("a b", 1), ("a b --dry-run", 0)])
def test_nothing_moves_without_confirmation(cluster, words, status):
    done = command(words)
    assert (done.status, cluster.moved) == (status, [])


def test_channel_for_which_another_group_has_an_outbox_is_refused(cluster):
    cluster.outboxes = ["_STAN.outbox.us.a.b"]
    done = command("a.b b b --yes --json")
    assert [one["result"] for one in json.loads(done.out)] == ["refused", "moved"]
    assert (done.status, "_STAN.outbox.us.a.b" in done.err, cluster.moved) == (1, True, ["b"])


def test_group_that_does_not_respond_stops_a_move_but_not_the_way_back(cluster):
    cluster.silent = ["asia"]
    done = command("a --yes")
    assert (done.status, 'cluster group "asia" does not respond' in done.err, cluster.moved) == (1, True, [])
    assert command("a --back --yes").status == 0


def test_move_continues_through_an_election(monkeypatch):
    monkeypatch.setattr(move_publishers, "RETRY_INTERVAL_S", 0)
    end = state(phase="source", is_done=True)
    replies = [UnknownOutcomeError("the leader changed"), NoLeaderError("no leader"), state(phase="closed"), end]
    data = SimpleNamespace(request=AsyncMock(side_effect=replies))
    outcome = asyncio.run(move(data, FORWARD, MINUTE_NS, state(owed=40)))
    assert outcome.detail == 'publish to subject "orders" (stream "ORDERS"; 40 messages appended)'
    assert (outcome.result, outcome.is_failure) == ("moved", False)


def test_timeout_names_the_cause_and_both_ways_out(capsys):
    async def request(_request, owner=None):
        await asyncio.sleep(3)
        return state(phase="closed", trouble="JetStream is unreachable")

    outcome = MovedLoop().run_task(move(SimpleNamespace(request=request), FORWARD, MINUTE_NS, state()), within_s=61)
    assert (outcome.result, outcome.is_failure) == ("unfinished", True)
    assert all(text in outcome.detail for text in ("JetStream is unreachable", "run the command again", "--back"))
    assert capsys.readouterr().err.count("JetStream is unreachable") == 1


@pytest.mark.parametrize(
    ("plan", "options", "lost", "result"),
    [
        (state(lost=2), FORWARD, 2, "moved"),
        (state(lost=2), FORWARD, 3, "moved with a loss"),
        (state(phase="closed", lost=2), FORWARD, 2, "moved with a loss"),
        (state(phase="source", is_done=True), FORWARD, 0, "already moved"),
        (state(phase="source", is_done=True, lost=2), FORWARD, 2, "already moved with a loss"),
        (state(phase="source", lost=2), BACK, 2, "moved back"),
        (state(phase="source", lost=2), BACK, 5, "moved back with a loss"),
        (state(is_done=True, lost=2), BACK, 2, "already open"),
    ],
)
def test_loss_is_a_failure_unless_it_is_known_to_be_older_than_the_move(plan, options, lost, result):
    outcome = outcome_of(plan, state(is_done=True, lost=lost), options)
    assert (outcome.result, outcome.is_failure) == (result, "loss" in result)
