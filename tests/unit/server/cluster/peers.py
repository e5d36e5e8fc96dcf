"""A cluster node without clients, assembled as in server/node/app.py.

It consists of its data, its Raft member and the components in server/cluster.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Self

from raft.membership import Member
from raft.node import RaftNode
from server.cluster.connection import RaftConnection
from server.cluster.node import ClusterNode
from server.cluster.step_down import StepDown
from server.cluster.subjects import RaftSubjects
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.nats.address import Login, parse
from server.nats.dial import Security
from server.storage.opening import NodeStorage, open_data
from tests.support.clocks.steady_loop import steady_loop
from tests.unit.raft.nodes import node_events

DEADLINE_S = 20.0
SECURITY = Security(login=Login(user=None, password="", token=None))


@contextmanager
def keeping_pace(url: str) -> Iterator[None]:
    """Hold the loop and its clock whenever the NATS server at `url` stalls, so that no timeout fires because of it."""
    address = parse(url)
    with socket.create_connection((address.host, address.port), DEADLINE_S) as probe, probe.makefile("rb") as lines:

        def ping() -> None:
            probe.sendall(b"PING\r\n")
            assert b"PONG\r\n" in lines

        probe.sendall(b"CONNECT {}\r\n")
        pacers = steady_loop().pacers
        pacers.append(ping)
        try:
            yield
        finally:
            pacers.remove(ping)


class Peer:
    """One node, used as an async context manager. `fatal` receives the errors that would stop the process."""

    def __init__(self, url: str, home: Path, node_id: str, cluster_id: str, cluster: ClusterOptions) -> None:
        self.node_id = node_id
        self.fatal: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self.leads = False
        self.changed = asyncio.Event()
        self._url = url
        self._options = Options(
            cluster_id=cluster_id,
            store="FILE",
            dir=str(home / node_id / "data"),
            cluster=cluster.model_copy(update={"node_id": node_id, "log_path": str(home / node_id / "log")}),
        )
        self._stack = ExitStack()
        self.data: NodeStorage | None = None
        self._cluster: ClusterNode | None = None
        self._raft: RaftNode | None = None

    @property
    def raft(self) -> RaftNode:
        """The node's Raft member."""
        assert self._raft is not None
        return self._raft

    @property
    def members(self) -> tuple[str, ...]:
        configuration = self.raft.configuration
        return () if configuration is None else configuration.node_ids

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        self._stack.enter_context(keeping_pace(self._url))
        options = self._options.cluster
        assert options is not None
        self.data = data = open_data(self._options, loop=loop, on_durable=self._durable, on_fatal=self._failed)
        self._cluster = cluster = ClusterNode(
            options,
            cluster_id=self._options.cluster_id,
            ping_subject="",
            server_id=f"ID{self.node_id}",
            data=data,
            request_scrub=lambda: None,
            may_mend=lambda: False,
            servers=(self._url,),
            security=SECURITY,
            follows_announced=True,
            on_fatal=self._failed,
            on_closed=lambda _reason: None,
        )
        await cluster.connect()
        self._raft = RaftNode(
            member=Member(data.node_id, data.incarnation),
            log=data.log,
            writer=data.writer,
            state_machine=data.store,
            events=node_events(
                leading=self._leading, lost=self._lost, fatal=self._failed, link_changed=cluster.link_changed
            ),
            network=cluster.network,
            snapshots=cluster.snapshots,
            timing=options.timing(),
            claim_space=lambda _size: True,
            is_diverged=False,
        )
        step_down = StepDown(self._raft, loop, end_leadership=lambda _candidates: one_turn(), on_fatal=self._failed)
        self._raft.start()
        cluster.start(self._raft, step_down)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._cluster is not None
        assert self.data is not None
        await self._cluster.stop()
        await self.raft.close()
        await self._cluster.close()
        self.data.close()
        self._stack.close()
        if self.fatal.done():
            self.fatal.exception()

    def _leading(self, _term: int) -> None:
        assert self._cluster is not None
        self.leads = True
        self._cluster.on_leadership_gained()

    def _lost(self) -> None:
        assert self._cluster is not None
        self.leads = False
        self._cluster.on_leadership_lost()

    def _failed(self, error: BaseException) -> None:
        if not self.fatal.done():
            self.fatal.set_result(error)

    def _durable(self, index: int) -> None:
        if self._raft is not None:
            self._raft.trim(index)


@asynccontextmanager
async def connected(
    url: str,
    cluster_id: str,
    node_id: str = "n",
    *,
    on_payloads: Callable[[list[bytes]], None] = lambda _payloads: None,
    on_restart: Callable[[], None] = lambda: None,
) -> AsyncIterator[RaftConnection]:
    """Yield a node's connection once NATS has registered its subscriptions, and close it afterwards."""
    connection = RaftConnection(
        subjects=RaftSubjects(cluster_id),
        node_id=node_id,
        servers=(url,),
        security=SECURITY,
        follows_announced=True,
        on_payloads=on_payloads,
        on_restart=on_restart,
        on_closed=lambda _reason: None,
    )
    await connection.connect()
    try:
        await barrier(connection)
        yield connection
    finally:
        await connection.close()


async def barrier(connection: RaftConnection) -> None:
    """Return when NATS has handled all that was sent over `connection`."""
    await connection.request(f"nobody.{connection.subjects.cluster_id}", b"", DEADLINE_S)


async def one_turn() -> None:
    """Run one loop iteration."""
    await asyncio.sleep(0)


async def until(condition: Callable[[], object]) -> None:
    """Wait until `condition` holds. Raises TimeoutError."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():
            await asyncio.sleep(0.005)
