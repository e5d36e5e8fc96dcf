"""An operator who pauses and resumes services, and the rules that hold for them under any faults (B500).

- No server sends anything to a service between the reply to a pause and the next request to resume it.
- The node that serves the channel at the time of that request has the pause in its store.

The final checks of the run require that the service then acknowledges or gives up every message.
"""

import asyncio
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from server.broker.pauses import paused_services
from store.machine.state import Channel
from tests.support.checkers.history import Kind, Recording

from .violation import ViolationError

if TYPE_CHECKING:
    from .client import Link
    from .simulation import Simulation

PAUSES_S: Final = (0.05, 0.5, 3.0, 8.0)
"""The mean durations of a pause. The longest often includes the healing and the final failover."""

PAUSE_MAX_S: Final = 12.0


class Service(NamedTuple):
    channel: str
    name: str
    """The durable name, which is `<durable>:<group>` for a queue group."""

    @classmethod
    def of(cls, recording: Recording) -> Self:
        return cls(recording.channel, f"{recording.name}:q" if recording.kind is Kind.GROUP else recording.name)


class Pauses:
    """The pauses of one run, as the operator knows them from the replies."""

    def __init__(self, world: Simulation, random: Random) -> None:
        self._world = world
        self._random = random
        self.first_requested_ns: dict[str, int] = {}
        """When a pause was first requested on each channel."""
        self._confirmed: set[Service] = set()
        """The services that are certainly paused."""
        self._in_doubt: set[Service] = set()
        """The services with an unconfirmed resume, which may still arrive and end a later pause."""

    async def operate(self, link: Link) -> None:
        """Pause one service after another while the users are active, and leave none paused."""
        world, random = self._world, self._random
        while not world.users.is_over:
            await asyncio.sleep(random.uniform(0.2, 1.5))
            started = [one for one in world.history.recordings if one.kind is not Kind.PLAIN and one.events]
            if candidates := [one for one in started if not one.is_abandoned]:
                service = Service.of(random.choice(candidates))
                await self.pause(link, service)
                await asyncio.sleep(min(random.expovariate(1 / random.choice(PAUSES_S)), PAUSE_MAX_S))
                await self.resume(link, service)

        # A resume may have been lost, and a pause that timed out may take effect at any time.
        while True:
            for name in self.first_requested_ns:
                for service in [one for channel in self._served(name) for one in paused_services(channel)]:
                    await self.resume(link, Service(name, service))
            await asyncio.sleep(1.0)

    async def pause(self, link: Link, service: Service) -> bool:
        """Request a pause, and return whether it was confirmed."""
        self.first_requested_ns.setdefault(service.channel, self._world.time.now_ns)
        is_confirmed = await self._request(link, service, is_paused=True)
        if is_confirmed and service not in self._in_doubt:
            self._confirmed.add(service)
            self._world.counts["service pauses"] += 1
        return is_confirmed

    async def resume(self, link: Link, service: Service) -> None:
        if service in self._confirmed:
            self._confirmed.remove(service)
            if any(service.name not in paused_services(channel) for channel in self._served(service.channel)):
                self._world.time.fail(ViolationError("B500", f"the pause of {service} has ended without a resume"))
        if not await self._request(link, service, is_paused=False):
            self._in_doubt.add(service)

    def check_delivery(self, recording: Recording) -> None:
        """Check a delivery that a server passes to NATS."""
        if self._confirmed and (service := Service.of(recording)) in self._confirmed:
            self._world.time.fail(ViolationError("B500", f"{service} is sent a message while it is paused"))

    @staticmethod
    async def _request(link: Link, service: Service, *, is_paused: bool) -> bool:
        fields = {"channel": service.channel, "service": service.name, "paused": is_paused}
        return await link.command("change.durables.pause", **fields) is not None

    def _served(self, name: str) -> list[Channel]:
        """Return the channel of each leader that serves it. There is none during an election or a channel move."""
        groups = [group for group in self._world.groups if self._world.users.is_served(name, group)]
        leaders = [group.leader() for group in groups]
        return [leader.store.state.channels[name] for leader in leaders if leader.serves_clients]
