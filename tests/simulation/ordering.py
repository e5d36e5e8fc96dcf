"""Checks the order of deliveries to resumed durables (B284) and to queue groups with `single_active` (B480 to B484).

The checks see every delivery that a server passed to NATS, whether or not it arrived, so most rules hold under any
faults.

- B284, B455: a resumed durable is sent its pending messages in order and before new ones, also when reads are slow.
- B480: a queue group's deliveries without the redelivered flag are in order.
- B481: a successor gets no message before it has got all earlier unfinished ones, apart from NAK delays, its own
  in-progress requests, and trials. Like B284, this is checked until the leader changes.
- B483: another member gets a message only if the active one has left, or has not answered for an ack wait after a
  delivery. A fault on the links between clients and nodes excuses that, but a leader change, restart or move does not.
- B484: with MaxInflight 1, no message is sent before all earlier ones are acked or given up.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby, pairwise
from typing import TYPE_CHECKING, Final, NamedTuple
from unittest.mock import patch

from server.broker.delivery.clients.subscriber import Subscriber
from server.broker.delivery.redelivery.trials import Trials
from server.protocol.stan_pb2 import MsgProto
from tests.support.checkers.history import Acked, Calm, Leaving, Outcome, Recording, Requested

from .violation import ViolationError

if TYPE_CHECKING:
    from .simulation import Simulation

ROUND_TRIP_NS: Final = 250_000_000
"""More than the time that a delivery and its ack spend in a healthy network."""


class Sent(NamedTuple):
    """A delivery to a queue member."""

    at_ns: int
    member: str
    sequence: int
    redelivered: bool
    first_kept: int
    """The first unexpired sequence that the channel held at that time."""
    is_trial: bool
    """Whether the server sent the message as a suspect, which goes before all others (B455)."""


@contextmanager
def recorded_trials(trials: set[tuple[str, int]]) -> Iterator[None]:
    """Add the inbox and sequence of each suspect that a server sends to `trials`. No frame shows that it is one."""
    step = Trials.step

    def record(self: Trials, now_ns: int) -> tuple[Subscriber, list[int]] | None:
        if (trial := step(self, now_ns)) is not None:
            subscriber, seqs = trial
            trials.update((subscriber.record.inbox, seq) for seq in seqs)
        return trial

    with patch.object(Trials, "step", record):
        yield


class ResumeOrder:
    """Checks that one subscription of a durable is first sent each message in order, until the leader changes.

    Suspects go before the other messages, and have their own order (B455). A message request can postpone a message.
    """

    def __init__(self, world: Simulation, recording: Recording, inbox: str) -> None:
        self._world, self._recording, self._inbox = world, recording, inbox
        self._leader_changes = len(world.leader_changes)
        self._offered: set[int] = set()
        self._newest = {False: 0, True: 0}
        """The highest sequence that was sent, by whether it was a suspect."""

    def sent(self, payload: bytes) -> None:
        world, seq = self._world, MsgProto.FromString(payload).sequence
        if seq in self._offered or len(world.leader_changes) != self._leader_changes:
            return
        self._offered.add(seq)
        is_trial = (self._inbox, seq) in world.trials
        newest = self._newest[is_trial] = max(self._newest[is_trial], seq)
        requests = (one for one in self._recording.events if isinstance(one, Requested))
        if seq < newest and not any(one.sequence == seq for one in requests):
            text = f"{self._recording.name} of {self._recording.channel} is sent {newest} before {seq}"
            world.time.fail(ViolationError("B455" if is_trial else "B284", text))


class Ordering:
    """Checks the order of the deliveries to one queue group against the acks and requests of its members."""

    def __init__(self, world: Simulation, recording: Recording, sent: list[Sent]) -> None:
        self._world, self._recording, self._sent = world, recording, sent
        self._reliable = Calm.except_for(world.link_faults, before_ns=ROUND_TRIP_NS, after_ns=ROUND_TRIP_NS)
        self._left_ns = {one.member: one.at_ns for one in recording.events if isinstance(one, Leaving)}
        self._answers = [one for one in recording.events if isinstance(one, Acked | Requested)]
        self._done_ns = dict.fromkeys(world.jobs.given_up[recording.channel, recording.name], 0)
        """When each message was first acked or terminated, or 0 if it has a dead letter."""
        self._delayed_ns: dict[int, int] = {}
        """When a delay was first requested for each message. The delay outlasts a takeover (B464)."""
        for one in self._answers:
            if isinstance(one, Acked) or (one.action == "term" and one.outcome is not Outcome.ERROR):
                self._done_ns.setdefault(one.sequence, one.at_ns)
            elif one.is_delay and one.outcome is not Outcome.ERROR:
                self._delayed_ns.setdefault(one.sequence, one.at_ns)

    def check(self) -> None:
        """Raise ViolationError for the first broken rule."""
        for rule, text in (*self._check_sequence(), *self._check_takeovers()):
            raise ViolationError(rule, f"{self._recording.name} of {self._recording.channel}: {text}")

    def _unfinished_before(self, sent: Sent) -> set[int]:
        """Return the earlier messages that were neither acked nor given up at the time of a delivery."""
        earlier = range(self._world.retention.first_offered(self._recording, sent.first_kept), sent.sequence)
        return {seq for seq in earlier if self._done_ns.get(seq, sent.at_ns + 1) > sent.at_ns}

    def _check_sequence(self) -> Iterator[tuple[str, str]]:
        for before, one in pairwise(one for one in self._sent if not one.redelivered):
            if one.sequence <= before.sequence:
                yield "B480", f"{one} follows {before}"
        for one in self._sent if self._recording.max_in_flight == 1 else ():
            if unfinished := self._unfinished_before(one):
                yield "B484", f"{one} overtakes {sorted(unfinished)}"

    def _check_takeovers(self) -> Iterator[tuple[str, str]]:
        """Check each change of the active member. A *tenure* is a run of deliveries to the same member."""
        tenures = [list(run) for _, run in groupby(self._sent, lambda one: one.member)]
        for former, tenure in pairwise(tenures):
            left_ns = self._left_ns.get(former[0].member, 2**63)
            has_left = left_ns <= tenure[0].at_ns
            self._world.counts["takeovers" if has_left else "replacements"] += 1
            if not has_left and not self._may_seem_hung(former, tenure[0].at_ns):
                yield "B483", f"{tenure[0]} replaces a healthy member, whose last delivery was {former[-1]}"
            yield from self._check_pending_first(tenure, left_ns if has_left else former[-1].at_ns)

    def _check_pending_first(self, tenure: list[Sent], vacant_ns: int) -> Iterator[tuple[str, str]]:
        """Check that a new active member gets the pending messages first, unless the leader changes meanwhile."""
        end_ns = min((one for one in self._world.leader_changes if one > vacant_ns), default=2**63)
        offered: set[int] = set()
        for one in tenure:
            if one.sequence not in offered and one.at_ns < end_ns and not one.is_trial:
                skipped = self._unfinished_before(one) - offered - self._in_progress_at(one)
                if skipped := {seq for seq in skipped if self._delayed_ns.get(seq, 2**63) > one.at_ns}:
                    yield "B481", f"after the takeover at {tenure[0].at_ns}, {one} overtakes {sorted(skipped)}"
            offered.add(one.sequence)

    def _in_progress_at(self, sent: Sent) -> set[int]:
        """Return the messages that the receiver has reported in progress, which postpones them like a delay (B461)."""
        own = (one for one in self._answers if one.member == sent.member and one.at_ns <= sent.at_ns)
        requests = (one for one in own if isinstance(one, Requested) and one.outcome is not Outcome.ERROR)
        return {one.sequence for one in requests if one.action == "in_progress"}

    def _may_seem_hung(self, tenure: list[Sent], end_ns: int) -> bool:
        """Whether the server may have heard nothing from a member for an ack wait after a delivery (B482).

        The gap must last until the member's last delivery. Leader changes, restarts and moves do not excuse a
        replacement.
        """
        wait_ns, last_ns = self._recording.ack_wait_ns, tenure[-1].at_ns
        if not self._reliable.covers(last_ns - wait_ns, end_ns):
            return True
        own = [one for one in self._answers if one.member == tenure[0].member]
        own = [one for one in own if isinstance(one, Acked) or one.outcome is Outcome.OK]
        for sent in tenure:
            later = [one for one in own if sent.at_ns <= one.at_ns <= end_ns]
            final = (one for one in later if isinstance(one, Acked) or one.action != "in_progress")
            answered_ns = next((one.at_ns for one in final if one.sequence == sent.sequence), end_ns)
            times = [sent.at_ns, *(one.at_ns for one in later if one.at_ns < answered_ns), answered_ns]
            if any(b - a >= wait_ns - ROUND_TRIP_NS and b >= last_ns - ROUND_TRIP_NS for a, b in pairwise(times)):
                return True
        return False
