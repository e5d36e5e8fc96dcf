"""Runs one round of the JetStream fault test: new servers, a few episodes of faults, and checks after each."""

import asyncio
import json
import os
import re
import shutil
import signal
import tempfile
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from tests.support.checkers.history import Violation
from tests.support.clients.raw_client import RawClient
from tests.support.jetstream_faults.checker import JETSTREAM, Checker, Claim, Excuse, Log
from tests.support.jetstream_faults.clients import (
    PATIENCE_S,
    Channels,
    JetStreamStalledError,
    StalledError,
    Streams,
    until,
)
from tests.support.jetstream_faults.pair import SHORT_AGE_NS, SMALL, Pair
from tests.support.jetstream_faults.plan import MIRRORS, SOURCES, Episode
from tests.support.jetstream_faults.topology import Topology
from tests.support.servers import warm_python
from tests.support.servers.server_process import ServerProcess

FORMATIONS_MAX: Final = 5

FIRST_BURST: Final = 10

PAUSE_MAX_S: Final = 0.4
"""The longest time for which a state, such as an outage, is held so that the load runs into it."""

SAMPLE_INTERVAL_MAX_S: Final = 0.5

LOSS_LINE: Final = re.compile(
    r'Stream "([^"]+)" is missing messages (\d+ to \d+)|is missing messages of stream "([^"]+)" [^:]+: (.+)'
)
"""The log lines in which a mirror or a source reports lost messages by their stream sequences."""

DELETION_LINE: Final = re.compile(r'was deleted before stream "([^"]+)" confirmed its messages (\d+ to \d+)')


@dataclass(slots=True)
class Result:
    episodes: list[Episode] = field(default_factory=list)
    """The episodes that were started. The round ends with the first that has violations."""
    violations: list[Violation] = field(default_factory=list)
    acknowledged: int = 0
    lost: int = 0
    statuses: int = 0
    """The number of clean status rows that were checked."""
    verifications: int = 0
    """The number of successful runs of `verify` that were checked."""
    directory: Path | None = None
    """The logs and data of a round that has violations."""


def run_round(kind: str, binary: str, episodes: Iterable[Episode], keep: Path) -> Result:
    """Run a round in a new directory below `keep`, which is removed unless there are violations."""
    directory = Path(tempfile.mkdtemp(prefix="jetstream-round-", dir=keep))
    with ExitStack() as stack:
        topology = Topology(kind, binary, directory, stack)
        options = ("-c", str(directory / "server.conf"))
        server = ServerProcess(directory=directory / "store", nats_url=topology.front.url, options=options)
        stack.callback(server.kill)
        one = _Round(topology, server, directory)
        try:
            asyncio.run(one.run(episodes))
        finally:
            for process in (server, topology.front, *topology.nodes):
                (directory / f"{process.name}.log").write_text(process.log + "\n")
            (directory / "timeline.log").write_text("".join(one.timeline))
    if one.result.violations:
        one.result.directory = directory
    else:
        shutil.rmtree(directory)
    return one.result


class _Round:
    def __init__(self, topology: Topology, server: ServerProcess, directory: Path) -> None:
        self.result = Result()
        self.timeline: list[str] = []
        self._topology, self._server, self._directory = topology, server, directory
        self._streams = Streams([node.port for node in topology.nodes])
        self._channels: Channels
        self._pairs: list[Pair] = []
        self._claims: dict[str, list[Claim]] = {}
        """The claims of the current episode, by channel."""
        self._judged_lines = 0

    def _note(self, text: object) -> None:
        self.timeline.append(f"{datetime.now().astimezone():%H:%M:%S.%f} {text}\n")

    async def run(self, episodes: Iterable[Episode]) -> None:
        self._configure()
        if not any(self._topology.form() for _ in range(FORMATIONS_MAX)):
            self.result.violations.append(Violation(JETSTREAM, "round", "the NATS cluster did not form"))
            return
        self._server.start()
        client = await RawClient.connect(self._server.url, "faults", timeout_s=PATIENCE_S)
        self._channels = Channels(client)
        self._pairs = [
            Pair(Checker(channel, channel in MIRRORS), stream, self._channels, self._streams)
            for channel, stream in (MIRRORS | SOURCES).items()
        ]
        try:
            await self._run_episodes(episodes)
        except* StalledError as group:
            await self._record_stall(group)
        finally:
            await client.nats.close()
            await self._streams.close()
        for pair in self._pairs:
            self.result.violations += pair.checker.violations
            self.result.acknowledged += len(pair.checker.acknowledged)
            self.result.lost += len(pair.checker.lost)

    async def _record_stall(self, error: BaseException) -> None:
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        self._note(error)
        rule = JETSTREAM if isinstance(error, JetStreamStalledError) else "stalled"
        self.result.violations.append(Violation(rule, "round", str(error)))
        is_complete = all(node.is_running for node in self._topology.nodes)
        if rule != JETSTREAM and is_complete and (found := await asyncio.to_thread(self._topology.disagreement)):
            self.result.violations.append(Violation(JETSTREAM, "round", f"the replicas differ: {found}"))

    async def _run_episodes(self, episodes: Iterable[Episode]) -> None:
        for channel, stream in SOURCES.items():
            await self._streams.create(stream, channel)
        await self._burst(FIRST_BURST)
        await self._read_origins()
        await self._settle()
        await self._judge(None)
        await asyncio.to_thread(self._topology.save_directory)
        for episode in episodes:
            if any(pair.checker.violations for pair in self._pairs):
                return
            self.result.episodes.append(episode)
            self._note(repr(episode))
            await self._run_episode(episode)
            await self._judge(episode)

    async def _run_episode(self, episode: Episode) -> None:
        pause_s = episode.share * PAUSE_MAX_S
        stop_load, stop_sampling = asyncio.Event(), asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            loads = [tasks.create_task(pair.load(stop_load)) for pair in self._pairs if episode.is_loaded]
            await asyncio.sleep(pause_s)
            if episode.saves_directory:
                self._note("saving the directory")
                await asyncio.to_thread(self._topology.save_directory)
                await self._burst(FIRST_BURST)
            await self._inject(episode)
            if episode.is_watched:
                tasks.create_task(self._sample(stop_sampling, tasks))
            await asyncio.sleep(pause_s)
            await asyncio.to_thread(self._end_outage, episode)
            if episode.damage.startswith("expire-"):  # a mirror may have copied the short limit to its stream
                for stream in MIRRORS.values():
                    await self._streams.edit(stream, max_age=0)
            if episode.is_watched:
                tasks.create_task(self._verify(episode.victims[0]))
            await asyncio.sleep(pause_s)
            stop_load.set()
            await asyncio.gather(*loads)
            if not episode.is_watched:
                await asyncio.gather(*(pair.wait_for_newest() for pair in self._pairs))
            await self._read_origins()
            stop_sampling.set()
        await self._settle()

    # ---- faults

    async def _inject(self, episode: Episode) -> None:
        await asyncio.to_thread(self._start_outage, episode)
        await self._burst(episode.burst_before, episode.outage)
        self._note(f"damage: {episode.damage}")
        await self._damage(episode)
        self._note("damage done")
        await self._burst(episode.burst_after, episode.outage)
        self._note(f"crash: {episode.crash}")
        if episode.crash == "kill-server":
            await asyncio.to_thread(self._server.restart)
        elif episode.crash == "kill-jetstream":
            await asyncio.to_thread(self._topology.kill_nodes)
            await asyncio.to_thread(self._topology.start)

    def _start_outage(self, episode: Episode) -> None:
        topology = self._topology
        self._note(f"outage: {episode.outage}")
        if episode.outage == "server-down":
            self._server.kill()
        elif episode.outage == "jetstream-down":
            topology.kill_nodes()
        elif episode.outage == "node-down":
            topology.nodes[int(episode.share * len(topology.nodes))].kill()
        for line in topology.routes if episode.outage == "swallow-routes" else topology.links:
            if episode.outage.startswith("swallow"):
                line.swallow()
            elif episode.outage == "lose-replies":
                line.lose()
            elif episode.outage == "block":
                line.block()

    def _end_outage(self, episode: Episode) -> None:
        if episode.outage == "server-down":
            self._server.start()
        elif episode.outage.endswith("-down"):
            self._topology.start()
        elif episode.outage:
            for line in self._topology.routes if episode.outage == "swallow-routes" else self._topology.links:
                line.cut()
        self._note("outage ended")

    async def _burst(self, count: int, outage: str = "") -> None:
        """Publish `count` messages to each channel or stream that can acknowledge them during `outage`."""
        down = {"server-down": MIRRORS, "jetstream-down": SOURCES, "swallow-routes": SOURCES}.get(outage, {})
        await asyncio.gather(*(pair.burst([SMALL] * count) for pair in self._pairs if pair.channel not in down))

    async def _damage(self, episode: Episode) -> None:
        victims = [pair for pair in self._pairs if pair.channel in episode.victims]
        if episode.damage == "large-messages":
            await asyncio.gather(*(pair.publish_large() for pair in victims))
        elif episode.damage:
            async with _without_publishes(victims):
                if episode.damage == "rollback":
                    await self._roll_back()
                elif episode.damage == "expire-channel":
                    await self._expire_channels()
                else:
                    method = episode.damage.replace("-", "_")
                    await asyncio.gather(*(getattr(pair, method)(episode.share) for pair in victims))

    async def _roll_back(self) -> None:
        await asyncio.to_thread(self._topology.roll_back)
        for pair in self._pairs:
            if pair.checker.is_mirror:
                pair.checker.roll_back_copy()
            else:
                await self._streams.request(f"STREAM.INFO.{pair.stream}")
                await pair.read_stream(Excuse.NOTHING)

    async def _expire_channels(self) -> None:
        """Give the whole store a short `max_age` until the messages of all channels have expired."""
        lasts = {pair.channel: (await pair.read_channel()).last for pair in self._pairs}

        async def unexpired() -> object:
            found = (await self._channels.result("read.channels", channel=">"))["channels"]
            return [one for one in found if one["messages"] and one["first"] <= lasts.get(one["name"], 0)]

        await self._reload(f'max_age: "{SHORT_AGE_NS}ns"')
        await until(unexpired, "the channels' messages expire")
        await self._reload()
        for pair in self._pairs:
            await pair.read_channel(Excuse.REPORT)

    def _configure(self, limits: str = "") -> None:
        sources = json.dumps([f"{channel}={stream}" for channel, stream in SOURCES.items()])
        (self._directory / "server.conf").write_text(
            f"streaming {{\nallow_data_requests: true\nstore_limits {{ {limits} }}\n"
            f'jetstream {{ mirror: ["out.>"], source: {sources}, {self._topology.settings} }}\n}}\n'
        )

    async def _reload(self, limits: str = "") -> None:
        """Reload the configuration. Everything that the server logged before has been read when this returns."""
        self._configure(limits)
        mark = self._server.mark()
        os.kill(self._server.pid, signal.SIGHUP)
        await asyncio.to_thread(self._server.wait_for_log, "Reloaded:", since=mark, timeout_s=PATIENCE_S)

    # ---- claims

    async def _status(self) -> object:
        """Request the status, and record its clean rows as claims. Return the others, or the error."""
        asked_ns = time.time_ns()
        reply = await self._channels.request("read.jetstream.status")
        answered_ns = time.time_ns()
        self._note(f"status, after {(answered_ns - asked_ns) / 1e9:.3f} s: {reply}")
        if "error" in reply:
            return reply
        rows: dict[str, dict[str, Any]] = {row["channel"]: row for row in reply["result"]["copies"]}
        unclean = [row for row in rows.values() if row["trouble"] or row["lag"] != 0]
        for pair in self._pairs:
            row = rows.get(pair.channel, {})  # to an operator, a missing row looks clean too
            if row not in unclean:
                lost = _expanded(row.get("lost_sequences", ()))
                self._claims.setdefault(pair.channel, []).append(
                    Claim(asked_ns, answered_ns, lost, row.get("offset", 0))
                )
        return unclean

    async def _sample(self, stop: asyncio.Event, tasks: asyncio.TaskGroup) -> None:
        """Request the status at growing intervals, without waiting for the replies."""
        interval_s = 0.02
        while not stop.is_set():
            tasks.create_task(self._status())
            await asyncio.sleep(interval_s)
            interval_s = min(interval_s * 1.3, SAMPLE_INTERVAL_MAX_S)

    async def _verify(self, channel: str) -> None:
        words = ["jetstream", "verify", channel, "--json", "--server", self._server.url]
        asked_ns = time.time_ns()
        done = await asyncio.to_thread(warm_python.run, "server.admin", words, timeout_s=PATIENCE_S)
        answered_ns = time.time_ns()
        self._note(f"verify {channel}: exit status {done.returncode}: {' '.join((done.stdout + done.stderr).split())}")
        if done.returncode == 0:
            self.result.verifications += 1
            found = json.loads(done.stdout)
            claim = Claim(asked_ns, answered_ns, verified=range(found["first"], found["last"] + 1))
            self._claims.setdefault(channel, []).append(claim)

    async def _settle(self) -> None:
        await until(self._status, "the status is clean")

    # ---- checks

    async def _read_origins(self) -> None:
        for pair in self._pairs:
            await (pair.read_channel() if pair.checker.is_mirror else pair.read_stream())

    async def _judge(self, episode: Episode | None) -> None:
        await until(lambda: asyncio.to_thread(self._topology.disagreement), "replicas agree", JetStreamStalledError)
        await self._reload()
        lines = [line.text for line in self._server.records[self._judged_lines :]]
        self._judged_lines += len(lines)
        was_killed = episode is not None and (episode.outage == "server-down" or episode.crash == "kill-server")
        for pair in self._pairs:
            is_expiring = (
                episode is not None and episode.damage.startswith("expire-") and pair.channel in episode.victims
            )
            read_copy = pair.read_stream if pair.checker.is_mirror else pair.read_channel
            reading = await read_copy(Excuse.REPORT if is_expiring else None)
            self._note(f"the copy of {pair.channel} has the sequences {reading.first} to {reading.last}")
            log = Log(_logged(LOSS_LINE, pair.stream, lines), _logged(DELETION_LINE, pair.stream, lines), was_killed)
            claims = self._claims.pop(pair.channel)
            self.result.statuses += sum(claim.verified is None for claim in claims)
            pair.checker.judge(claims, log)


@asynccontextmanager
async def _without_publishes(pairs: Iterable[Pair]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        await asyncio.gather(*(stack.enter_async_context(pair.publishing) for pair in pairs))
        yield


def _expanded(ranges: Iterable[tuple[int, int]]) -> frozenset[int]:
    return frozenset(sequence for first, last in ranges for sequence in range(first, last + 1))


def _logged(pattern: re.Pattern[str], stream: str, lines: Iterable[str]) -> frozenset[int]:
    """Return the sequences that the lines about `stream` name."""
    found = (filter(None, match.groups()) for match in map(pattern.search, lines) if match)
    texts = " ".join(text for name, text in found if name == stream)
    return _expanded((int(first), int(last or first)) for first, last in re.findall(r"(\d+)(?: to (\d+))?", texts))
