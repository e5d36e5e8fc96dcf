"""Finds out which jobs the consumers of a work queue's moved durables have finished (O1620).

The channel keeps a job until then. It thereby refuses publishes when it is full, and has a copy if the stream fails.
"""

from functools import partial
from typing import Final, NamedTuple

from server.broker.channels import MovedHold
from server.broker.loading import read_loaded
from server.extensions.jetstream.alignment import Alignment
from server.extensions.jetstream.api import stream_info, time_ns
from server.extensions.jetstream.consumer_checks import first_needed
from server.extensions.jetstream.missing_jobs import before_losses, surplus_behind_source
from server.extensions.jetstream.moved_consumers import MovedConsumers
from server.extensions.jetstream.runner import Shared
from server.extensions.jetstream.stream_view import state_of
from server.extensions.jetstream.streams import Info
from server.extensions.jetstream.visits import Align, Visits, capacity
from store.entries.operations import MoveMark
from store.machine.state import Channel


class JobProgress(NamedTuple):
    """What is known about one moved durable. The sequences are the channel's."""

    finished_to: int = 0
    passed_to: int = 0
    """The consumer's ack floor, which also passes the jobs that the stream lacks."""
    created: str = ""
    """The consumer's creation time when it last finished jobs, or "" if it has finished none under this leader."""
    hold: MovedHold = MovedHold("unfinished")
    """Why the job after `finished_to` is held."""


UNKNOWN: Final = JobProgress()


def advanced(
    before: JobProgress, consumer: Info, stream: Info, mark: MoveMark, alignment: Alignment, excused_to: int
) -> JobProgress:
    """Return a durable's progress, given its consumer, and the stream as it was after that. Pure.

    The stream need not have the jobs up to `excused_to`. If it has removed a later one, somebody else has done that,
    because this server purges only what the channel no longer has.
    """
    state = state_of(stream)
    if not alignment.fits(state, time_ns(stream["state"]["first_ts"])):
        return before
    passed_to = alignment.passed_to(first_needed(consumer), mark)
    job = max(before.finished_to, excused_to, mark.accepted_to, mark.stream_seq - mark.offset - 1) + 1

    # With `interest` retention, JetStream itself removes the finished jobs, but all others with a deleted consumer.
    removes_finished = stream["config"]["retention"] != "limits" and before.created in ("", consumer["created"])
    is_removed = job <= passed_to and alignment.in_stream(job, mark.offset) <= state.removed_to
    if is_removed and not removes_finished:
        return JobProgress(job - 1, passed_to, before.created, MovedHold("removed"))
    return JobProgress(max(passed_to, before.finished_to), passed_to, consumer["created"])


def stalled(before: JobProgress, consumer: Info) -> JobProgress:
    """Return the progress of a durable whose consumer has finished no further job. Pure."""
    if not consumer["num_ack_pending"]:
        return before._replace(hold=MovedHold("unfinished"))

    # JetStream takes an ack from any client, and finds the delivery by its sequences alone.
    delivery = consumer["ack_floor"]["consumer_seq"] + 1
    subject = f"$JS.ACK.{consumer['stream_name']}.{consumer['name']}.1.{first_needed(consumer)}.{delivery}.0.0"
    return before._replace(hold=MovedHold("failing" if consumer["num_redelivered"] else "unfinished", subject))


class FinishedJobs:
    """Polls the consumers that hold jobs: each second, and at once while they hold half of what the channel can."""

    def __init__(self, shared: Shared, align: Align, moved: MovedConsumers) -> None:
        self._port = shared.port
        self._jetstream = shared.jetstream
        self._moved = moved
        self.visits = Visits(shared, "find out which jobs are finished", align, self._visit)
        self._progress: dict[int, dict[MoveMark, JobProgress]] = {}
        """The result of each channel's last visit, by channel ID. It has only the marks that existed then."""

    def note(self, channel: Channel) -> None:
        """Take note of a channel that may have new jobs."""
        if self._port.limits_of(channel.name).is_work_queue:
            self.visits.request(channel, is_urgent=self._is_half_full(channel))

    def forget(self, channel: Channel) -> None:
        self._progress.pop(channel.channel_id, None)

    def progress(self, channel: Channel, mark: MoveMark) -> JobProgress:
        known = self._progress.get(channel.channel_id, {}).get(mark)
        if known is None:
            self.note(channel)
        return known or UNKNOWN

    def removed(self, channel: Channel, mark: MoveMark) -> range:
        """Return the jobs that stay held because somebody else has removed them, or some of them, from the stream."""
        progress = self.progress(channel, mark)
        if progress.hold.reason != "removed":
            return range(0)
        return range(progress.finished_to + 1, progress.passed_to + 1)

    def _held(self, channel: Channel) -> int:
        known = self._progress.get(channel.channel_id, {}).values()
        finished_to = min((one.finished_to for one in known), default=channel.last_seq)
        return min(channel.last_seq - finished_to, channel.count)

    def _is_half_full(self, channel: Channel) -> bool:
        return 2 * self._held(channel) >= capacity(channel, self._port.limits_of(channel.name))

    async def _visit(self, channel: Channel, alignment: Alignment) -> str:
        is_queue = self._port.limits_of(channel.name).is_work_queue
        marks = self._moved.marks_of(channel, alignment.stream) if is_queue else []
        was_half_full = self._is_half_full(channel)
        before = self._progress.get(channel.channel_id, {})
        after = {mark: before.get(mark, UNKNOWN) for mark in marks}
        self._progress[channel.channel_id] = after

        has_advanced = False
        for mark, known in tuple(after.items()):
            if max(known.finished_to + 1, channel.first_seq) <= alignment.last:
                after[mark] = await self._read(channel, mark, alignment, known)
                has_advanced |= after[mark].finished_to > known.finished_to
        if self._held(channel):
            self.visits.request(channel, is_urgent=has_advanced and was_half_full)
        return ""

    async def _read(self, channel: Channel, mark: MoveMark, alignment: Alignment, known: JobProgress) -> JobProgress:
        if alignment.position is not None and surplus_behind_source(channel, mark):  # no record says which jobs
            return known._replace(hold=MovedHold("no_mirror"))
        intact_to = before_losses(alignment.last, alignment.binding, mark, channel.first_seq)
        if intact_to < max(known.finished_to + 1, channel.first_seq):
            return known._replace(hold=MovedHold("not_in_stream"))

        # `MovedConsumers` reports a consumer that is missing or skips jobs.
        consumer = await self._moved.read(mark)
        if consumer is None:
            return known._replace(hold=UNKNOWN.hold)
        if alignment.passed_to(first_needed(consumer), mark) <= max(known.finished_to, channel.first_seq - 1):
            return stalled(known, consumer)

        # The stream is read last, so that a job that it drops in between does not count as finished.
        stream = await stream_info(self._jetstream, mark.stream)
        if self._moved.skipping_setting(channel, mark, consumer, stream):
            return known._replace(hold=UNKNOWN.hold)
        excused_to = max(await self._restored_to(channel), channel.first_seq - 1)
        progress = advanced(known, consumer, stream, mark, alignment, excused_to)
        return progress._replace(finished_to=min(progress.finished_to, intact_to))

    async def _restored_to(self, channel: Channel) -> int:
        """Return the last job that comes from a backup, or 0. This server may have purged those since (O1623)."""
        port = self._port
        if not port.state.restored_ns:
            return 0
        search = partial(port.store.reads.first_message_at_or_after, channel, port.state.restored_ns + 1)
        return await read_loaded(port.shell, search) - 1
