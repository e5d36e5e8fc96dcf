"""Runs a plan on one build, and records what each channel holds after each step.

A server removes messages in the background, and nothing announces that it will remove none. The run therefore uses the
server's own timers as a barrier: it publishes to a channel with `max_age`, and waits for that message to expire. By
then the checks that were due earlier have run, however busy the machine is. A step ends when such a *tick* has changed
no channel.
"""

import asyncio
import json
import subprocess
import tempfile
import time
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.comparison.deployment import (
    CLOCK_AGE_MS,
    CLOCK_CHANNEL,
    DEADLINE_S,
    Build,
    Deployment,
    NotServingError,
)
from tests.support.comparison.differences import Observation, Outcome
from tests.support.comparison.plans import CHANNELS, Action, Plan, Step, Worker
from tests.support.monitoring import pages
from tests.support.network.raw_nats import NoRespondersError
from tests.support.servers.log_reader import WaitError

FULL_TEXT: Final = "the channel is full"
STARVED_TEXT: Final = "The event loop stalled while waiting for the CPU or the disk"
ACK_WAIT_S: Final = 3600
"""An ack wait that never ends during a run."""
MEMORY: Final = Path("/dev/shm")
"""The place for the data if it exists, because a busy disk can stall an fsync for longer than a leader's lease."""


def run_plan(plan: Plan, build: Build) -> Outcome:
    """Run the steps until the end of the plan, or until the build stops serving."""
    outcome = Outcome()
    with (
        tempfile.TemporaryDirectory(prefix="comparison-", dir=MEMORY if MEMORY.is_dir() else None) as directory,
        closing(Deployment(build, plan.topology, Path(directory))) as deployment,
    ):
        started_ns = time.monotonic_ns()
        try:
            deployment.start(plan.settings)
            for step in plan.steps:
                started_ns = time.monotonic_ns()
                if step.action not in (Action.PUBLISH, Action.WORK, Action.READ):
                    deployment.perform(step)
                outcome.steps.append(asyncio.run(_observe(deployment, step)))
        except (NotServingError, NoRespondersError, WaitError, OSError, subprocess.TimeoutExpired) as error:
            outcome.failure = f"{type(error).__name__}: {error}".splitlines()[0]
            outcome.was_starved = _was_starved(deployment, started_ns)
        outcome.logs = {server.name: server.log for server in deployment.servers}
    return outcome


def _was_starved(deployment: Deployment, since_ns: int) -> bool:
    if not all(server.is_running for server in deployment.running):
        return False
    lines = (line for server in deployment.running for line in server.records)
    return any(line.at_ns >= since_ns and STARVED_TEXT in line.text for line in lines)


async def _observe(deployment: Deployment, step: Step) -> dict[str, Observation]:
    """Perform the clients' part of a step, and return the state in which it leaves the channels."""
    async with await RawClient.connect(deployment.nats.url, "application", timeout_s=DEADLINE_S) as client:
        application = Application(deployment, client)
        received: dict[str, frozenset[int]] = {}
        if step.action is Action.READ:
            return await application.read()
        if step.action is Action.PUBLISH:
            await application.publish(step.counts)
        elif step.action is Action.WORK:
            received = await application.work(step.workers)
        else:
            await application.tick()  # the leader adopts new limits in one check, and applies them in another
            await application.settle()
        stored = application.stored()
        return {
            channel: Observation(
                last_seq=stored[channel].stop - 1,
                held=frozenset(stored[channel]),
                received=received.get(channel, frozenset()),
                is_rejected=step.action is Action.RELOAD and channel in deployment.rejected,
            )
            for channel in CHANNELS
        }


class Application:
    """The publishers and workers of one step."""

    def __init__(self, deployment: Deployment, client: RawClient) -> None:
        self._deployment = deployment
        self._client = client

    def stored(self) -> dict[str, range]:
        """Return the sequences that each channel holds. Even an empty range stops at the channel's next sequence."""
        stored = dict.fromkeys(CHANNELS, range(1, 1))
        for channel in self._channelsz("subs=1").get("channels", ()):
            next_seq = channel["last_seq"] + 1
            stored[channel["name"]] = range(next_seq - channel["msgs"], next_seq)
        stored.pop(CLOCK_CHANNEL, None)
        return stored

    def _channelsz(self, query: str) -> dict[str, Any]:
        reply = pages.fetch(f"{self._deployment.leader.url}/streaming/channelsz?{query}")
        if reply.status != 200:
            raise NotServingError(f"channelsz has status {reply.status}: {reply.text}")
        return json.loads(reply.text)

    async def tick(self) -> None:
        _check(await self._client.publish(CLOCK_CHANNEL, b"tick", timeout_s=DEADLINE_S))
        await asyncio.sleep(CLOCK_AGE_MS / 1000)  # polling any earlier would only waste CPU
        query = f"channel={CLOCK_CHANNEL}"
        await asyncio.to_thread(self._deployment.wait, lambda: not self._channelsz(query)["msgs"], "a message expires")

    async def settle(self) -> None:
        while True:
            before = self.stored()
            await self.tick()
            if self.stored() == before:
                return

    async def publish(self, counts: Mapping[str, int]) -> None:
        """Publish to each channel. Its refusal is final once the server has had the chance to make room."""
        stored = self.stored()
        waiting = {channel: [stored[channel].stop + offset for offset in range(counts[channel])] for channel in counts}
        await self._fill_all(waiting)
        await self.settle()
        while await self._fill_all(waiting):
            await self.settle()

    async def _fill_all(self, waiting: Mapping[str, list[int]]) -> int:
        return sum(await asyncio.gather(*(self._fill(channel, seqs) for channel, seqs in waiting.items())))

    async def _fill(self, channel: str, waiting: list[int]) -> int:
        """Publish and remove sequences from `waiting` until the channel is full, and return their number."""
        count = 0
        while waiting:
            answer = await self._client.publish(channel, _payload(channel, waiting[0]), timeout_s=DEADLINE_S)
            if FULL_TEXT in answer.error:
                break
            _check(answer)
            del waiting[0]
            count += 1
        return count

    async def work(self, workers: Mapping[str, Worker]) -> dict[str, frozenset[int]]:
        """Run each channel's worker, and return the sequences that it received."""
        subscriptions = {channel: await self._subscribe(channel, worker) for channel, worker in workers.items()}
        await self.settle()
        for channel, subscription in subscriptions.items():
            leave = self._client.unsubscribe if workers[channel].unsubscribes else self._client.close_subscription
            _check(await leave(subscription, timeout_s=DEADLINE_S))
        await self.settle()
        return {channel: frozenset(subscription.sequences) for channel, subscription in subscriptions.items()}

    async def read(self) -> dict[str, Observation]:
        """Observe the channels through a subscriber, so that only messages that arrive intact count as held."""
        stored = self.stored()
        observations = {}
        for channel in CHANNELS:
            reader = await self._subscribe(channel, Worker(name="", acks=False))
            await reader.wait_count(len(stored[channel]), timeout_s=DEADLINE_S)
            intact = [one.sequence for one in reader.received if one.data == _payload(channel, one.sequence)]
            observations[channel] = Observation(stored[channel].stop - 1, frozenset(intact))
        return observations

    async def _subscribe(self, channel: str, worker: Worker) -> RawSubscription:
        durable_name, _, queue_group = worker.name.partition(":")
        subscription = await self._client.subscribe(
            channel,
            start=pb.First if worker.starts_at_first else pb.NewOnly,
            durable_name=durable_name,
            queue_group=queue_group,
            auto_ack=worker.acks,
            ack_wait_s=ACK_WAIT_S,
            timeout_s=DEADLINE_S,
        )
        _check(subscription)
        return subscription


def _payload(channel: str, seq: int) -> bytes:
    return f"{channel}-{seq}".encode()


def _check(answer: pb.PubAck | pb.SubscriptionResponse | RawSubscription) -> None:
    if answer.error:
        raise NotServingError(f"a request was refused: {answer.error}")
