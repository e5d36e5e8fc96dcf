"""Jobs pass through a bounded work queue on three nodes, while Node.js and Python workers and the leader are killed.

TEST_QUEUE_JOBS raises the number of jobs. Run pytest with `-s` to see the sizes of the store and the journal.
"""

import asyncio
import itertools
import os
import random
import sys
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.clients.builds import CLIENTS, ClientProgram, ToolMissingError, node_client, stan_client
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import end_alike
from tests.support.effort import sized
from tests.support.monitoring.pages import page, wait_page
from tests.support.network.ports import free_port
from tests.support.servers.processes import LoggedProcess
from tests.support.servers.three_nodes import CLUSTER_ID, PATIENT, ClusterNode, ThreeNodes

JOBS = int(os.environ.get("TEST_QUEUE_JOBS", "20000"))
JOB_BYTES = 1000
MB = 1024 * 1024
FULL = "stan: publish refused, the channel is full"

LEVEL_AFTER_BYTES = 400 * MB
"""The traffic after which the journal has all its segments. Disk use is checked in runs of twice that."""

PUBLISH_TIMEOUT_S = 3.0
PAUSE_S = 0.1
STALL_TIMEOUT_S = 60.0

pytestmark = pytest.mark.timeout(180 + JOBS // 200)


class Work(NamedTuple):
    """One line of the ledger, which a worker writes before it acknowledges a job."""

    job: int
    sequence: int
    is_redelivered: bool
    worker: str


class Sample(NamedTuple):
    """The allocated bytes of one node's directories, at the time when `done` jobs had been processed."""

    done: int
    store_bytes: int
    journal_bytes: int


@dataclass(frozen=True, slots=True)
class Plan:
    """The size of a run, and its settings."""

    jobs: int
    max_bytes: int
    batch: int
    """The number of publishes that are outstanding at once."""
    max_in_flight: int
    kills: int
    single_active: bool = False


def worker_programs() -> dict[str, ClientProgram]:
    try:
        node, script = node_client().command
        return {
            "node": ClientProgram(
                (node, str(CLIENTS / "node/job_worker.js")), {"NODE_PATH": str(Path(script).parent / "node_modules")}
            ),
            "python": ClientProgram((sys.executable, str(CLIENTS / "job_worker.py")), stan_client().environment),
        }
    except ToolMissingError as missing:
        pytest.skip(f"client libraries: {missing}")


def allocated_bytes(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):  # unlike `rglob`, it skips a directory that has just been deleted
        for name in names:
            with suppress(FileNotFoundError):  # the server renames and deletes files meanwhile
                total += Path(parent, name).stat().st_blocks * 512
    return total


def channel_url(node: ClusterNode) -> str:
    return f"{node.monitoring_url}/streaming/channelsz?channel=jobs"


class Run:
    """A publisher, four workers that are restarted when they exit, and the record of what they did."""

    def __init__(self, plan: Plan, folder: Path) -> None:
        self.plan = plan
        self.folder = folder
        self.programs = worker_programs()
        limits = f"max_bytes: {plan.max_bytes}, remove_acked: true, refuse_when_full: true"
        channels = f"channels {{ jobs {{ {limits}, single_active: {str(plan.single_active).lower()} }} }}"
        (folder / "stan.conf").write_text(f'streaming {{ {PATIENT}, hb_timeout: "2s", store_limits {{ {channels} }} }}')
        self.nodes = ThreeNodes(options=("-sc", str(folder / "stan.conf")))
        for node in self.nodes.nodes.values():
            node.monitoring_port = free_port()
        self.workers = [LoggedProcess(f"{language}-{number}") for number in (1, 2) for language in self.programs]
        self.client_ids: dict[LoggedProcess, str] = {}
        self.work: list[Work] = []
        self.done: set[int] = set()
        self.publish_errors = Counter[str]()
        self.samples: dict[str, list[Sample]] = {name: [] for name in self.nodes.nodes}
        self._random = random.Random(plan.jobs)
        self._ledger = folder / "ledger"
        self._ledger.touch()
        self._read_bytes = 0

    def complete(self) -> None:
        """Process every job, and check that all nodes end with the same state and an empty channel."""
        with self.nodes:
            try:
                asyncio.run(self._run())
            finally:
                for worker in self.workers:
                    worker.kill()
            asyncio.run(end_alike(self.nodes, self.folder / "copies"))
            assert not any("Traceback" in node.log for node in self.nodes.nodes.values())

    async def _run(self) -> None:
        async with await RawClient.connect(self.nodes.url, "publisher", cluster_id=CLUSTER_ID) as client:
            is_full = asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._publish(client, is_full))
                # The workers ask for new messages only, and must still get the backlog (B473).
                await asyncio.wait_for(is_full.wait(), STALL_TIMEOUT_S)
                tasks.create_task(self._supervise())
        for node in self.nodes.nodes.values():
            await asyncio.to_thread(self._wait_empty, node)
        self._read_ledger()

    def _wait_empty(self, node: ClusterNode) -> None:
        def is_empty() -> bool:
            self._start_workers()
            with suppress(OSError):  # the killed leader may still be starting
                return bool(wait_page(channel_url(node), bool)["msgs"] == 0)
            return False

        self.nodes.wait_until(is_empty, f"an empty channel on {node.name}", timeout_s=STALL_TIMEOUT_S)

    async def _publish(self, client: RawClient, is_full: asyncio.Event) -> None:
        """Publish each job until it has a PubAck without an error."""
        jobs, batch = iter(range(self.plan.jobs)), []
        while batch := [*batch, *itertools.islice(jobs, self.plan.batch - len(batch))]:
            acks = [client.publish_nowait("jobs", (b"%010d" % job).ljust(JOB_BYTES, b".")) for job in batch]
            await asyncio.wait(acks, timeout=PUBLISH_TIMEOUT_S)
            errors = [ack.result().error if ack.done() else "timeout" for ack in acks]
            self.publish_errors.update(filter(None, errors))
            if FULL in errors:
                is_full.set()
            if batch := [job for job, error in zip(batch, errors, strict=True) if error]:
                await asyncio.sleep(PAUSE_S)

    async def _supervise(self) -> None:
        """Kill processes at random points of the progress, until every job has been processed."""
        kills = sorted(self._random.sample(range(1, self.plan.jobs), self.plan.kills))
        leader_kills, killed = [self.plan.jobs // 3], None
        deadline = time.monotonic() + STALL_TIMEOUT_S
        while len(self.done) < self.plan.jobs:
            self._start_workers()
            await asyncio.sleep(PAUSE_S)
            if self._read_ledger():
                deadline = time.monotonic() + STALL_TIMEOUT_S
                if killed is not None and self.nodes.find_leader():
                    killed.spawn()
                    killed = None
            assert time.monotonic() < deadline, self._describe_stall()
            self._sample()
            if kills and kills[0] <= len(self.done):
                del kills[0]
                self._victim().kill()
            if leader_kills and leader_kills[0] <= len(self.done) and (killed := self.nodes.find_leader()):
                del leader_kills[0]
                killed.kill()
        if killed is not None:
            killed.spawn()
        assert not leader_kills

    def _victim(self) -> LoggedProcess:
        """Return the active member if there is one, because the kill of a standby tests little."""
        active = [worker for worker in self.workers if self.client_ids[worker] == self.work[-1].worker]
        return self._random.choice(active if self.plan.single_active and active else self.workers)

    def _start_workers(self) -> None:
        """Start each worker that is not running. Half of them keep their client ID, as in a StatefulSet."""
        for worker in self.workers:
            if not worker.is_running:
                client_id = worker.name if worker.name.endswith("1") else f"{worker.name}-{len(worker.runs)}"
                self.client_ids[worker] = client_id
                program = self.programs[worker.name.split("-")[0]]
                arguments = (self.nodes.url, CLUSTER_ID, client_id, str(self.plan.max_in_flight), str(self._ledger))
                worker.execute((*program.command, *arguments), environment=os.environ | program.environment)

    def _read_ledger(self) -> bool:
        """Read the new complete lines, and return whether they have a job that had not been processed before."""
        with self._ledger.open("rb") as file:
            file.seek(self._read_bytes)
            text = file.read()
        text = text[: text.rfind(b"\n") + 1]
        self._read_bytes += len(text)
        before = len(self.done)
        for job, sequence, flag, worker in map(str.split, text.decode().splitlines()):
            self.work.append(Work(int(job), int(sequence), flag == "1", sys.intern(worker)))
            self.done.add(int(job))
        return len(self.done) > before

    def _sample(self) -> None:
        for name, node in self.nodes.nodes.items():
            sample = Sample(len(self.done), allocated_bytes(node.directory), allocated_bytes(node.log_path))
            self.samples[name].append(sample)

    def _describe_stall(self) -> str:
        missing = itertools.islice((job for job in range(self.plan.jobs) if job not in self.done), 10)
        logs = [line for one in (*self.nodes.nodes.values(), *self.workers) for line in (one.name, *one.lines[-10:])]
        channel = page(channel_url(self.nodes.wait_leader()) + "&subs=1")
        return "\n".join([f"no progress: missing {list(missing)}, {self.publish_errors}", str(channel), *logs])

    def peak(self, node: str, first: float, last: float) -> tuple[int, int]:
        """Return the largest store and journal of a node between two fractions of the jobs."""
        samples = [one for one in self.samples[node] if first <= one.done / self.plan.jobs <= last]
        stores, journals = [one.store_bytes for one in samples], [one.journal_bytes for one in samples]
        return max(stores, default=0), max(journals, default=0)

    def report(self) -> None:
        kills = sum(run.is_expected_end for worker in self.workers for run in worker.runs[:-1])
        exits = sum(not run.is_expected_end for worker in self.workers for run in worker.runs)
        print(f"\n{self.plan}: {kills} workers killed, {exits} exited, publish errors {dict(self.publish_errors)}")
        print(f"{len(self.work)} deliveries processed: {dict(Counter(one.worker.split('-')[0] for one in self.work))}")
        print(f"{len({one.sequence for one in self.work})} messages stored")
        print("Peak MiB of the store and the journal in each tenth of the jobs:")
        for name in self.samples:
            peaks = [self.peak(name, tenth / 10, (tenth + 1) / 10) for tenth in range(10)]
            print(name, *(f"{store / MB:.0f}/{journal / MB:.0f}" for store, journal in peaks))


def check_deliveries(run: Run) -> None:
    """Check that every job and every stored message was processed, and that each duplicate was flagged."""
    assert run.done == set(range(run.plan.jobs))
    sequences = {one.sequence for one in run.work}
    assert sequences == set(range(1, len(sequences) + 1))
    unflagged = Counter(one.sequence for one in run.work if not one.is_redelivered)
    assert [sequence for sequence, count in unflagged.items() if count > 1] == []
    assert run.publish_errors[FULL]


@pytest.mark.spec("B470", "B473", "B474")
def test_bounded_work_queue_loses_no_job_across_kills(tmp_path: Path) -> None:
    """Acks remove jobs from the channel, so far more than its limit can pass through it.

    In a long run (TEST_QUEUE_JOBS of about 840,000 or more), disk use must also stop growing.
    """
    jobs, max_bytes = sized(routine=(JOBS // 5, 2 * MB), full=(JOBS, 10 * MB))
    run = Run(Plan(jobs, max_bytes, batch=500, max_in_flight=64, kills=max(6, jobs // 10_000)), tmp_path)
    run.complete()
    run.report()
    check_deliveries(run)
    if jobs * JOB_BYTES >= 2 * LEVEL_AFTER_BYTES:
        for name in run.samples:
            assert sum(run.peak(name, 0.5, 1)) <= 1.1 * sum(run.peak(name, 0, 0.5)), name


@pytest.mark.spec("B481", "B482", "B484")
def test_single_active_queue_keeps_the_job_order_across_kills(tmp_path: Path) -> None:
    """With MaxInflight 1, jobs are first delivered in sequence although the worker changes."""
    jobs = JOBS // 20
    plan = Plan(jobs, max_bytes=MB // 2, batch=100, max_in_flight=1, kills=max(4, jobs // 1000), single_active=True)
    run = Run(plan, tmp_path)
    run.complete()
    run.report()
    check_deliveries(run)
    first_deliveries = list(dict.fromkeys(one.sequence for one in run.work))
    assert first_deliveries == sorted(first_deliveries)
    assert len({one.worker for one in run.work}) > 1
