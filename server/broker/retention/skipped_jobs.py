"""Warns when a new durable of a work queue starts after the jobs of a closed one with the same name (B487).

A durable belongs to a client ID. A worker that restarts under a new ID therefore creates another durable, while the
*jobs* that it has not acknowledged remain with its closed one.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from server.broker.channels import Channels
from server.broker.removal_notes import NAME_MAX_CHARS, quoted_name
from server.broker.retention.work_queues import SEARCHED_PER_WORK
from server.broker.unapplied import UnappliedChanges
from stan_common.rate_limit import RateLimit
from store.entries.operations import Subscribe
from store.machine.state import Channel, State, Subscription

logger = logging.getLogger(__name__)

INTERVAL_NS: Final = 60 * 1_000_000_000
"""The minimum time between two warnings about one durable name of a channel."""


@dataclass(slots=True)
class SkippedJobs:
    """Logs the skipped jobs and the command that delivers them. It has no effect on where a durable starts."""

    state: State
    channels: Channels
    unapplied: UnappliedChanges
    admin_command: Callable[[str, Sequence[str], Sequence[str]], str]
    """Builds a `stan-admin` command line for this cluster from a command's name, arguments and options."""
    _limit: RateLimit = field(default_factory=lambda: RateLimit(INTERVAL_NS))

    def report(self, new: Subscribe) -> None:
        """Warn if the applied subscribe `new` has created a durable that skips jobs of a closed one with its name."""
        # A durable that resumes has a `last_sent` of 0, like one that starts at sequence 1.
        if not (new.last_sent and new.durable_name) or new.queue_group:
            return
        channel = self.state.channels_by_id[new.channel_id]
        if not self.channels.limits.of(channel.name).is_work_queue:
            return
        behind = self._closed_behind(channel, new)
        if not behind:
            return

        key = f"{channel.channel_id} {new.durable_name}"
        suppressed = self._limit.admit(key, self.channels.batches.shell.monotonic_ns())
        if suppressed is None:
            return

        slowest = min(behind, key=lambda one: one.floor)  # a reset to its first job covers the others' jobs too
        job_ranges = list(slowest.acked.gaps(max(slowest.floor + 1, channel.first_seq), new.last_sent))
        job_count = sum(last + 1 - first for first, last in job_ranges)
        first_job = job_ranges[0][0]
        _, last_job = job_ranges[-1]

        others = f" It also skips jobs of {len(behind) - 1} more closed durable(s)." if len(behind) > 1 else ""
        more = f" ({suppressed} similar warnings not shown)" if suppressed else ""
        logger.warning(
            'Channel "%s" keeps %d unfinished job(s), sequences %d to %d, for the closed durable %s of client %s,'
            " and the new client %s starts after them%s.%s%s",
            channel.name, job_count, first_job, last_job,
            quoted_name(new.durable_name), quoted_name(slowest.client_id), quoted_name(new.client_id),
            more, others, self._advice(channel, new, first_job),
        )  # fmt: skip

    def _closed_behind(self, channel: Channel, new: Subscribe) -> list[Subscription]:
        """Return the closed durables with the name of `new` that have a stored, unfinished job before its start."""
        self.channels.parser.charge(len(channel.subscription_ids) // SEARCHED_PER_WORK)
        return [
            one
            for one in map(self.state.subscriptions.__getitem__, channel.subscription_ids)
            if one.floor < new.last_sent
            and one.durable_name == new.durable_name
            and not (one.is_online or one.queue_group or one.moved)
            and self.unapplied.durable((one.client_id, one.channel_id, one.durable_name)) is one
            and any(one.acked.gaps(max(one.floor + 1, channel.first_seq), new.last_sent))
        ]

    def _advice(self, channel: Channel, new: Subscribe, first_job: int) -> str:
        # A shell would cut a name at a NUL, and the command might then reset another durable.
        """Return a sentence with the command that delivers the skipped jobs, or "" if a name cannot be shown in it."""
        has_nul = "\0" in channel.name + new.durable_name
        is_too_long = max(len(new.durable_name), len(new.client_id)) > NAME_MAX_CHARS
        if has_nul or is_too_long:
            return ""
        options = (f"--client={new.client_id}", f"--to={first_job}", "--close-clients")
        command = self.admin_command("durables reset", (channel.name, new.durable_name), options)
        return f" To deliver everything from sequence {first_job} on to the new client, run: {command}"
