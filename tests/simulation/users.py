"""The random workload: publishers, short-lived clients, subscribers that come and go, and operators."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from tests.support.checkers.history import Ended, Kind, Recording

from .client import SUBJECTS, Client, Link, Subscription
from .worker import Worker

if TYPE_CHECKING:
    from .group import Group
    from .simulation import Simulation

PUBLISHES_MAX: Final = 100
"""The most messages that one publisher sends, which bounds the cost of a seed."""

VISITS_MAX: Final = 12
"""The number of short-lived connections."""

POISON_MAX: Final = 2
"""The most poison messages that one publisher sends. Each may delay a subscriber for several ack waits."""

HANG_SHARE: Final = 0.03
"""The probability that a member of a queue group with `single_active` begins to hang, per quarter of a second."""


class Users:
    """The clients and operators of a run.

    They are active until `is_over` is set, and subscribers then receive the rest.
    """

    def __init__(self, world: Simulation) -> None:
        self._world, self._random, self._profile = world, world.random, world.profile
        self.is_over = False
        self.dead_viewers: list[Client] = []
        self._rush = asyncio.Event()
        """The event that wakes the publishers, so that messages are in flight during a channel move."""

    def begin(self) -> None:
        world, random, run = self._world, self._random, self._world.loop.start
        for number in range(self._profile.publishers):
            run(self._publish(self._client(f"p{number}"), self._profile.channels))
        if self._profile.weather == "planned":
            run(self._publish_from_afar())
        if random.random() < 0.3 * len(world.groups):
            run(self._visit())
        groups: dict[str, Recording] = {}
        for number in range(self._profile.subscribers):
            channel = random.choice(self._profile.channels)
            # A dead letter identifies its subscriber only by the durable name.
            kind = random.choice((Kind.DURABLE, Kind.GROUP, Kind.DURABLE if channel == "jobs" else Kind.PLAIN))
            if kind is Kind.GROUP and channel not in groups:
                groups[channel] = self._recording(channel, kind)
            client = self._client(f"s{number}")
            client.handler_s = self._profile.handlers_s[number % len(self._profile.handlers_s)]
            run(self._subscribe(client, channel, kind, groups[channel] if kind is Kind.GROUP else None))
        if self._profile.single_active:
            channel = next(iter(groups), self._profile.channels[-1])
            group = groups.get(channel) or self._recording(channel, Kind.GROUP)
            for number in range(2):
                run(self._subscribe(self._client(f"w{number}"), channel, Kind.GROUP, group))
        for channel in self._profile.channels:
            if channel in self._profile.queues:
                self._begin_queue(channel)
        if random.random() < 0.4:
            run(self._publish(Client(world, "scratch-p", is_judged=False), ("scratch",)))
            run(self._subscribe(Client(world, "scratch-s", is_judged=False), "scratch", Kind.DURABLE, None))
            run(self._damage(Link(world, "vandal")))
        if "limited" in self._profile.channels:
            run(self._purge(Link(world, "janitor"), "limited", 2 * self._profile.command_interval_s))
        for number in range(random.randint(1, 2) * (len(world.groups) > 1 and self._profile.weather != "planned")):
            run(self._move(Link(world, f"mover{number}")))
        if self._profile.has_pauses:
            run(world.pauses.operate(Link(world, "on-call")))

    def _begin_queue(self, channel: str) -> None:
        """Start the further services, the dead viewer and the operators of a work queue. Some start late."""
        world, random, profile, run = self._world, self._random, self._profile, self._world.loop.start
        for name, kind in (profile.named or {"": random.choice((Kind.DURABLE, Kind.GROUP))}).items():
            shared = self._recording(channel, kind, name) if name else None
            delay_s = random.choice((0.0, 0.2, 0.8)) * random.random() * profile.busy_s
            for _ in range(random.randint(1, 2) if name and kind is Kind.GROUP else 1):
                run(self._subscribe(self._client(f"q{next(world.numbers)}"), channel, kind, shared, delay_s))
        if random.random() < (0.6 if profile.refuses else 0.2):
            run(self.view(channel, random.random() * profile.busy_s))
        if random.random() < 0.2:
            run(self._purge(Link(world, f"janitor-{channel}"), channel, profile.busy_s / 2))
        run(self._remove_abandoned(Link(world, f"sweeper-{channel}"), channel))

    def _client(self, name: str, *, is_judged: bool = True) -> Client:
        """Return a client with random reply inboxes and timeouts.

        Some wait long enough to keep working over slow routes.
        """
        client = Client(self._world, name, is_judged=is_judged)
        client.renews_ack_inbox = self._random.random() < 0.3
        client.request_s += self._random.choice((0, 2)) * self._profile.lag_max_s
        return client

    async def _publish_from_afar(self) -> None:
        """Publish steadily, at the longest round trip that a planned leader change covers (B467)."""
        client = self._client("distant")
        client.server = "distant"
        await asyncio.sleep(0.5)  # the leader's subscriptions have yet to reach that NATS server
        await client.connect()
        while await self._pause(0.1):
            client.publish(self._profile.channels[0])

    async def _visit(self) -> None:
        """Act as a short-lived client that repeatedly connects, publishes and closes, often with a new client ID."""
        random, client = self._random, None
        for number in range(VISITS_MAX):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._rush.wait(), random.expovariate(1 / self._profile.burst_interval_s))
            if self.is_over:
                return
            if client is None or random.random() < 0.5:
                client = self._client(f"v{number}", is_judged=random.random() < 0.7)
            await client.connect()
            for _ in range(random.randint(1, 3)):
                client.publish(random.choice(self._profile.channels))
            while client.open and client.is_judged:
                await asyncio.sleep(0.02)
            await client.close()

    async def _pause(self, mean_s: float) -> bool:
        """Wait for a random time, and return whether users are still active."""
        await asyncio.sleep(self._random.expovariate(1 / mean_s))
        return not self.is_over

    async def _publish(self, client: Client, channels: tuple[str, ...]) -> None:
        """Publish in bursts, within which messages follow each other at once or after some milliseconds."""
        random, profile, left, poison_left = self._random, self._profile, PUBLISHES_MAX, POISON_MAX
        while left > 0 and not self.is_over:
            await client.connect()
            count, gap_s = random.choice((1, 1, 3, 10)), random.choice((0.0, 0.002))
            if self._rush.is_set():
                count, gap_s = 12, random.choice((0.001, 0.004)) + max(profile.places)
            for _ in range(count):
                channel, left = random.choice(channels), left - 1
                is_poison = channel in ("jobs", "scratch") and poison_left > 0 and random.random() < 0.2
                poison_left -= is_poison
                padding_max = min(
                    profile.padding_max_bytes, profile.max_payload - 1000 if random.random() < 0.1 else 5000
                )
                if client.is_connected:
                    client.publish(channel, random.randrange(padding_max), is_poison=is_poison)
                if gap_s:
                    await asyncio.sleep(gap_s)
            self._rush.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._rush.wait(), random.expovariate(1 / profile.burst_interval_s))

    def _recording(self, channel: str, kind: Kind, name: str = "") -> Recording:
        window = self._random.choice((1, 5, 1000))
        recording = self._world.record(channel, kind, name, max_in_flight=window, ack_wait_s=self._profile.ack_wait_s)
        if kind is Kind.DURABLE and self._keeps_jobs(channel) and self._random.random() < 0.4:
            self._world.jobs.new_only.add(recording.name)
        return recording

    def _keeps_jobs(self, channel: str) -> bool:
        return channel in self._profile.queues and channel != "limited"

    def _is_unlisted(self, recording: Recording) -> bool:
        """Whether `keep_for` omits a durable, which then gives up its jobs when it unsubscribes (B477)."""
        return bool(self._profile.named) and recording.name not in self._profile.named

    def _ack_delay(self) -> float:
        """Return the time that a handler takes. Occasionally it exceeds the ack wait."""
        is_late = not self.is_over and self._random.random() < 0.05
        return is_late * self._random.uniform(0.0, 1.5 * self._profile.ack_wait_s)

    async def _subscribe(
        self, client: Client, channel: str, kind: Kind, shared: Recording | None, delay_s: float = 0.0
    ) -> None:
        """Subscribe and leave repeatedly. Without a `shared` recording, an unsubscribe may be followed by a new one."""
        random, time = self._random, self._world.time
        recording = shared or self._recording(channel, kind)
        if delay_s:
            await asyncio.sleep(delay_s)
        while not (self.is_over and channel == "scratch"):
            await client.connect()
            subscription = Worker(client, recording, self._ack_delay)
            await subscription.open()
            end = time.now + random.expovariate(1 / self._profile.stay_s)
            is_ordered = kind is Kind.GROUP and self._profile.single_active
            while client.is_connected and (self.is_over or time.now < end):
                if is_ordered and not self.is_over and random.random() < HANG_SHARE:
                    subscription.hung_until = time.now + random.uniform(0.5, 3.0) * self._profile.ack_wait_s
                await asyncio.sleep(0.25)
            if is_ordered and client.is_connected and random.random() < 0.4:
                await self._crash(subscription)
                continue
            subject = random.choice((SUBJECTS.close, SUBJECTS.close_subscription, SUBJECTS.unsubscribe))
            if self._keeps_jobs(channel) and random.random() < 0.4:
                subject = SUBJECTS.unsubscribe
            if shared and shared.name not in self._profile.named and subject == SUBJECTS.unsubscribe:
                subject = SUBJECTS.close_subscription  # the last member could remove the queue group
            if subject == SUBJECTS.unsubscribe and client.is_connected and self._is_unlisted(recording):
                self._world.jobs.removed_ns.setdefault(recording.name, time.now_ns)
            await subscription.end(subject)
            has_unsubscribed = subject == SUBJECTS.unsubscribe and client.is_connected
            if not shared and (kind is Kind.PLAIN or subject == SUBJECTS.unsubscribe):
                recording = self._next_recording(recording)
            if has_unsubscribed and kind is Kind.DURABLE and self._keeps_jobs(channel) and random.random() < 0.8:
                await client.close()
                client.name += "n"
                self._world.counts["returns as another client"] += bool(recording.events)
            await asyncio.sleep(random.random() * 0.5)

    def _next_recording(self, left: Recording) -> Recording:
        """Replace a subscriber that has unsubscribed. A service with unfinished jobs usually returns instead (B477)."""
        jobs, left.is_abandoned = self._world.jobs, True
        if (
            left.kind is not Kind.PLAIN
            and self._keeps_jobs(left.channel)
            and not self._is_unlisted(left)
            and isinstance(left.events[-1], Ended)
            and not all(jobs.is_finished(left, seq) for seq in jobs.owed(left))
            and self._random.random() < 0.8
        ):
            self._world.counts["returns after an unsubscribe"] += 1
            left.is_abandoned = False
            return left
        return self._recording(left.channel, left.kind)

    async def view(self, channel: str, seconds: float) -> None:
        """Read a channel for a while, and then die without notifying the server, as when a terminal is closed."""
        client, recording = self._client(f"viewer-{channel}"), self._world.record(channel, Kind.PLAIN)
        end = self._world.time.now + seconds
        await client.connect()
        await (viewer := Subscription(client, recording)).open()
        await asyncio.sleep(end - self._world.time.now)
        viewer.crash()
        recording.is_abandoned = True
        self.dead_viewers.append(client)
        self._world.counts["dead viewers"] += 1

    async def _crash(self, worker: Worker) -> None:
        """Kill a worker's process, and wait for its restart."""
        world, seconds = self._world, self._random.uniform(0.0, 3.0 * self._profile.ack_wait_s)
        world.counts["worker crashes"] += 1
        world.disturb(world.time.now, world.time.now + seconds)
        worker.crash()
        await asyncio.sleep(seconds)

    async def _remove_abandoned(self, link: Link, channel: str) -> None:
        """Remove the durables of the services that have left for good, which discards their unfinished jobs."""
        world = self._world
        while True:
            await asyncio.sleep(1.5)
            if abandoned := {one.name for one in world.jobs.services(channel) if one.is_abandoned}:
                for one in (await link.command("read.durables.all", channel=channel) or {}).get("durables", ()):
                    if one["durable"] in abandoned:
                        world.counts["durable removals"] += 1
                        world.jobs.removed_ns.setdefault(one["durable"], world.time.now_ns)
                        await link.command("change.durables.remove", channel=channel, id=one["id"])

    async def _move(self, link: Link) -> None:
        """Move channels back and forth. Some moves are cancelled, and some are reversed as soon as they finish."""
        world, random, profile = self._world, self._random, self._profile
        channels = [one for one in profile.channels if one != "jobs" or profile.has_global_dead_letters]
        channels += ["dead.jobs"] * ("jobs" in profile.channels and not profile.refuses)  # it has no consumer
        if not channels:
            return
        while await self._pause(profile.command_interval_s):
            channel = random.choice(channels)
            donor, recipient = world.groups if self.is_served(channel, world.groups[0]) else world.groups[::-1]
            if profile.lag_max_s and random.random() < 0.3:
                donor.faults.slow_routes()
            self._rush.set()
            await link.command("change.channels.move", channel=channel, to=recipient.name)
            sequel = random.choices(("none", "cancel", "reverse"), (3, 1, 1))[0]
            if sequel == "cancel":
                await self._pause(random.choice((0.01, 0.2)))
            end = world.time.now + 3.0
            while sequel == "reverse" and not self.is_served(channel, recipient) and world.time.now < end:
                await asyncio.sleep(0.02)
            if sequel != "none" and not self.is_over:
                self._rush.set()
                await link.command("change.channels.move", channel=channel, to=donor.name)

    @staticmethod
    def is_served(channel: str, group: Group) -> bool:
        leader = group.leader()
        if leader is None:
            return False
        state = leader.store.state
        return (
            channel in state.channels
            and channel not in state.arriving
            and state.homes.get(channel, group.name) == group.name
        )

    async def _purge(self, link: Link, channel: str, interval_s: float) -> None:
        purged_to = self._world.jobs.purged_to
        while await self._pause(interval_s):
            found = await link.command("read.channels", channel=channel, keep=self._random.choice((0, 3, 20)))
            for one in (found or {}).get("channels", ()):
                purged_to[channel] = max(purged_to[channel], one["first_kept"])
                self._world.jobs.purges[channel].append((self._world.time.now_ns, one["first_kept"]))
                await link.command("change.channels.purge", channel=channel, id=one["id"], first=one["first_kept"])

    async def _damage(self, link: Link) -> None:
        """Send the destructive commands, for the channel `scratch` and its clients."""
        random, command = self._random, partial(link.command, channel="scratch")
        while await self._pause(self._profile.command_interval_s):
            match random.randrange(5):
                case 0:
                    for one in (await command("read.channels") or {}).get("channels", ()):
                        await command("change.channels.delete", id=one["id"], close_clients=True)
                case 1:
                    await link.command("change.clients.close", client=random.choice(("scratch-p", "scratch-s")))
                case 2:
                    await command("change.dead_letters.replay", channel="dead.scratch")
                case 3:
                    await command("change.messages.copy", channel="jobs", target="scratch")
                case _:
                    for one in (await command("read.durables.all") or {}).get("durables", ()):
                        if random.random() < 0.5:
                            await command("change.durables.remove", id=one["id"])
                        else:
                            end = (await command("read.messages", count=0) or {}).get("end", 0)
                            sequence = random.choice((1, end + 1))
                            await command("change.durables.reset", id=one["id"], to="sequence", value=sequence)
