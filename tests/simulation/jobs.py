"""Checks that every job with a PubAck is finished by each service, or is a dead letter, or an operator discarded it.

A *service* is a durable or a durable queue group of a work queue. What it is owed follows from the configuration and
from what clients saw, never from the server's consumers. The log supplies only sequences and dead letters.

- A service in `keep_for` is owed every job (B476).
- Any other is owed the jobs from its first subscription or delivery on. An unsubscribe with unfinished jobs ends that
  only if `keep_for` lists other names (B477).
- Some service must finish each job, even if all of them ask only for new messages (B473).
- A purge discards jobs for all services, and the removal of a durable discards them for that service.

The rule `lost job` is checked at the end, after every missing service has started.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from tests.support.checkers.history import Acked, Kind, Leaving, Opened, Outcome, Publish, Recording, Requested

from .violation import ViolationError

if TYPE_CHECKING:
    from .simulation import Simulation

END_NS: Final = 2**62


class Jobs:
    """The application's view of the work queues (B470, B473, B476, B477, B478)."""

    def __init__(self, world: Simulation) -> None:
        self._world, self._named = world, world.profile.named
        self.sequences: dict[str, int] = {}
        """The sequence of each stored message, by its unique ID."""
        self.given_up: dict[tuple[str, str], set[int]] = defaultdict(set)
        """The sequences that have dead letters, by channel and durable name."""
        self.new_only: set[str] = set(self._named)
        """The names of the services that ask for new messages only, as the client libraries do by default."""
        self.purged_to: Counter[str] = Counter()
        """The highest first sequence that an operator has requested for each channel."""
        self.purges: dict[str, list[tuple[int, int]]] = defaultdict(list)
        """The time and the first sequence of each purge that was requested, by channel."""
        self.removed_ns: dict[str, int] = {}
        """When a durable's removal was first requested, by an operator or by the unsubscribe of an unlisted one."""

    def services(self, channel: str) -> list[Recording]:
        return [one for one in self._world.history.recordings if one.channel == channel and one.kind is not Kind.PLAIN]

    def _accepted(self, channel: str) -> Iterator[tuple[int, Publish]]:
        """Yield the sequence and the publish of each job that got a PubAck and was not purged."""
        for job in self._world.history.publishes.values():
            seq = self.sequences.get(job.unique_id, END_NS)
            if job.channel == channel and job.outcome is Outcome.OK and seq >= self.purged_to[channel]:
                yield seq, job

    def _is_owed(self, service: Recording, seq: int, job: Publish) -> bool:
        """Whether a service must finish a job. Unless it is named, only jobs between its start and its end count."""
        if service.name in self._named:
            return True
        if service.is_abandoned:
            left_ns = max((one.at_ns for one in service.events if isinstance(one, Leaving)), default=0)
            if job.outcome is not Outcome.OK or job.returned_ns >= left_ns:
                return False
        opened_ns = next((one.at_ns for one in service.events if isinstance(one, Opened)), END_NS)
        return job.invoked_ns >= opened_ns or seq >= min(service.seen, default=END_NS)

    def is_finished(self, consumer: Recording, seq: int, at_ns: int = END_NS) -> bool:
        """Whether a consumer had acked or terminated a message at the given time, or it has a dead letter."""
        return seq in self.given_up[consumer.channel, "" if consumer.kind is Kind.PLAIN else consumer.name] or any(
            one.sequence == seq and one.at_ns <= at_ns
            for one in consumer.events
            if isinstance(one, Acked)
            or (isinstance(one, Requested) and one.action == "term" and one.outcome is not Outcome.ERROR)
        )

    def owed(self, service: Recording) -> list[int]:
        return [seq for seq, job in self._accepted(service.channel) if self._is_owed(service, seq, job)]

    def unfinished_by(self, seq: int, job: Publish, at_ns: int = END_NS, *, counts_later: bool = True) -> str:
        """Return who still had to finish a job at the given time, or "" if nobody had.

        Without `counts_later`, a service that subscribed after that time is ignored, even if it got the job.
        """
        services = [
            one
            for one in self.services(job.channel)
            if counts_later or one.name in self._named or any(event.at_ns <= at_ns for event in one.events)
        ]
        removed = {one.name for one in services if self.removed_ns.get(one.name, END_NS + 1) <= at_ns}
        for one in services:
            if one.name not in removed and not self.is_finished(one, seq, at_ns) and self._is_owed(one, seq, job):
                return one.name
        # Removing a durable also discards the jobs that were published before the remaining ones started.
        may_be_discarded = removed and any(one.name in self.new_only for one in services)
        return "" if may_be_discarded or any(self.is_finished(one, seq, at_ns) for one in services) else "any service"

    def check(self, channel: str) -> None:
        """Check a work queue once every service has had the time to finish."""
        for seq, job in self._accepted(channel):
            self._world.counts["jobs"] += 1
            if name := self.unfinished_by(seq, job):
                raise ViolationError("lost job", f"job {seq} of {channel} ({job.unique_id}) was not finished by {name}")
