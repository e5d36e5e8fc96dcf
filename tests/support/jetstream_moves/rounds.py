"""Runs one round: new servers and applications, moves as the manual describes them, and the kills of each move."""

import asyncio
import json
import random
import shutil
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from tests.support.checkers.history import Violation
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, RawClient
from tests.support.jetstream_faults.clients import PATIENCE_S, UNANSWERED, Channels, StalledError, Streams, until
from tests.support.jetstream_moves.applications import Applications, running_applications
from tests.support.jetstream_moves.checker import (
    CHANNEL,
    DURABLES,
    JETSTREAM,
    PUBLISHERS,
    STAN,
    DurableMove,
    History,
    Outage,
    PublishersMove,
    check,
)
from tests.support.jetstream_moves.plan import Move
from tests.support.jetstream_moves.servers import Servers
from tests.support.network.raw_nats import RawNats
from tests.support.servers.log_reader import WaitError
from tests.support.servers.warm_python import WarmProcess

STEP: Final = 9
"""The number of new messages that a wait for traffic needs."""

REFUSAL_PAUSE_S: Final = 0.5
"""The pause before a refused command is repeated. A killed one is repeated at once, while its request may still run."""

CATCH_UP_S: Final = 1.5
"""Further time for a worker that catches up to receive repeats and unacknowledged publishes. No check depends on it."""

DATA_API: Final = f"_STAN.data.{DEFAULT_CLUSTER_ID}"

CONSUMER_EXISTS: Final = "does not match the durable's position"
ORDERS_DIFFER: Final = ("have them in different orders", "Let the old application process", "application catch up")
JOBS_RELEASED: Final = "the channel has removed"
REPLACE_SKIPS: Final = "--adopt instead"
"""Parts of the refusals for which the manual has other advice than to repeat the command."""


@dataclass(slots=True)
class Result:
    history: History
    moves: list[Move] = field(default_factory=list)
    """The moves that were started."""
    failed_commands: int = 0
    """The number of commands that were killed or refused, and so were repeated."""
    violations: list[Violation] = field(default_factory=list)
    directory: Path | None = None
    """The logs and data of a round that has violations."""


def run_round(kind: str, seed: int, moves: Iterable[Move], keep: Path) -> Result:
    """Run a round in a new directory below `keep`, which is removed unless there are violations."""
    directory = Path(tempfile.mkdtemp(prefix="jetstream-moves-", dir=keep))
    with ExitStack() as stack:
        servers = Servers(kind, directory, stack)
        one = _Round(servers, random.Random(seed), directory)
        try:
            servers.start()
            asyncio.run(one.run(moves))
        finally:
            for process in servers.processes:
                (directory / f"{process.name}.log").write_text(process.log + "\n")

    result = one.result
    for process in servers.processes:
        if "Traceback" in process.log:
            result.violations.append(Violation("crash", process.name, "its log has a traceback"))
    if result.violations:
        result.directory = directory
        (directory / "history.txt").write_text(repr(result.history).replace("), ", "),\n"))
    else:
        shutil.rmtree(directory)
    return result


class _Round:
    def __init__(self, servers: Servers, chance: random.Random, directory: Path) -> None:
        self.result = Result(history=History(is_work_queue=servers.is_work_queue))
        self._history = self.result.history
        self._servers = servers
        self._chance = chance
        self._directory = directory
        self._urls = ",".join(process.url for process in servers.fronts)
        self._streams = Streams([process.port for process in servers.stores])
        self._applications: Applications
        self._sides = dict.fromkeys((*DURABLES, PUBLISHERS), STAN)
        self._command: WarmProcess | None = None
        """The latest run of `stan-admin`."""
        self._moments: dict[str, asyncio.Event] = {}
        """The events for `Move.moment` of the current move."""

    def _note(self, text: object) -> None:
        with (self._directory / "timeline.log").open("a") as timeline:
            print(f"{datetime.now().astimezone():%H:%M:%S.%f} {time.monotonic_ns()} {text}", file=timeline)

    async def run(self, moves: Iterable[Move]) -> None:
        jetstream_urls = ",".join(process.url for process in self._servers.stores)
        log = self._directory / "applications.log"
        try:
            async with running_applications(self._urls, jetstream_urls, self._history, log) as self._applications:
                await self._run_moves(moves)
            self.result.violations += check(self._history)
        except* (StalledError, WaitError) as group:
            error: BaseException = group
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            self.result.violations.append(Violation("stalled", CHANNEL, str(error)))
        finally:
            self._kill_command()
            await self._streams.close()

    async def _run_moves(self, moves: Iterable[Move]) -> None:
        for name in self._sides:
            await self._start(name, STAN)
        await self._wait_for_workers()
        await until(self._copy_obstacle, "the mirror has started")

        for move in moves:
            self.result.moves.append(move)
            self._note(repr(move))
            await self._run_move(move)
            await (self._wait_for_traffic() if move.is_hurried else self._wait_for_workers())

        await self._stop(PUBLISHERS, self._sides[PUBLISHERS])
        await self._wait_until_processed()
        for durable in DURABLES:
            await self._stop(durable, self._sides[durable])
        await until(self._copy_obstacle, "both sides have all messages")
        await self._read_stores()

    async def _run_move(self, move: Move) -> None:
        self._moments = {moment: asyncio.Event() for moment in ("start", "request", "exit")}
        old, new = (JETSTREAM, STAN) if move.is_back else (STAN, JETSTREAM)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._inject(move))
            if move.subject == PUBLISHERS:
                await self._move_publishers(move, old, new)
            else:
                await self._move_durable(move, old, new)
        self._sides[move.subject] = new

    # ---- the operator

    async def _move_publishers(self, move: Move, old: str, new: str) -> None:
        if move.starts_early:
            await self._start(PUBLISHERS, new)
            await self._wait_for_traffic()
        if not move.stops_late:
            await self._stop(PUBLISHERS, old)

        started_ns = time.monotonic_ns()
        await self._repeat(["jetstream", "move-publishers", CHANNEL, *["--back"] * move.is_back])
        ended_ns = time.monotonic_ns()
        self._record_exit()
        last = (await self._streams.request(f"STREAM.INFO.{CHANNEL}"))["state"]["last_seq"]
        self._history.publisher_moves.append(PublishersMove(new, started_ns, ended_ns, last, move.starts_early))

        if not move.starts_early:
            await self._start(PUBLISHERS, new)
        if move.stops_late:
            await self._wait_for_traffic()
            await self._stop(PUBLISHERS, old)

    async def _move_durable(self, move: Move, old: str, new: str) -> None:
        durable = move.subject
        await self._stop(durable, old)
        words = ["jetstream", "move-durable", CHANNEL, durable, *["--back"] * move.is_back]
        has_crossed = any(one.is_crossing for one in self._history.publisher_moves)
        is_work_queue = self._history.is_work_queue
        # The server cannot tell which of the messages before a mirror's new start the channel has had.
        has_mirror_resumed = any(one.side == STAN for one in self._history.publisher_moves)
        is_paused = False

        async def follow_advice(error: str) -> None:
            nonlocal is_paused
            if CONSUMER_EXISTS in error:
                words.append("--replace" if move.replaces else "--adopt")
            elif "--replace" in words and "has already moved" in error:
                words.remove("--replace")
            elif (is_work_queue or has_mirror_resumed) and REPLACE_SKIPS in error:
                words[:] = [*(word for word in words if word != "--replace"), "--adopt"]
            elif is_work_queue and move.is_back and JOBS_RELEASED in error:
                if not is_paused:
                    await self._stop(PUBLISHERS, self._sides[PUBLISHERS])
                    is_paused = True
                await self._catch_up(durable, old)
            elif has_crossed and any(text in error for text in ORDERS_DIFFER):
                await self._catch_up(durable, old)

        reply = await self._repeat(words, follow_advice)
        ended_ns = time.monotonic_ns()
        self._record_exit()
        listed = (await self._query("read.durables.all", channel=CHANNEL))["durables"]
        is_marked = any(one.get("moved_consumer") for one in listed if one["durable"] == durable)

        resumes_at = reply["next"]
        is_reset = move.resets and reply.get("reset_to", 0) > resumes_at
        if is_reset:
            resumes_at = reply["reset_to"]
            await self._repeat(["durables", "reset", CHANNEL, durable, "--to", str(resumes_at)])
        self._history.durable_moves.append(
            DurableMove(durable, new, ended_ns, resumes_at, is_marked, "--adopt" in words, is_reset)
        )
        await self._start(durable, new)
        if is_paused:
            await self._start(PUBLISHERS, self._sides[PUBLISHERS])

    async def _catch_up(self, durable: str, side: str) -> None:
        await self._start(durable, side)
        await self._wait_until_processed()
        await asyncio.sleep(CATCH_UP_S)
        await self._stop(durable, side)

    async def _repeat(self, words: list[str], follow_advice: Callable[[str], Awaitable[None]] | None = None) -> Any:
        """Run `stan-admin` until it succeeds, and return its output. `follow_advice` gets the error of each failure."""
        output = ""

        async def attempt() -> object:
            nonlocal output
            status, output, error = await self._run_command(words)
            if status == 0:
                return None
            self.result.failed_commands += 1
            if "Traceback" in error:
                raise StalledError(f"{' '.join(words)}: {error}")
            if follow_advice is not None:
                await follow_advice(error)
            if status > 0:
                await asyncio.sleep(REFUSAL_PAUSE_S)
            return f"exit status {status}: {output} {error}"

        await until(attempt, " ".join(words))
        return json.loads(output)

    async def _run_command(self, words: list[str]) -> tuple[int, str, str]:
        """Run `stan-admin` once, and return its exit status, its output and its errors."""
        self._note(f"stan-admin {' '.join(words)}")
        with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
            options = ("--yes", "--json", "--server", self._urls)
            self._command = WarmProcess(
                "server.admin", [*words, *options], stdout=output.fileno(), stderr=errors.fileno()
            )
            self._moments["start"].set()
            deadline = asyncio.get_running_loop().call_later(PATIENCE_S, self._command.kill)
            status = await asyncio.to_thread(self._command.wait)
            deadline.cancel()
            output.seek(0)
            errors.seek(0)
            texts = output.read(), errors.read()
        self._note(f"exit status {status}: {' '.join(' '.join(texts).split())}")
        return status, *texts

    async def _start(self, name: str, side: str) -> None:
        await self._applications.request("start", name, side)
        self._note(f"started {name} on {side}")

    async def _stop(self, name: str, side: str) -> None:
        await self._applications.request("stop", name, side)
        self._note(f"stopped {name} on {side}")

    # ---- kills

    async def _inject(self, move: Move) -> None:
        servers = self._servers
        victim = await asyncio.to_thread(servers.choose, move.server, self._chance) if move.server else None
        await self._wait_for_moment(move.moment)
        await asyncio.sleep(move.delay_s)
        if move.kills_command:
            self._kill_command()
        if victim is None:
            return

        self._note(f"killing {victim.name}")
        started_ns = time.monotonic_ns()
        await asyncio.to_thread(victim.kill)
        await asyncio.sleep(move.downtime_s)
        await asyncio.to_thread(servers.revive, victim)
        self._history.outages.append(Outage(started_ns, time.monotonic_ns(), victim in servers.stores))
        self._note(f"{victim.name} runs again")

    async def _wait_for_moment(self, moment: str) -> None:
        reached = self._moments[moment]
        if moment != "request":
            await reached.wait()
            return

        async with await RawNats.connect(self._servers.fronts[0].url) as nats:
            nats.subscribe(f"{DATA_API}.change.jetstream.>", lambda _message: reached.set())
            await reached.wait()

    def _record_exit(self) -> None:
        self._moments["request"].set()  # on a slow machine, it can precede the subscription
        self._moments["exit"].set()

    def _kill_command(self) -> None:
        if self._command is not None:
            self._command.kill()

    # ---- observations

    async def _wait_for_traffic(self) -> None:
        goal = len(self._history.acked()) + STEP

        async def lacking() -> int:
            return max(goal - len(self._history.acked()), 0)

        await until(lacking, "publishes are acknowledged")

    async def _wait_for_workers(self) -> None:
        await self._wait_for_traffic()
        await self._wait_until_processed()

    async def _wait_until_processed(self) -> None:
        """Wait for the messages that are acknowledged by now. A later `--back` would repeat any that were skipped."""
        acked = self._history.acked()

        async def unprocessed() -> object:
            missing = {durable: sorted(acked - self._history.processed(durable)) for durable in DURABLES}
            return {durable: numbers[:STEP] for durable, numbers in missing.items() if numbers}

        await until(unprocessed, "the workers process the acknowledged messages")

    async def _query(self, verb: str, **fields: object) -> Any:
        """Repeat a request of the data API until it has a result."""
        reply: dict[str, Any] = {}

        async def attempt() -> object:
            nonlocal reply
            with suppress(*UNANSWERED):
                async with await RawNats.connect(self._chance.choice(self._servers.fronts).url) as nats:
                    message = await nats.request(f"{DATA_API}.{verb}", json.dumps(fields).encode(), timeout_s=5)
                    reply = json.loads(message.data)
            return "result" not in reply and (reply or "no reply")

        await until(attempt, verb)
        return reply["result"]

    async def _copy_obstacle(self) -> object:
        rows = (await self._query("read.jetstream.status"))["copies"]
        if not rows:
            return "the status is empty"
        return [row for row in rows if row["trouble"] or row["lag"] != 0 or row.get("lost")]

    async def _read_stores(self) -> None:
        async with await RawClient.connect(self._servers.fronts[0].url, "reader", timeout_s=PATIENCE_S) as client:
            readings = {STAN: await Channels(client).read(CHANNEL)}
        readings[JETSTREAM] = await self._streams.read(CHANNEL, CHANNEL)
        for side, reading in readings.items():
            self._history.stored[side] = {entry.sequence: entry.number for entry in reading.entries}
        if self._history.is_work_queue:
            delivered = {one.sequence: one.number for one in self._history.processings if one.side == STAN}
            self._history.stored[STAN] = dict(sorted({**delivered, **self._history.stored[STAN]}.items()))
