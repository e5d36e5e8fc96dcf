"""A subscriber that sends `in_progress`, `nak` and `term` at random (B460 to B464)."""

import asyncio
import json
from typing import Final

from server.protocol import stan_pb2 as pb
from server.protocol.responses import OUTCOME_UNKNOWN
from tests.support.checkers.history import Acked, Outcome, Recording, Requested

from .client import SUBJECTS, Subscription
from .violation import ViolationError

NEVER_NS: Final = 2**62


class Worker(Subscription):
    """A subscriber that answers a share of its deliveries with message requests, some late or for other messages."""

    hung_until = 0.0
    """The time before which no handler runs, although the client answers heartbeats."""

    def _handle(self, message: pb.MsgProto) -> None:
        world = self._client.world
        if world.time.now < self.hung_until:
            world.time.at(self.hung_until + 0.001, self._handle, message)
        elif (
            world.profile.request_share
            and not world.users.is_over
            and world.random.random() < world.profile.request_share
        ):
            world.loop.start(self._work(message))
        else:
            super()._handle(message)

    async def _work(self, message: pb.MsgProto) -> None:
        random, seq, ack_wait_s = self._client.world.random, message.sequence, self._recording.ack_wait_ns / 1e9
        for _ in range(random.choice((0, 0, 0, 1, 5))):
            await asyncio.sleep(ack_wait_s / 3)
            await self.request("in_progress", seq)
        await asyncio.sleep(self._ack_delay())
        match random.randrange(6):
            case 0 | 1:
                await self.request("nak", seq, random.choice((0.0, 0.0, 0.6, 2.0)) * ack_wait_s)
                return
            case 2:
                await self.request("term", seq)
                return
            case 3:  # the next message may be unsent, acknowledged, or with another queue member
                await self.request("in_progress", seq + 1)
            case 4:
                if await self._ask(action="term", sequence=seq, client="p0") is Outcome.OK:
                    self._time.fail(ViolationError("B460", f"a publisher terminated {seq} of {self._recording.name}"))
        super()._handle(message)

    async def request(self, action: str, seq: int, delay_s: float = 0.0) -> None:
        """Send a request about a message, and record it with its outcome."""
        if not self._ack_inbox:
            return
        now_ns, ack_wait_ns = self._time.now_ns, self._recording.ack_wait_ns
        wait_ns = {"in_progress": ack_wait_ns, "nak": round(delay_s * 1e9), "term": NEVER_NS}[action]
        request = Requested(now_ns, self._inbox, seq, action, now_ns + wait_ns)
        self._recording.add(request)
        request.outcome = await self._ask(action=action, sequence=seq, delay=delay_s, client=self._client.name)
        request.replied_ns = self._time.now_ns

    async def _ask(self, **fields: object) -> Outcome:
        world = self._client.world
        payload = json.dumps(fields | {"channel": self._recording.channel, "inbox": self._inbox})
        world.note(f"{self._recording.name} sends {payload}")
        reply = await self._client.ask(SUBJECTS.ping, payload.encode())
        is_unknown = reply is None or OUTCOME_UNKNOWN.encode() in reply
        outcome = Outcome.UNKNOWN if is_unknown else Outcome.OK if "ok" in json.loads(reply) else Outcome.ERROR
        world.counts[f"{fields['action']} {outcome}"] += 1
        return outcome


def _terminated(recording: Recording, *outcomes: Outcome) -> set[int]:
    requests = (one for one in recording.events if isinstance(one, Requested))
    return {one.sequence for one in requests if one.action == "term" and one.outcome in outcomes}


def dropped(recording: Recording) -> set[int]:
    """Return the messages that `term` may have ended without a dead letter."""
    return set() if recording.channel == "jobs" else _terminated(recording, Outcome.OK, Outcome.UNKNOWN)


def check_terminated(recording: Recording, purged_to: int) -> None:
    """Check that each confirmed `term` left a dead letter, unless the message was also acked or purged (B463)."""
    acked = {one.sequence for one in recording.events if isinstance(one, Acked)} | {*range(purged_to)}
    if lost := _terminated(recording, Outcome.OK) - dropped(recording) - acked - dict(recording.dead_letters).keys():
        raise ViolationError("B463", f"{recording.name} terminated {sorted(lost)}, which have no dead letters")
