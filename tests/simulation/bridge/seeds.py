"""Runs one seed of the JetStream bridge: random operator actions under faults, then healing and a status check."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from tests.simulation.client import SUBJECTS, Client, Subscription
from tests.simulation.profile import Profile, with_reads
from tests.support.checkers.history import Kind
from tests.support.clocks import speeds

from .checker import NAME
from .site import ROUTES
from .world import SOURCE, World

NODE_FAULTS: Final = ("crash", "crash_leader", "crash_at_moment", "stop", "give_way", "pause", "isolate", "reconnect")
JETSTREAM_FAULTS: Final = ("outage", "lost_tail", "cut", "lossy_link")


def draw(seed: int, node_counts: tuple[int, ...] = (), weather: str = "") -> Profile:
    """Return the profile of a seed. Faults are injected only if `weather` is "rough"."""
    random = Random(f"bridge {seed}")
    drawn_counts = random.choices(((1,), (3,), (1, 1), (3, 1)), (9, 4, 6, 1))[0]
    profile = Profile(
        node_counts=node_counts or drawn_counts,
        weather=weather or "rough",
        places=(0.0, random.choice((0.0005, 0.005, 0.05))),
        speeds=speeds.draw(seed),
        busy_s=30.0,
        faults=tuple(one for one in NODE_FAULTS if random.random() < 0.3),
        fault_interval_s=random.choice((5.0, 15.0)),
        burst_interval_s=random.choice((0.5, 2.0, 6.0)),
        command_interval_s=random.choice((0.3, 1.0)),
        remove_acked=random.random() < 0.25,
    )
    if seed % 4 == 3:
        full_msgs, full_bytes = random.choice(((8, 0), (30, 0), (0, 3000)))
        profile = replace(profile, remove_acked=True, full_msgs=full_msgs, full_bytes=full_bytes)
    return with_reads(profile, seed)


class Seed(World):
    """One random run, with its own selection of operator actions and JetStream faults."""

    def run(self) -> None:
        if self.profile.refuses:
            self._run_queue()
        else:
            self._run_channel()
        self.counts["messages"] = len(self.checker.ledger.sent)

    def _run_channel(self) -> None:
        random = self.random
        if random.random() < 0.15:
            self.create_stream(max_msgs=random.choice((-1, 5)))
            self.restart(SOURCE)
        if len(self.groups) > 1 and random.random() < 0.2:
            self.groups[1].jetstream = self.other_site.accept
        self.form()
        self.catch_up()
        self._be_busy(self._steps(), JETSTREAM_FAULTS, self._consume() if self.profile.remove_acked else None)
        self.catch_up()
        self.publish(1)
        self.catch_up()
        self.verify()

    def _run_queue(self) -> None:
        """Run a queue that refuses publishes, and whose only worker has moved. It must finish every accepted job."""
        choice = self.random.choice
        self.form()
        self.leave_durable(ack_share=0.0)
        self.publish(3)
        self.move_durable()
        self.until(lambda: self.checker.timeline.moved, "the durable did not move", 30.0)

        def switch() -> None:
            self.has_applications |= self.move_publishers()

        steps = [self.status, self.move, self._work, self._work, lambda: self.publish(choice((1, 5)), 0.01)]
        if self.random.random() < 0.5:  # after the switch, what JetStream loses may be the only copy
            self._be_busy([*steps * 3, switch], ("outage", "cut", "lossy_link"))
        else:
            self._be_busy(steps, JETSTREAM_FAULTS)
        self.drain()

    def _be_busy(
        self, steps: list[Callable[[], object]], faults: tuple[str, ...], consume: Coroutine | None = None
    ) -> None:
        """Take random `steps` under faults, of which JetStream gets some of `faults`. Then heal everything."""
        random, profile = self.random, self.profile
        tasks = [self.loop.create_task(one) for one in (self._publish(), self._supervise(), consume) if one]
        if profile.weather == "rough":
            tasks += [self.loop.create_task(self._disrupt(one)) for one in faults if random.random() < 0.45]
            for group in self.groups:
                group.faults.begin()

        end = self.time.now + profile.busy_s
        while self.time.now < end:
            random.choice(steps)()
            self.wait(random.choice((0, 1, 2)) * random.expovariate(1 / profile.command_interval_s))
            self.checker.check()

        self.note("-- heal")
        for task in tasks:
            task.cancel()
        self.network.heal()
        for group in self.groups:
            group.faults.heal()
        self.wait(1.0)

    def _work(self) -> None:
        self.work(self.random.choice((1, 5, 1000)), self.random.choice((0.7, 1.0)))

    def _steps(self) -> list[Callable[[], object]]:
        choice, backups = self.random.choice, []
        kinds = (
            [lambda: self.reload(choice((0, 2, 10)), choice((0, 0, 3)), choice((0, 1, 3)), choice((0, 0, 600)))],
            [lambda: self.purge(choice((0, 3)))],
            [self.delete],
            [self.reverse],
            [lambda: backups.pop()() if backups else backups.append(self.back_up())],
            [lambda: self.leave_durable(choice((0.0, 0.7, 1.0))), self.move_durable, self._work],
            [self.verify],
        )
        if self.profile.remove_acked:  # only acks remove messages, so that the checker can check every removal
            kinds = kinds[2:]
        always = [self.status, lambda: self.publish(choice((1, 5)), choice((0.0, 0.01))), self.move]
        return always + [step for steps in kinds if self.random.random() < 0.6 for step in steps]

    async def _supervise(self) -> None:
        """Restart the nodes that a fault has left down, because some steps wait for a leader."""
        while True:
            await asyncio.sleep(10.0)
            for group in self.groups:
                for host in group.hosts.values():
                    group.restart(host)

    async def _publish(self) -> None:
        client = Client(self, "publisher", is_judged=False)
        while True:
            await self.send(client, self.random.choice((1, 1, 3, 8)))
            await asyncio.sleep(self.random.expovariate(1 / self.profile.burst_interval_s))

    async def _consume(self) -> None:
        """Acknowledge everything with a durable. It subscribes repeatedly, because deletions and restores remove it."""
        client, recording = Client(self, "consumer", is_judged=False), self.record(NAME, Kind.DURABLE)
        while True:
            await client.connect()
            subscription = Subscription(client, recording)
            await subscription.open()
            await asyncio.sleep(self.random.uniform(0.5, 3.0))
            await subscription.end(SUBJECTS.close)
            await asyncio.sleep(self.random.random())

    async def _disrupt(self, fault: str) -> None:
        """Inject one kind of fault into JetStream repeatedly, until the task is cancelled."""
        random, site = self.random, self.site
        while True:
            await asyncio.sleep(random.expovariate(1 / 12))
            self.note(f"-- {fault}")
            self.counts["JetStream faults"] += 1
            if fault == "cut":
                heal = site.network.cut(random.sample(ROUTES, random.randint(1, 2)))
            elif fault == "lossy_link":
                site.loss, heal = random.choice((0.05, 0.3)), partial(setattr, site, "loss", 0.0)
            else:
                site.crash(random.choice((1, 3, 10)) * (fault == "lost_tail"), with_leaf=random.random() < 0.5)
                heal = site.start
            try:
                await asyncio.sleep(random.choice((0.2, 1.0, 4.0, 12.0)))
            finally:
                heal()
