"""Accepts data and membership requests from operators on the server's own machine, without any option (O870, O1186).

The socket is in Linux's abstract namespace, so it needs neither disk space nor a writable directory. It admits only
users who could delete the data directory anyway. A follower forwards the requests to the leader.
"""

import asyncio
import logging
import os
import socket
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final

from server.extensions.port import BrokerPort, Extension
from server.node.startup import imports
from server.protocol.local_socket import (
    CLUSTER_PREFIX,
    CREDENTIALS,
    GROUP_PREFIX,
    MACHINES,
    NAME_PREFIX,
    NO_LEADER,
    REPLY_TIMEOUT_S,
    encode_reply,
    tag,
)
lazy from server.cluster.forwarding import Forwarding
lazy from server.cluster.node import ClusterNode
lazy from server.extensions.data_api.service import DataApi

logger = logging.getLogger(__name__)

JOIN_POLL_S: Final = 0.1
"""The interval at which a new node checks whether it has formed or joined a cluster."""


def has_access(pid: int, uid: int, own_uid: int) -> bool:
    """Return whether a peer may send requests: it must be root or the server's user, in the server's container.

    The kernel reports a `pid` of 0 for a peer outside the container, such as a sidecar.
    """
    return pid != 0 and uid in (0, own_uid)


def admits(peer: socket.socket) -> bool:
    """Return whether the process at the other end of a connected Unix socket has access."""
    is_admitted = False
    if sys.platform == "linux":
        pid, uid, _ = CREDENTIALS.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))
        is_admitted = has_access(pid, uid, os.geteuid())
    return is_admitted


class _Leader(Extension):
    """Gives local requests access to one leadership."""

    def __init__(self, port: BrokerPort, data_api: Callable[[], DataApi]) -> None:
        self._port = port
        self._data_api = data_api
        self._is_imported = False
        self.is_listening = False
        self.reads: set[asyncio.Queue[bytes]] = set()
        """The reply queues of the unanswered `read.` requests from this node's socket."""
        port.shell.at_end(self._abandon_reads)

    def _abandon_reads(self) -> None:
        """End the unanswered reads without a reply, or `stan-admin` would take this node for a leader that is busy.

        A change is left open, because its outcome may still be reported.
        """
        for replies in self.reads:
            replies.put_nowait(b"")

    def listen(self) -> None:
        self.is_listening = True

    async def serve(self, verb: str, payload: bytes, respond: Callable[[bytes], object]) -> None:
        if not self._is_imported:  # most servers never need the modules
            try:
                await imports.import_in_thread(imports.for_data_requests(self._port.options))
            except (OSError, ImportError) as error:
                respond(encode_reply(error=f"the server cannot load the code for this request: {error}"))
                return
            self._is_imported = True
        self._port.shell.call_soon(lambda: self._data_api().handle_local(verb, payload, respond))


class LocalRequests:
    """Owns the local socket. `build` is `build_extensions`, with all arguments but `port` and `local` bound."""

    def __init__(self, cluster_id: str, build: Callable[..., list[Extension]]) -> None:
        self._cluster_id = cluster_id
        self._build = build
        self._leader: _Leader | None = None
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self.forwarding: Forwarding | None = None
        self.cluster: ClusterNode | None = None
        """This and `forwarding` are None unless the server is clustered."""

    def build_extensions(self, port: BrokerPort) -> list[Extension]:
        return self._build(port, local=self._begin_leadership)

    def _begin_leadership(self, port: BrokerPort, data_api: Callable[[], DataApi]) -> Extension:
        self._leader = _Leader(port, data_api)
        port.shell.at_end(partial(setattr, self, "_leader", None))
        return self._leader

    async def open(self, server_id: str, node_id: str, cluster_tag: Callable[[], str]) -> None:
        """Listen now, and under a second name once the node belongs to a cluster.

        `cluster_tag` returns a short hash that identifies the cluster, or "" until the node has formed or joined one.
        """
        name = f"\0{NAME_PREFIX}{os.getpid()}.{server_id}"

        async def listen_as_member() -> None:
            while not cluster_tag():  # noqa: ASYNC110  Raft has no event for this, and it happens once
                await asyncio.sleep(JOIN_POLL_S)
            await self._listen(f"{name}.{cluster_tag()}.{tag(node_id.encode())}")

        await self._listen(name)
        if self._servers:
            self._keep(asyncio.create_task(listen_as_member()))

    async def _listen(self, name: str) -> None:
        if sys.platform == "linux":
            try:
                # `close` must know the server before this task can be cancelled.
                server = await asyncio.start_unix_server(self._accept, name, start_serving=False)
                self._servers.append(server)
                await server.start_serving()
            except (OSError, NotImplementedError) as error:  # a sandbox or an event loop may lack Unix sockets
                logger.info("The local socket for stan-admin is unavailable: %s", error)

    def close(self) -> None:
        for server in self._servers:
            server.close()
        for task in self._tasks:
            task.cancel()

    @property
    def is_leader(self) -> bool:
        return self._leader is not None and self._leader.is_listening

    def submit(self, request: bytes, respond: Callable[[bytes], object]) -> None:
        """Carry out a request on this node. `respond` may never be called if the leadership ends meanwhile."""
        name, _, payload = request.partition(b" ")
        verb = name.decode(errors="replace")
        if self._leader is None or not self.is_leader:
            respond(NO_LEADER)
        elif not verb.startswith(CLUSTER_PREFIX):
            self._keep(asyncio.create_task(self._leader.serve(verb, payload, respond)))
        elif self.cluster is not None:
            self.cluster.members.handle_local(verb.removeprefix(CLUSTER_PREFIX), payload, respond)
        else:
            respond(encode_reply(error="the local server is not clustered"))

    def _keep(self, task: asyncio.Task[None]) -> None:
        """Hold a reference to `task` until it is done, so that `close` can cancel it."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if admits(writer.get_extra_info("socket")):
            self._keep(asyncio.create_task(self._serve(reader, writer)))
        else:
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Greet a peer with the cluster ID, answer its one request line, and close the connection."""
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            async with asyncio.timeout(REPLY_TIMEOUT_S):
                writer.write(f"{self._cluster_id}\n".encode())
                writer.write(await self._answer(await reader.readuntil()))

    async def _answer(self, request: bytes) -> bytes:
        """Return the reply of the leader that `request` is for."""
        forwarding = self.forwarding
        if request.startswith(f"{MACHINES} ".encode()):
            return encode_reply(result=[] if forwarding is None else await forwarding.machines())

        if request.startswith(GROUP_PREFIX.encode()):
            name, _, request = request.removeprefix(GROUP_PREFIX.encode()).partition(b".")
            group = name.decode(errors="replace")
            if forwarding is None or not forwarding.group:
                return encode_reply(error="the local server does not belong to a cluster group")
            if group != forwarding.group:
                return await forwarding.relay(group, request)

        if forwarding is not None and not self.is_leader:
            return await forwarding.request(request)
        replies = asyncio.Queue[bytes]()
        reads = self._leader.reads if self._leader is not None and request.startswith(b"read.") else set()
        reads.add(replies)
        try:
            self.submit(request, replies.put_nowait)
            return await replies.get()
        finally:
            reads.discard(replies)
