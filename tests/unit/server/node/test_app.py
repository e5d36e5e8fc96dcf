"""The exit status and the reported reason of fatal errors, including late ones."""

import asyncio
import logging
import os
import signal
import threading

import pytest
import pytest_asyncio

from raft.errors import NotLeaderError
from raft.node import RaftNode
from server.cluster.node import ClusterNode
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Evaluation, Options, StoreLimits
from server.nats.connection import NatsConnection
from server.node import app, launch
from server.node.leader.leadership import Leadership
from server.node.leader.shell import LeaderShell
from server.node.role import raft_role, routing
from server.node.shutdown import EXIT_FATAL
from server.node.startup.early_start import EarlyStart
from server.runtime.loop_timing import TimedSelector
from server.storage.opening import open_data
from store.errors import StoreError
from tests.support.clients.raw_client import RawClient
from tests.support.leader.harness import CLUSTER_ID
from tests.support.network.ports import HOST, free_port
from tests.support.servers.opened_server import opened, unread
from tests.unit.store.builders import append, log_entry, messages

DEADLINE_S = 20


@pytest.mark.spec("O196")
@pytest.mark.asyncio
async def test_fatal_error_while_stopping_is_logged_and_sets_the_exit_status(caplog, monkeypatch):

    async def start(early, _head_start):
        early.shutdown.request(0)

    async def stop(early):
        early.shutdown.fail(StoreError("disk full"))

    monkeypatch.setattr(EarlyStart, "open", start)
    monkeypatch.setattr(EarlyStart, "begin_stop", stop)
    assert await launch.run(Options(), unread, TimedSelector(), lambda: None) == EXIT_FATAL
    assert "disk full" in caplog.text


@pytest.mark.spec("O233")
@pytest.mark.asyncio
async def test_graceful_stop_exits_with_the_requested_status(monkeypatch):

    async def start(early, _head_start):
        early.shutdown.request(0)

    monkeypatch.setattr(EarlyStart, "open", start)
    assert await launch.run(Options(), unread, TimedSelector(), lambda: None) == 0


@pytest_asyncio.fixture
async def serving(monkeypatch):
    """Start a node that has acked one publish, and yield `is_acked` and the node's Raft member."""
    made = {}

    def keep(kind):
        return lambda **options: made.setdefault(kind, kind(**options))

    monkeypatch.setattr(routing, "NatsConnection", keep(NatsConnection))
    monkeypatch.setattr(raft_role, "RaftNode", keep(RaftNode))
    options = Options(cluster_id=CLUSTER_ID, store="MEMORY", host=HOST, port=free_port())
    async with opened(options) as (_, node):
        await node.start()
        async with await RawClient.connect(options.port, "me") as client:
            assert (await client.publish("foo", b"data")).error == ""

            async def is_acked() -> bool:
                """Publish twice, before and after the node has failed, and return whether any publish succeeded."""
                acks = [client.publish_nowait("foo", b"data")]
                async with asyncio.timeout(DEADLINE_S):
                    assert await node.shutdown.status == EXIT_FATAL
                    monkeypatch.undo()  # a planted bug must not be what keeps the next publish from being acked
                    acks.append(client.publish_nowait("foo", b"data"))
                    for _ in range(5):  # the node reads the publish, and the client reads any response
                        await client.nats.flush()
                        await made[NatsConnection].barrier()
                return any(ack.done() and not ack.result().error for ack in acks)

            yield is_acked, made[RaftNode]
    assert node.shutdown.is_fatal


@pytest.mark.spec("O196")
@pytest.mark.asyncio
async def test_raft_node_stops_when_the_store_refuses_messages_with_wrong_sequences(serving, caplog):
    """Nothing more is proposed or acknowledged, and the error is logged once."""
    is_acked, raft = serving
    operation, data = append(1, 2, messages(2, 1))
    raft.propose([log_entry(0, [operation], [data]).data], lambda _outcome: None)
    assert not await is_acked()
    assert not raft.is_serving
    with pytest.raises(NotLeaderError):
        raft.propose([b""], pytest.fail)
    assert [record.exc_info is not None for record in caplog.records if record.levelname == "CRITICAL"] == [True]
    assert "a block was refused" in caplog.text


@pytest.mark.spec("O196")
@pytest.mark.asyncio
async def test_node_stops_serving_after_an_unexpected_exception(serving, monkeypatch, caplog):
    """An exception in the handling of client traffic may have corrupted the state."""
    is_acked, _ = serving
    monkeypatch.setattr(LeaderShell, "finish_iteration", lambda _shell: 1 // 0)
    assert not await is_acked()
    assert caplog.text.count("failed to process client traffic") == 1


@pytest.mark.spec("O196", "O424")
@pytest.mark.asyncio
async def test_failure_to_begin_a_leadership_is_fatal_for_a_clustered_node(monkeypatch, caplog, tmp_path):
    """Startup is already over, so no caller sees the error, and the node would lead without serving."""

    async def begin(_leadership):
        raise StoreError("disk full")

    monkeypatch.setattr(Leadership, "begin", begin)
    caplog.set_level(logging.INFO)
    cluster = ClusterOptions(node_id="a", bootstrap=True, log_path=str(tmp_path / "log"))
    place = {"dir": str(tmp_path), "host": HOST, "port": -1}
    async with opened(Options(cluster_id=CLUSTER_ID, store="FILE", cluster=cluster, **place)) as (_, node):
        async with asyncio.timeout(DEADLINE_S):
            await node.start()
            assert await node.shutdown.status == EXIT_FATAL
    assert node.shutdown.is_fatal
    assert [record.message for record in caplog.records if record.levelname == "CRITICAL"] == ["disk full"]
    assert "Shutting down." not in caplog.messages  # O234 is for an orderly end


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_a_reload_during_recovery_takes_effect(monkeypatch, caplog, tmp_path):
    """A SIGHUP arrives while the store is being opened, and changes the NATS credentials and the limits."""
    reloaded = threading.Event()
    limits = list[StoreLimits]()

    def options(password: str, **others: object) -> Options:
        cluster = ClusterOptions(node_id="a", bootstrap=True, log_path=str(tmp_path / "log"))
        login = {"user": "stan", "password": password, "demands_login": True}
        place = {"dir": str(tmp_path), "host": HOST, "port": -1}
        return Options(cluster_id=CLUSTER_ID, store="FILE", cluster=cluster, **place, **login, **others)

    def recover(*arguments, **ports):
        os.kill(os.getpid(), signal.SIGHUP)
        assert reloaded.wait(DEADLINE_S)
        return open_data(*arguments, **ports)

    monkeypatch.setattr(app, "open_data", recover)
    monkeypatch.setattr(ClusterNode, "adopt_limits", lambda _node, new: limits.append(new))
    caplog.set_level(logging.INFO)
    changed = options("new", limits=StoreLimits(max_channels=7))
    async with opened(options("old"), lambda: Evaluation(changed, ())) as (early, node):
        monkeypatch.setattr(early.notifications, "reloaded", reloaded.set)
        async with asyncio.timeout(DEADLINE_S):
            await node.start()
    assert "Reloaded: limits, NATS server" in caplog.messages
    assert limits[-1].max_channels == 7
