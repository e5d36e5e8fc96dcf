"""Performs steps against one server, and collects what its clients observe."""

import asyncio
import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, ClientIdentity, RawClient
from tests.support.monitoring.pages import fetch
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.original.rounds.site import TIMEOUT_S, VARIABLE, ViolationError, until
from tests.support.servers.server_process import ServerProcess
from tests.support.transcripts.observations import Identifiers, Timestamps, read_message, read_page
from tests.support.transcripts.steps import (
    CHANNELS_PAGE,
    CONNECTIONS,
    KINDS,
    LIMITS,
    LONG_ACK_WAIT_S,
    Observation,
    Request,
    Setup,
    Step,
)

BARRIER: Final = "barrier"
BYTES_FIELDS: Final = ("connID", "data", "sha256")


def make_server(setup: Setup, directory: Path, nats_url: str, *, is_original: bool) -> ServerProcess:
    channels = ", ".join(f"{name}: {{{limit}}}" for name, limit in LIMITS.items())
    lines = [f"store_limits {{max_channels: {setup.max_channels}, channels {{{channels}}}}}", 'hb_interval: "1h"']
    options = ["-sc", str(directory / "conf"), *["-replace_durable"] * setup.replaces_durables]
    if setup.store == "cluster":
        options += ["-clustered", "-cluster_bootstrap", "-cluster_log_path", str(directory / "log")]
        timeouts = ", ".join(f'raft_{kind}_timeout: "30ms"' for kind in ("heartbeat", "election", "lease"))
        lines += [f"cluster {{{timeouts}}}"] * is_original
    directory.mkdir()
    (directory / "conf").write_text("\n".join(["streaming {", *lines, "}\n"]))
    return ServerProcess(
        store="MEMORY" if setup.store == "memory" else "FILE",
        directory=directory / "store",
        nats_url=nats_url,
        monitoring=True,
        options=options,
        command=[os.environ[VARIABLE]] if is_original else [],
    )


class Player:
    """The clients of one server. Their NATS connections outlive its restarts."""

    def __init__(self, setup: Setup, server: ServerProcess, connections: list[RawNats]) -> None:
        self._setup, self._server, self._connections = setup, server, connections
        identity = ClientIdentity(BARRIER, conn_id=b"barrier", heartbeat_inbox="heartbeat.barrier")
        self._barrier = RawClient(connections[0], identity, DEFAULT_CLUSTER_ID)
        self._identifiers, self._timestamps = Identifiers(), Timestamps(time.time_ns())
        self._ack_inboxes: dict[str, str] = {}
        self._heartbeats: dict[str, Callable[[], None]] = {}
        self._sent: dict[str, tuple[str, Request]] = {}
        self._received: dict[str, list[dict]] = {}
        self._arrival = asyncio.Event()
        self._unrecorded: Counter[str] = Counter()
        self._step = Step()
        for number, connection in enumerate(connections):
            connection.subscribe(f"response.{number}.*", self._on_response)

    async def start(self) -> None:
        await asyncio.to_thread(self._server.start)
        self._unrecorded.clear()
        if self._setup.store == "cluster":
            await until(lambda: "finished leader promotion actions" in self._server.log, "the node is the leader")
        if self._setup.store == "memory" or not self._sent:
            self._timestamps = Timestamps(time.time_ns())
            assert not (await self._barrier.register()).error
            assert not (await self._barrier.publish(BARRIER, b"")).error

    async def perform(self, step: Step) -> None:
        """Perform a step, and wait until the original would have finished all that it causes."""
        self._step, self._received = step, {}
        if step.is_restart:
            await asyncio.to_thread(self._server.stop)
            await self.start()
        if step.abandoned:
            self._heartbeats.pop(step.abandoned)()
            await self._flush()
        named = {f"{request.kind}.{number}": request for number, request in enumerate(step.requests)}
        await self._exchange(named, step.awaited)
        if step.ending:
            await self._exchange({"ending": step.ending}, {})
        if any(request.fields.get("subject") == "brief" for request in step.requests):
            await until(self._has_expired, "the messages of the channel `brief` expire")
        await self._flush()
        # The original starts subscriptions in order, and answers an unsubscribe only after all earlier acks. It sends
        # that answer on the same connection as deliveries.
        marker = await self._barrier.subscribe(BARRIER, start=pb.First, auto_ack=False, ack_wait_s=LONG_ACK_WAIT_S)
        await marker.next()
        assert not (await self._barrier.unsubscribe(marker)).error
        await self._flush()

    def observe(self) -> Observation:
        """Return the messages that have arrived since the step began, and the current monitoring pages."""
        pages = {name: self._page(name) for name in (CHANNELS_PAGE, self._step.page)}
        if "serverz" in pages:
            for key, amount in self._unrecorded.items():
                pages["serverz"]["body"][key] -= amount
        return self._identifiers.describe(dict(sorted(self._received.items())) | pages)

    def _page(self, name: str) -> dict:
        before_s = time.time()
        return read_page(fetch(f"{self._server.monitoring_url}/streaming/{name}"), before_s, time.time())

    def _has_expired(self) -> bool:
        return not any(one["name"] == "brief" and one["msgs"] for one in self._page(CHANNELS_PAGE)["body"]["channels"])

    async def _flush(self) -> None:
        await asyncio.gather(*(connection.flush() for connection in self._connections))

    async def _exchange(self, requests: dict[str, Request], deliveries: dict[str, int]) -> None:
        frames = [b""] * CONNECTIONS
        for name, request in requests.items():
            frames[request.connection] += self._prepare(name, request)
        for connection, data in zip(self._connections, frames, strict=True):
            connection.write(data)  # one write, so that the server is likely to receive them in one read
        counts = {name: 1 for name, request in requests.items() if request.is_awaited} | deliveries
        while missing := [name for name, count in counts.items() if len(self._received.get(name, [])) < count]:
            self._arrival.clear()
            try:
                await asyncio.wait_for(self._arrival.wait(), TIMEOUT_S)
            except TimeoutError:
                raise ViolationError(f"not within {TIMEOUT_S:g} s: the messages for {', '.join(missing)}") from None

    def _prepare(self, name: str, request: Request) -> bytes:
        """Subscribe to the inbox that a request names, and return the request as a NATS frame."""
        kind, _, subject_field = KINDS[request.kind]
        nats, subject = self._connections[request.connection], getattr(self._barrier.subjects, subject_field, "")
        fields = {key: one.encode("latin-1") if key in BYTES_FIELDS else one for key, one in request.fields.items()}
        match request.kind:
            case "connect":
                subject = self._barrier.connect_subject
                if inbox := fields["heartbeatInbox"]:
                    sid = nats.subscribe(inbox, lambda heartbeat: nats.publish(heartbeat.reply))
                    self._heartbeats[inbox] = partial(nats.unsubscribe, sid)
            case "publish":
                subject += f".{fields['subject']}"
                self._timestamps.published_ns.setdefault(request.fields["data"], time.time_ns())
            case "subscribe":
                nats.subscribe(fields["inbox"], self._on_delivery)
            case "ack":
                subject = self._ack_inboxes[request.subscription]
            case _ if request.subscription:
                fields["inbox"] = self._ack_inboxes[request.subscription]
        reply = "" if request.kind == "ack" else f"response.{request.connection}.{len(self._sent)}"
        self._sent[reply] = name, request
        payload = kind(**fields).SerializeToString() + bytes.fromhex(request.suffix)
        return f"PUB {subject} {reply} {len(payload)}\r\n".encode() + payload + b"\r\n"

    def _on_response(self, message: NatsMessage) -> None:
        name, request = self._sent[message.subject]
        fields = read_message(KINDS[request.kind][1], message)
        if request.kind == "subscribe":
            self._ack_inboxes[request.fields["inbox"]] = fields.get("ackInbox", "")
        self._received.setdefault(name, []).append(fields)
        self._arrival.set()

    def _on_delivery(self, message: NatsMessage) -> None:
        earlier = self._received.setdefault(message.subject, [])
        if self._step.ending and len(earlier) == self._step.awaited.get(message.subject):
            self._unrecorded.update(out_msgs=1, out_bytes=len(message.data))
            return
        fields = read_message(pb.MsgProto, message)
        fields["timestamp"] = self._timestamps.describe(fields, time.time_ns())
        if message.subject not in self._ack_inboxes:
            fields["precedes the response"] = True
        earlier.append(fields)
        self._arrival.set()


@asynccontextmanager
async def playing(setup: Setup, directory: Path, nats_url: str, *, is_original: bool) -> AsyncIterator[Player]:
    """Run a server in the new `directory`, and leave its log there."""
    server = make_server(setup, directory, nats_url, is_original=is_original)
    async with AsyncExitStack() as stack:
        stack.callback(lambda: (directory / "server.log").write_text(server.log))
        stack.callback(server.kill)
        connections = [await stack.enter_async_context(await RawNats.connect(nats_url)) for _ in range(CONNECTIONS)]
        player = Player(setup, server, connections)
        await player.start()
        yield player
