"""Repeatedly kills the server under load, and checks that no acked message is lost (R1 to R5, and R10 for durables).

    tools/soak kills --rounds 20 [--seed N] [--external-nats] [--store FILE|postgres|mysql] [--encrypt]

In each round, pipelined and synchronous publishers write to a few channels. A durable subscriber and a durable queue
group, whose members belong to two clients, receive and ack the messages. At a time derived from the seed, the server is
killed with SIGKILL and restarted on the same directory and port. A new client then reads the new messages, which are
compared with the publish history. After the last round, the server is shut down cleanly and restarted, and every
channel is read again from its first message.

The script prints one line per round, followed by `N passed, M failed`. At the first failure it exits with status 1 and
keeps the data directory.

With the SQL store, the database is killed too. In some rounds it is killed and restarted first, and the server must
resume using it. In others it is killed at the same time as the server.
"""

import argparse
import asyncio
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import History, Outcome, Violation, check, compare_readers
from tests.support.clients.load import Worker, id_of, read_channel
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.stores.databases import DRIVERS, DatabaseServer, new_server

CHANNELS = ("kill.a", "kill.b", "kill.c")
WINDOWS = (1024, 256, 32, 1)
"""Maximum number of unacknowledged publishes, for each publisher."""

LOAD_MIN_S, LOAD_MAX_S = 0.02, 0.8
"""Range of the time under load before the kill."""

VICTIMS = ("server", "database", "both")
"""The process that is killed first in a round with a database. Every round ends by killing the server."""

RECOVERY_MAX_S = 2.0
"""Maximum time between restarting the database and killing the server."""

OVERLAP = 16
"""Number of messages that the next round reads again, to check that they have not changed (R4)."""

DURABLE = "kill-durable"
DURABLE_TIMEOUT_S = 60.0


@dataclass(slots=True)
class Receiver:
    """A durable, or a durable queue group with one member per item of `clients`, and its deliveries in all rounds."""

    channel: str
    group: str
    clients: tuple[str, ...]
    sequences: set[int] = field(default_factory=set)
    ids: set[str] = field(default_factory=set)
    subscriptions: list[RawSubscription] = field(default_factory=list)
    """The subscriptions of the current round."""

    async def subscribe(self, clients: dict[str, RawClient]) -> None:
        """Resume the durable. Raises RuntimeError with the server's error if the request is rejected."""
        self.subscriptions = [
            await clients[name].subscribe(self.channel, start=pb.First, durable_name=DURABLE, queue_group=self.group)
            for name in self.clients
        ]
        for subscription in self.subscriptions:
            if subscription.error:
                raise RuntimeError(f"{self}: refused: {subscription.error}")

    def received_ids(self) -> set[str]:
        """Return the IDs of the messages received in the current round."""
        return {id_of(message.data) for one in self.subscriptions for message in one.received}

    def note(self) -> list[Violation]:
        """Record this round's deliveries. A duplicate without the redelivered flag is a violation (B420)."""
        self.ids |= self.received_ids()
        unflagged = [m.sequence for one in self.subscriptions for m in one.received if not m.redelivered]
        doubled = [seq for seq, times in Counter(unflagged).items() if times > 1 or seq in self.sequences]
        self.sequences.update(m.sequence for one in self.subscriptions for m in one.received)
        if not doubled:
            return []
        return [
            Violation("R16", self.channel, f"{len(doubled)} duplicates without the redelivered flag: {doubled[:5]}")
        ]


@dataclass(slots=True)
class Run:
    """State kept across rounds: the server, the publish history, and the messages that have been read."""

    server: ServerProcess
    random: random.Random
    database: DatabaseServer | None = None
    database_kills: int = 0
    history: History = field(default_factory=History)
    workers: list[Worker] = field(default_factory=list)
    read: dict[str, dict[int, str]] = field(default_factory=lambda: {channel: {} for channel in CHANNELS})
    receivers: list[Receiver] = field(
        default_factory=lambda: [
            Receiver(CHANNELS[0], "", ("durable",)),
            Receiver(CHANNELS[1], "workers", ("durable", "other", "other")),
        ]
    )
    markers: int = 0

    def marker(self) -> str:
        """Return an ID for the next marker message."""
        self.markers += 1
        return f"marker-{self.markers}"


async def load_until_kill(run: Run) -> tuple[float, list[Violation]]:
    """Run the load until the server is killed. Returns its duration in seconds, and any delivery violations."""
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(await RawClient.connect(run.server.url, worker.name))
            for worker in run.workers
        ]
        receiving = await connect_receivers(run, stack)
        tasks = [asyncio.create_task(w.run(c)) for w, c in zip(run.workers, clients, strict=True)]
        load_s = run.random.uniform(LOAD_MIN_S, LOAD_MAX_S)
        await asyncio.to_thread(kill_after, run, load_s)
        for worker in run.workers:
            worker.stop()
        await asyncio.gather(*tasks)
        for client in [*clients, *receiving]:
            await drain(client, external=run.server.nats_url is not None)
            await client.nats.close()
        return load_s, [violation for receiver in run.receivers for violation in receiver.note()]


async def connect_receivers(run: Run, stack: AsyncExitStack) -> list[RawClient]:
    """Connect and subscribe the receivers, and return their clients."""
    names = {name for receiver in run.receivers for name in receiver.clients}
    clients = {
        name: await stack.enter_async_context(await RawClient.connect(run.server.url, name)) for name in sorted(names)
    }
    for receiver in run.receivers:
        await receiver.subscribe(clients)
    return list(clients.values())


def kill_after(run: Run, seconds: float) -> None:
    """Send SIGKILL after a delay.

    This runs in a thread, because on the event loop the kill would always occur while no publish is outstanding.
    """
    time.sleep(seconds)
    victim = "server" if run.database is None else run.random.choice(VICTIMS)
    if run.database is not None and victim != "server":
        run.database.kill()
        run.database_kills += 1
        if victim == "database":
            run.database.start()
            time.sleep(run.random.uniform(0, RECOVERY_MAX_S))
    run.server.kill()
    if run.database is not None and victim == "both":
        run.database.start()


async def drain(client: RawClient, *, external: bool) -> None:
    """Wait until every reply that reached the NATS server, or this connection's socket, has been read."""
    if external:
        await client.nats.flush()
    else:
        await client.nats.wait_lost()


async def verify(run: Run, client_id: str, *, from_start: bool) -> list[Violation]:
    """Read the channels with a new client, and compare them with the publish history and with earlier reads."""
    violations = []
    async with await RawClient.connect(run.server.url, client_id) as reader:
        for channel, known in run.read.items():
            start = 1 if from_start else max(1, len(known) - OVERLAP)
            pairs = await read_channel(reader, channel, run.history, run.marker(), start)
            violations += compare_readers(channel, [known.items(), pairs])
            if from_start:
                known.clear()
            known.update(pairs)
    return violations + check(run.history, {channel: list(known.items()) for channel, known in run.read.items()})


async def one_round(run: Run, number: int) -> list[Violation]:
    """Run one round (load, kill, restart, verify) and print its summary."""
    acked_before, all_before = run.history.count(Outcome.OK), len(run.history.publishes)
    load_s, violations = await load_until_kill(run)
    acked = run.history.count(Outcome.OK) - acked_before
    unknown = len(run.history.publishes) - all_before - acked
    started = time.monotonic()
    run.server.start()
    restart_s = time.monotonic() - started
    violations += await verify(run, f"reader-{number}", from_start=False)
    stored = sum(len(known) for known in run.read.values())
    print(
        f"round {number}: killed after {load_s * 1000:.0f} ms, {acked} acked, {unknown} unknown, "
        f"restart {restart_s * 1000:.0f} ms, {stored} stored, {len(violations)} violations",
        flush=True,
    )
    return violations


async def final_check(run: Run) -> list[Violation]:
    """Restart cleanly and verify all messages. The durables must receive every acked message they missed (R10)."""
    status = run.server.stop()
    violations = (
        [] if status == SIGTERM_STATUS else [Violation("stop", "server", f"exit status {status} after SIGTERM")]
    )
    run.server.start()
    violations += await verify(run, "reader-final", from_start=True)
    async with AsyncExitStack() as stack:
        await connect_receivers(run, stack)
        for receiver in run.receivers:
            violations += await await_missing(run, receiver)
            violations += receiver.note()
    killed = "" if run.database is None else f"database killed {run.database_kills} times, "
    print(f"final: {killed}{run.history.count(Outcome.OK)} acked in total, {len(violations)} violations", flush=True)
    return violations


async def await_missing(run: Run, receiver: Receiver) -> list[Violation]:
    """Wait for every acked message that the receiver did not get in any round."""
    acked = {
        p.unique_id for p in run.history.publishes.values() if p.outcome is Outcome.OK and p.channel == receiver.channel
    }
    missing = acked - receiver.ids
    taken = [0] * len(receiver.subscriptions)

    def is_complete() -> bool:
        for index, one in enumerate(receiver.subscriptions):
            missing.difference_update(id_of(message.data) for message in one.received[taken[index] :])
            taken[index] = len(one.received)
        return not missing

    waiting = [
        asyncio.ensure_future(one.wait_until(is_complete, timeout_s=DURABLE_TIMEOUT_S))
        for one in receiver.subscriptions
    ]
    done, late = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    for task in late:
        task.cancel()
    if all(task.exception() for task in done):
        text = f"{receiver.group or 'the durable'} never got {len(missing)}: {sorted(missing)[:5]}"
        return [Violation("R10", receiver.channel, text)]
    return []


async def all_rounds(run: Run, rounds: int) -> tuple[int, bool]:
    """Run the rounds and the final check until one fails. Returns the number that passed, and whether one failed."""
    passed = 0
    for number in range(1, rounds + 2):
        violations = await (one_round(run, number) if number <= rounds else final_check(run))
        for violation in violations:
            print(f"  {violation}", flush=True)
        if violations:
            break
        passed += 1
    refusals = sorted({text for worker in run.workers for text in worker.refusals})
    if refusals:
        print(f"refused publishes: {refusals}", flush=True)
    return passed, passed <= rounds


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the rounds and return the exit status."""
    parser = argparse.ArgumentParser(prog="tools/soak kills", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=1, help="seed for the timing of the kills")
    parser.add_argument("--external-nats", action="store_true", help="use an external NATS server")
    parser.add_argument(
        "--store", choices=("FILE", *DRIVERS), default="FILE", help="FILE, or the database to use with the SQL store"
    )
    parser.add_argument("--encrypt", action="store_true", help="encrypt messages at rest")
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error(f"--rounds: at least 1 is required, got {options.rounds}")
    directory = Path(tempfile.mkdtemp(prefix="kill-rounds-"))
    with ExitStack() as stack:
        nats = stack.enter_context(NatsProcess()) if options.external_nats else None
        database = None if options.store == "FILE" else new_server(options.store)
        if database is not None:
            stack.callback(database.remove)
        encryption = ("--encryption_key", "rounds") if options.encrypt else ()
        tables = () if database is None else ("--sql_driver", options.store, "--sql_source", database.created())
        server = ServerProcess(
            store="FILE" if database is None else "SQL",
            directory=directory,
            nats_url=nats.url if nats else None,
            options=(*encryption, *tables),
        )
        stack.callback(server.stop)
        server.start()
        run = Run(server, random.Random(options.seed), database)
        run.workers = [Worker(f"pub{i}", CHANNELS, window, run.history) for i, window in enumerate(WINDOWS)]
        passed, failed = asyncio.run(all_rounds(run, options.rounds))
        if failed:
            (directory / "server.log").write_text(server.log)
            print(
                f"kept {directory}; to reproduce: "
                f"--store {options.store} --rounds {options.rounds} --seed {options.seed}"
            )
    if not failed:
        shutil.rmtree(directory)
    print(f"{passed} passed, {int(failed)} failed")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
