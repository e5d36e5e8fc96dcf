"""The work that each row of `cold.py` does on a rebooted host, beside a service whose latency is measured."""

import asyncio
import json
import math
import os
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from benchmarks.loads import Load, Target, Traffic
from benchmarks.service import service, stan_publisher
from benchmarks.systems import Streaming
from server.protocol import stan_pb2 as pb
from store.constants import BLOCK_MAX_BYTES
from store.files.directory import STORE_DIRECTORY
from store.lmdb.snapshots.live import used_bytes
from tests.support.clients.raw_client import RawClient
from tests.support.disks.hosts import IDLE_S, Host
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.log_reader import WaitError
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.stores.cold_stores import PAYLOAD, PREFIX, Contents, Period

DISK_BYTES_PER_S: Final = 125_000_000
DISK_OPERATIONS_PER_S: Final = 3000
PUBLISH_S: Final = 0.005
WATCH_S: Final = 20.0
"""How long work that has no end, or a distant one, is measured."""
TIMEOUT_S: Final = 900
EXPIRED_SHARE: Final = 0.75
ORDERS: Final = 200_000
CALM_MS: Final = 60
CALM_ATTEMPTS: Final = 6

QUIET: Final = ("-allow_data_requests", "-file_scrub_interval", "0", "-file_compact_enabled=false")
"""Options for this server. Scrubs and compactions would add their reads to those of the measured work."""


class RefusedError(Exception):
    """The server has refused a subscription, as it does if the request has waited too long."""


@dataclass(frozen=True, slots=True)
class Build:
    """A server and its `stan-admin`, which the original does not have."""

    server: Streaming
    admin: Sequence[str] = ()

    @property
    def is_original(self) -> bool:
        return not self.admin


class HostedServer(ServerProcess):
    """A server on a host, with its NATS server outside."""

    def __init__(self, build: Build, host: Host, nats: NatsProcess, options: Sequence[str]) -> None:
        super().__init__(
            directory=host.directory / "data",
            nats_url=nats.url,
            options=["-hbi", "1h", *(() if build.is_original else QUIET), *options],
            command=host.command(*build.server.command),
            environment={**os.environ, **build.server.environment},
        )

    def start(self) -> None:
        self.spawn()
        self.wait_ready(timeout_s=TIMEOUT_S)

    def _ended(self) -> None:
        """Accept a blocked event loop, which the service's latency shows."""


@dataclass(slots=True)
class Trial:
    """One row on one build. `results` has the figures of each measured phase, by its name."""

    build: Build
    host: Host
    nats: NatsProcess
    contents: Contents
    period: Period
    results: dict[str, dict[str, float]] = field(default_factory=dict)

    def server(self, *options: str) -> HostedServer:
        return HostedServer(self.build, self.host, self.nats, [*self.contents.options, *options])

    @contextmanager
    def rebooted(self, *options: str, name: str = "") -> Iterator[HostedServer]:
        """Run the server on a cold, throttled volume. With a `name`, its start is a measured phase."""
        server = self.server(*options)
        self.host.reboot()
        try:
            with self.host.throttled(DISK_BYTES_PER_S, DISK_OPERATIONS_PER_S):
                with self._counted(self.results.setdefault(name, {}) if name else {}):
                    server.start()
                yield server
        finally:
            server.kill()

    @contextmanager
    def measured(self, name: str, *, settles: bool = True) -> Iterator[dict[str, float]]:
        """Measure work beside the service. If it `settles`, the phase begins and ends with an idle volume."""
        figures: dict[str, float] = {}
        with service(stan_publisher(self.nats.url, TIMEOUT_S), PUBLISH_S) as times:
            if settles:
                self.host.wait_idle(TIMEOUT_S)
            with self._counted(figures):
                begin_s = time.monotonic()
                yield figures
                end_s = time.monotonic()
                figures["s"] = end_s - begin_s
                if settles:
                    end_s = self.host.wait_idle(TIMEOUT_S)
                    figures["s to idle"] = end_s - begin_s
        assert all(acked < math.inf for _, acked in times), "a publish of the service has failed"
        during = sorted(acked - due for due, acked in times if acked >= begin_s and due <= end_s + PUBLISH_S)
        for title, share in (("p50 ms", 0.5), ("p99 ms", 0.99), ("max ms", 1)):
            figures[title] = 1e3 * during[round(share * (len(during) - 1))]
        if settles:
            before = sorted(acked - due for due, acked in times if begin_s - IDLE_S <= due < begin_s)
            figures["p50 before"] = 1e3 * before[len(before) // 2]
        self.results[name] = figures

    @contextmanager
    def _counted(self, figures: dict[str, float]) -> Iterator[None]:
        begin_s, before = time.monotonic(), self.host.reads()
        yield
        reads = self.host.reads() - before
        figures.setdefault("s", time.monotonic() - begin_s)
        figures.update({"MB read": reads.bytes / 1e6, "reads": reads.operations})

    def admin(self, *words: str) -> str:
        """Run `stan-admin` on the host, and return its standard output."""
        done = subprocess.run(
            self.host.command(*self.build.admin, *words),
            env={**os.environ, **self.build.server.environment},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def as_client(self, work: Callable[[RawClient], Awaitable[None]]) -> None:
        async def connected() -> None:
            async with await RawClient.connect(self.nats.url, "reader", timeout_s=TIMEOUT_S) as client:
                await work(client)

        asyncio.run(connected())


async def first_message(client: RawClient, channel: str, age_ns: int = 0) -> pb.MsgProto:
    """Return the first delivery of a new subscription, which starts `age_ns` ago or with the oldest message."""
    start = pb.TimeDeltaStart if age_ns else pb.First
    subscription = await client.subscribe(
        channel, start=start, start_time_delta_ns=age_ns, max_in_flight=1, auto_ack=False, timeout_s=TIMEOUT_S
    )
    if subscription.error:
        raise RefusedError(subscription.error)
    return await subscription.next(timeout_s=TIMEOUT_S)


def replay(trial: Trial) -> None:
    async def read(client: RawClient) -> None:
        subscription = await client.subscribe(
            trial.contents.names[7], start=pb.First, ack_wait_s=TIMEOUT_S, timeout_s=TIMEOUT_S
        )
        await subscription.wait_count(trial.contents.count, timeout_s=TIMEOUT_S)
        assert subscription.sequences == list(range(1, trial.contents.count + 1)), "the replay has wrong sequences"

    with trial.rebooted(), trial.measured("replay"):
        trial.as_client(read)


def positions(trial: Trial) -> None:
    async def start(client: RawClient, number: int) -> None:
        share = (number + 1) / 22
        try:
            message = await first_message(client, trial.contents.names[5 * number], trial.period.age_ns(share))
        except RefusedError as error:
            title = f'refused with "{error}"'
            figures[title] = figures.get(title, 0) + 1
        else:
            assert message.timestamp >= trial.period.at(share), f"{message.subject} started too early"

    async def start_all(client: RawClient) -> None:
        await asyncio.gather(*(start(client, number) for number in range(20)))

    with trial.rebooted(), trial.measured("positions") as figures:
        trial.as_client(start_all)


def _find(trial: Trial, channel: str, text: str) -> list[int]:
    output = trial.admin("messages", "ls", channel, "--contains", text, "--json", "--server", trial.nats.url)
    return [message["sequence"] for message in json.loads(output)]


def search(trial: Trial) -> None:
    with trial.rebooted():
        # After gigabytes have left its page cache, a virtual machine can stall all fsyncs every few seconds.
        for _ in range(CALM_ATTEMPTS):
            with trial.measured("search: none") as figures:
                time.sleep(WATCH_S)
            if figures["max ms"] < CALM_MS:
                break
        with trial.measured("search") as figures:
            assert not _find(trial, trial.contents.names[3], "order-4711"), "the search has invented a match"
    figures["MB/s"] = trial.contents.count * len(PAYLOAD) / 1e6 / figures["s"]


def order(trial: Trial) -> None:
    body = b'{"id": "order-%06d", "items": [' + b", ".join([b'{"product": "green tea", "amount": 1}'] * 4) + b"]}"

    async def publish(client: RawClient) -> None:
        for first in range(1, ORDERS, 1000):
            await asyncio.gather(*(client.publish_nowait("orders", body % seq) for seq in range(first, first + 1000)))

    with trial.server():
        trial.as_client(publish)
    with trial.rebooted():
        for name in ("order: cold", "order: cached"):
            with trial.measured(name):
                assert _find(trial, "orders", "order-154711") == [154711], "the search has wrong matches"


def purge(trial: Trial) -> None:
    channel, last = trial.contents.names[3], trial.contents.count * 5 // 6

    async def check(client: RawClient) -> None:
        first = (await first_message(client, channel)).sequence
        assert first == last + 1, f"after a purge up to {last}, the channel begins with {first}"

    with trial.rebooted():
        with trial.measured("purge"):
            trial.admin("channels", "purge", channel, "--to-seq", str(last), "--yes", "--server", trial.nats.url)
        trial.as_client(check)


def expiry(trial: Trial) -> None:
    async def check(client: RawClient) -> None:
        for message in await asyncio.gather(*(first_message(client, name) for name in trial.contents.names)):
            place = f"message {message.sequence} of {message.subject}"
            assert message.timestamp >= trial.period.at(EXPIRED_SHARE), f"{place} was delivered after it had expired"
            assert message.sequence <= (EXPIRED_SHARE + 0.01) * trial.contents.count + 1, f"{place} is the oldest"

    with (
        trial.rebooted("-ma", f"{trial.period.age_ns(EXPIRED_SHARE)}ns", name="expiry: start"),
        trial.measured("expiry: after", settles=False) as figures,
    ):
        begin_s = time.monotonic()
        trial.as_client(check)
        figures["s to first deliveries"] = time.monotonic() - begin_s
        time.sleep(max(0, begin_s + WATCH_S - time.monotonic()))


def backup(trial: Trial) -> None:
    with trial.rebooted() as server, trial.measured("backup"):
        trial.admin("backup", "--dir", str(server.directory), str(trial.host.directory / "backup"))


def holds_old_file(server: ServerProcess) -> bool:
    """Whether the server is still freeing the file that it has replaced."""
    links = Path(f"/proc/{server.pid}/fd").iterdir()
    return any(os.path.realpath(link).endswith("data.mdb (deleted)") for link in links)


def compaction(trial: Trial) -> None:
    store = trial.host.directory / "data" / STORE_DIRECTORY
    # A channel's first block stays whole while it has one live message.
    kept_bytes = used_bytes(store) / 3 + trial.contents.channels * BLOCK_MAX_BYTES
    with trial.server("-mm", str(trial.contents.count // 3)) as server:
        # The deletion continues from the page cache while the volume is idle, and a restart would read the rest again.
        wait_until(lambda: used_bytes(store) < 1.1 * kept_bytes, "the deletion", server, timeout_s=TIMEOUT_S)
        trial.host.wait_idle(TIMEOUT_S)
    with trial.rebooted("-file_compact_enabled=true") as server, trial.measured("compaction", settles=False):
        server.wait_for_log("store compacted", timeout_s=TIMEOUT_S)
        wait_until(lambda: not holds_old_file(server), "the removal of the old file", server, timeout_s=TIMEOUT_S)


def scrub(trial: Trial) -> None:
    with trial.rebooted() as server:
        trial.admin("scrub", "--server", trial.nats.url)
        with trial.measured("scrub", settles=False), suppress(WaitError):
            server.wait_for_log("scrub finished", timeout_s=WATCH_S)


def limits(trial: Trial) -> None:
    contents = trial.contents
    load = Load(len(PAYLOAD), len(PAYLOAD), publishers=20, window=1, channels=contents.channels)
    with (
        trial.rebooted("-mm", str(contents.count)) as server,
        Traffic(Target(trial.nats.port, server.cluster_id), load, PREFIX) as traffic,
        trial.measured("limits") as figures,
    ):
        # With more messages, the server could reach the new ones, which are cached.
        sent = traffic.send(count=contents.channels * contents.count // 2, seconds=WATCH_S)
        figures["publishes/s"] = sent["messages"] / sent["seconds"]
        figures["MB removed"] = sent["messages"] * len(PAYLOAD) / 1e6
        figures["PubAck p50 ms"], figures["PubAck p99 ms"] = sent["p50_us"] / 1e3, sent["p99_us"] / 1e3
