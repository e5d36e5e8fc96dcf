"""The exit status and the reported reason of fatal errors, including late ones."""

import asyncio
import logging
import os
import signal
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import NoReturn

import pytest
import pytest_asyncio

from raft.errors import NotLeaderError
from raft.node import RaftNode
from server.cluster.node import ClusterNode
from server.config.cluster import ClusterOptions
from server.config.model import Evaluation, Options, StoreLimits
from server.nats import link
from server.node import app, launch, raft_role, routing
from server.node.app import Server
from server.node.early_start import EarlyStart
from server.node.leader.leadership import Leadership
from server.node.leader.shell import LeaderShell
from server.node.shutdown import EXIT_FATAL
from server.protocol import stan_pb2 as pb
from server.runtime.loop_timing import TimedSelector
from server.storage.opening import open_data
from store.errors import StoreError
from tests.support.leader_harness import CLUSTER_ID, Frame, parse_frames
from tests.support.ports import HOST
from tests.unit.store.builders import append, log_entry, messages

DEADLINE_S = 20


def unread() -> NoReturn:
    """Nothing reloads here."""
    raise AssertionError


@pytest.mark.asyncio
async def test_fatal_error_while_stopping(caplog, monkeypatch):
    """O196: a signal came first, then the last write failed: the reason is logged, and the status says so."""

    async def start(early, _head_start):
        early.shutdown.request(0)

    async def stop(early):
        early.shutdown.fail(StoreError("disk full"))

    monkeypatch.setattr(EarlyStart, "open", start)
    monkeypatch.setattr(EarlyStart, "begin_stop", stop)
    assert await launch.run(Options(), unread, TimedSelector(), lambda: None) == EXIT_FATAL
    assert "disk full" in caplog.text


@pytest.mark.asyncio
async def test_status_of_an_orderly_end(monkeypatch):
    """O233: the status that the signal asks for."""

    async def start(early, _head_start):
        early.shutdown.request(0)

    monkeypatch.setattr(EarlyStart, "open", start)
    assert await launch.run(Options(), unread, TimedSelector(), lambda: None) == 0


@asynccontextmanager
async def opened(options: Options, read_config=unread) -> AsyncIterator[tuple[EarlyStart, Server]]:
    """A server that has not started yet. It is stopped at the end."""
    loop = asyncio.get_running_loop()
    early = EarlyStart(options, read_config, loop)
    node = Server(early, loop, TimedSelector())
    try:
        await early.open()
        yield early, node
    finally:
        await early.begin_stop()
        await node.stop()
        await early.stops.aclose()


class LoneNats:
    """A connection to an otherwise empty NATS server: requests get no responders, and writes are recorded."""

    is_connected = is_writable = True
    max_payload = 1024 * 1024
    connected_url = "nats://127.0.0.1:4222"

    def __init__(self, *, on_data, **_options) -> None:
        self.on_data = on_data
        self.subjects: dict[str, int] = {}
        self.frames: list[Frame] = []

    async def connect(self) -> None:
        pass

    def shorten_timeouts(self) -> None:
        """It is always quick."""

    async def barrier(self) -> None:
        pass

    wait_permitted = barrier

    async def close(self) -> None:
        pass

    def subscribe(self, subject: str, *, only_new: bool = False) -> int:
        self.subjects[subject] = len(self.subjects) + 1
        return self.subjects[subject]

    def unsubscribe(self, sid: int) -> None:
        pass

    def write(self, parts: Sequence[bytes]) -> bool:
        for frame in parse_frames(b"".join(parts)):
            self.frames.append(frame)
            if frame.reply:
                asyncio.get_running_loop().call_soon(self.no_responders, frame.reply)
        return True

    async def answers(self, kind: type[pb.ConnectRequest | pb.PubMsg], count: int) -> list[bytes]:
        """What answers requests of this kind; at least so many, so wait for them."""
        while (
            len(found := [frame.payload for frame in self.frames if frame.subject == f"reply.{kind.__name__}"]) < count
        ):
            await asyncio.sleep(0)
        return found

    def no_responders(self, reply: str) -> None:
        sid = self.subjects.get(reply) or self.subjects[f"{reply.rpartition('.')[0]}.*"]
        self.on_data(b"HMSG %b %d 16 16\r\nNATS/1.0 503\r\n\r\n\r\n" % (reply.encode(), sid))

    def send(self, subject: str, pattern: str, request: pb.ConnectRequest | pb.PubMsg) -> None:
        payload = request.SerializeToString()
        line = f"MSG {subject} {self.subjects[pattern]} reply.{type(request).__name__} {len(payload)}\r\n"
        self.on_data(line.encode() + payload + b"\r\n")


PUBLISHED = f"_STAN.pub.{CLUSTER_ID}."


@pytest_asyncio.fixture
async def serving(monkeypatch):
    """A node that serves the client `me`, its NATS server and its part in Raft."""
    nats, rafts = list[LoneNats](), list[RaftNode]()

    def connection(**options):
        nats.append(LoneNats(**options))
        return nats[0]

    def raft_node(**options):
        rafts.append(RaftNode(**options))
        return rafts[0]

    monkeypatch.setattr(routing, "NatsConnection", connection)
    monkeypatch.setattr(raft_role, "RaftNode", raft_node)
    monkeypatch.setattr("server.node.early_start.lobby", lambda _options: None)
    async with opened(Options(cluster_id=CLUSTER_ID, store="MEMORY", nats_urls=("nats://127.0.0.1:4222",))) as (
        _,
        node,
    ):
        async with asyncio.timeout(DEADLINE_S):
            await node.start()
            (server,), (raft,) = nats, rafts
            discover = f"_STAN.discover.{CLUSTER_ID}"
            server.send(discover, discover, pb.ConnectRequest(clientID="me", heartbeatInbox="hb", protocol=1))
            await server.answers(pb.ConnectRequest, 1)
            publish(server)
            assert await server.answers(pb.PubMsg, 1) == [pb.PubAck(guid="g").SerializeToString()]
        yield node, server, raft
    assert node.shutdown.is_fatal


def publish(server: LoneNats) -> None:
    """A message of `me`."""
    message = pb.PubMsg(clientID="me", guid="g", subject="foo", data=b"data")
    server.send(f"{PUBLISHED}foo", f"{PUBLISHED}>", message)


async def acks_after_another_publish(server: LoneNats) -> int:
    """How many there are altogether."""
    publish(server)
    for _ in range(20):
        await asyncio.sleep(0)
    return [pb.PubAck.FromString(one).error for one in await server.answers(pb.PubMsg, 0)].count("")


@pytest.mark.asyncio
async def test_refused_block_fails_the_raft_node_too(serving, caplog):
    """O196: what the leader numbered is not what the log has: nothing is proposed or acked from the same moment on."""
    node, server, raft = serving
    operation, data = append(1, 2, messages(2, 1))
    raft.propose([log_entry(0, [operation], [data]).data], lambda _outcome: None)
    publish(server)
    async with asyncio.timeout(DEADLINE_S):
        assert await node.shutdown.status == EXIT_FATAL
    assert not raft.is_serving
    with pytest.raises(NotLeaderError):
        raft.propose([b""], pytest.fail)
    assert await acks_after_another_publish(server) == 1
    assert [record.exc_info is not None for record in caplog.records if record.levelname == "CRITICAL"] == [False]
    assert "a block was refused" in caplog.text


@pytest.mark.asyncio
async def test_nothing_is_served_after_a_bug(serving, monkeypatch, caplog):
    """O196: a failed loop iteration may have corrupted the state, so the role ends, whatever still arrives."""
    node, server, _ = serving
    with monkeypatch.context() as patched:
        patched.setattr(LeaderShell, "finish_iteration", lambda _shell: 1 // 0)
        publish(server)
    assert node.shutdown.status.result() == EXIT_FATAL
    assert await acks_after_another_publish(server) == 1
    assert caplog.text.count("failed to process client traffic") == 1


@pytest.mark.asyncio
async def test_leadership_of_a_clustered_node_that_cannot_begin_is_fatal(monkeypatch, caplog, tmp_path):
    """O196, O424: the node is up before it leads, so no caller sees the failure; it must not lead without serving."""

    async def begin(_leadership):
        raise StoreError("disk full")

    monkeypatch.setattr(routing, "NatsConnection", LoneNats)
    monkeypatch.setattr(link, "NatsConnection", LoneNats)
    monkeypatch.setattr(Leadership, "begin", begin)
    caplog.set_level(logging.INFO)
    cluster = ClusterOptions(node_id="a", bootstrap=True, log_path=str(tmp_path / "log"))
    place = {"dir": str(tmp_path), "nats_urls": ("nats://127.0.0.1:4222",)}
    async with opened(Options(cluster_id=CLUSTER_ID, store="FILE", cluster=cluster, **place)) as (_, node):
        async with asyncio.timeout(DEADLINE_S):
            await node.start()
            assert await node.shutdown.status == EXIT_FATAL
    assert node.shutdown.is_fatal
    assert [record.message for record in caplog.records if record.levelname == "CRITICAL"] == ["disk full"]
    assert "Shutting down." not in caplog.messages  # O234 is for an orderly end


@pytest.mark.asyncio
async def test_a_reload_during_the_recovery_counts(monkeypatch, caplog, tmp_path):
    """O227: the embedded NATS server accepts only the new credentials, and the other nodes get the new limits."""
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
