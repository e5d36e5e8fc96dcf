"""Seeds in which commits are slow and neither traffic nor expiry ever pauses.

The other seeds stop their clients before they require a recovery, so a step that waits for a quiet moment passes them.
Here every start, promotion, leadership transfer, shutdown and copy has a deadline while the load continues (R21).
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from itertools import count, permutations
from random import Random
from typing import Final, Self

from server.config.models.channel_limits import ChannelLimits
from server.protocol.stan_pb2 import MsgProto
from tests.support.checkers.history import Kind
from tests.support.clocks import speeds

from .client import Client, Subscription
from .host import EPOCH_NS, Host, Process
from .profile import Profile
from .reads import ReadSpeed
from .scenarios import Scenario
from .violation import ViolationError

MAX_AGE_S: Final = 12
"""The `max_age` of the channels. It exceeds `SERVICE_S`, so that expiry cannot end during an outage that is allowed."""

SERVICE_S: Final = 8.0
STOP_S: Final = 6.0
REJOIN_S: Final = 20.0

DOWNTIME_S: Final = 4.0
EXPIRY_LAG_S: Final = 2.0
"""How long after its expiry a message may still be sent (B328). It is less than `DOWNTIME_S`."""


class _Viewer(Subscription):
    def _arrived(self, payload: bytes) -> None:
        message = MsgProto.FromString(payload)
        age_s = (EPOCH_NS + self._client.network.sent_ns - message.timestamp) / 1e9
        if age_s > MAX_AGE_S + EXPIRY_LAG_S:
            self._time.fail(ViolationError("B328", f"message {message.sequence} is sent at an age of {age_s:.1f} s"))
        super()._arrived(payload)


class Steady(Scenario):
    """A cluster under constant load. The methods that `Profile.faults` can name each require one recovery."""

    def __enter__(self) -> Self:
        super().__enter__()
        limits = self.group.options_of(next(iter(self.hosts.values()))).limits
        channels = limits.channels | {"events.>": ChannelLimits(max_age_ns=MAX_AGE_S * 10**9)}
        self.group.settings["limits"] = limits.model_copy(update={"channels": channels, "max_channels": 0})
        return self

    def run(self) -> None:
        """Run the events of the profile under load, and check the result."""
        self.load(MAX_AGE_S)
        for name in self.profile.faults:
            self.note(f"-- {name}")
            self.counts[name] += 1
            getattr(self, name)()
            self.wait(self.random.random())
        self.finish()

    def load(self, seconds: float) -> None:
        """Form the cluster, start the traffic, and wait for `seconds`."""
        for source, destination in permutations(self.hosts, 2):
            self.network.slow(source, destination, self.profile.round_trip_s / 2)
        self.form()
        self.loop.start(self._publish(Client(self, "steady", is_judged=False)))
        self.wait(seconds)

    async def _publish(self, client: Client) -> None:
        for number in count():
            if self.users.is_over:
                return
            await client.connect()
            client.publish(f"events.{number % self.profile.steady_channels}")
            await asyncio.sleep(1 / self.profile.steady_rate)

    def finish(self) -> None:
        """Stop the traffic, and run the final checks once every message has expired."""
        self.users.is_over = True
        channels = self.serving().store.state.channels
        self.settle(
            lambda: next((f"{name} is not empty" for name in channels if "." in name and channels[name].count), "")
        )
        super().finish()

    # ---- requirements

    def require(self, is_over: Callable[[], object], text: str, within_s: float) -> None:
        if not self.time.run_until(is_over, self.time.now + within_s):
            raise ViolationError("R21", f"under steady load, {text} within {within_s} s: {self.group}")

    def require_service(self, former: Process) -> None:
        """Require that another process than `former` serves, and that it withholds the expired messages."""
        self.require(
            lambda: (leader := self.leader()) not in (None, former) and leader.serves_clients,
            "no new leader served",
            SERVICE_S,
        )
        self.require(self.loop.start(self._use()).done, "a new client was not served", SERVICE_S)

    async def _use(self) -> None:
        client = Client(self, f"user{next(self.numbers)}", is_judged=False)
        while not client.is_connected:
            await client.connect()
            await _Viewer(client, self.record("events.0", Kind.PLAIN)).open()
        await self._probe(client)
        await client.close()

    def require_exit(self, process: Process, within_s: float = STOP_S) -> None:
        self.require(lambda: process.loop.is_dead, f"{process.host.node_id} did not exit", within_s)

    def require_return(self, host: Host) -> None:
        """Start a host, and require that it becomes a member that is ready."""
        self.start(host)
        process = host.process
        self.require(lambda: process.is_member and not process.unready, f"{host.node_id} was not ready", REJOIN_S)

    # ---- events

    def follower(self) -> Process:
        return self.process(self.random.choice(self.others(self.serving().host.node_id)))

    def crash_all(self) -> None:
        leader = self.serving()
        for process in self.group.running():
            process.kill()
        self.wait(DOWNTIME_S)
        for host in self.hosts.values():
            self.group.start(host)
        self.require_service(leader)

    def crash_leader(self) -> None:
        (leader := self.serving()).kill()
        self.require_service(leader)
        self.require_return(leader.host)

    def give_way(self) -> None:
        (leader := self.serving()).give_way()
        self.require_service(leader)

    def stop_leader(self) -> None:
        (leader := self.serving()).stop()
        self.require_exit(leader)
        self.group.start(leader.host)
        self.require_service(leader)
        self.require_return(leader.host)

    def stop_follower(self) -> None:
        """Stop a follower whose disk is so slow that each journal write finds new entries waiting."""
        follower = self.follower()
        speed = follower.host.speed
        usual_s, speed.base_s = speed.base_s, 0.4
        self.wait(1.0)
        follower.stop()
        self.require_exit(follower)
        speed.base_s = usual_s
        self.wait(DOWNTIME_S)
        self.require_return(follower.host)

    def replace_follower(self) -> None:
        (follower := self.follower()).kill()
        self.group.wipe(follower.host)
        self.wait(DOWNTIME_S)
        self.require_return(follower.host)


def draw(seed: int, node_counts: tuple[int, ...] = (), _weather: str = "") -> Profile:
    """Return the profile of a seed. Either the network or the disks make its commits slow."""
    random = Random(f"steady {seed}")
    choice = random.choice
    node_counts = node_counts or choice(((1,), (3,), (3,), (3,), (5,), (3, 1)))
    events = ["crash_all", "stop_leader"]
    round_trip_s = 0.0
    if node_counts[0] > 1:
        events += ["crash_leader", "give_way", "stop_follower", "replace_follower"]
        round_trip_s = choice((0.0, 0.08, 0.16, 0.16))
    profile = Profile(
        node_counts=node_counts,
        weather="rough",
        faults=tuple(random.sample(events, 2)),
        round_trip_s=round_trip_s,
        disk_s=(0.001, 0.02) if round_trip_s else (0.05, 0.1),
        steady_channels=choice((1, 20, 200)),
        steady_rate=choice((20, 50, 100)),
        trailing_entries=choice((3, 1000)),
        clock_cost_s=choice((0.0, 0.0, 0.0002)),
        speeds=speeds.draw(seed),
    )
    return choice((profile, replace(profile, reads=ReadSpeed(miss=1.0, delay_s=0.002), tail_max_bytes=0)))
