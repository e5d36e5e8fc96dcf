"""Decides which jobs the consumer of a work queue's moved durable has finished (O1620). Pure.

The channel keeps a job until then. It thereby refuses publishes when it is full, and has a copy if the stream fails.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from server.broker.channels import MovedHold
from server.broker.queue_mark import digest
from server.extensions.jetstream.client.api import time_ns
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.consumers.checks import first_needed
from server.extensions.jetstream.copying.stream_view import state_of
from server.extensions.jetstream.records.alignment import Alignment
from server.extensions.jetstream.retention.missing_jobs import before_losses
from store.entries.operations import MoveMark

RELEASED_KEY: Final = "jetstream.released"
"""A digest of a queue's moved durables, and the channel sequence up to which all of their consumers have finished.

It lets the next leader tell a purge of finished jobs, which the channel may still have, from a loss.
"""


class StreamReading(NamedTuple):
    """What one visit has read, in this order."""

    alignment: Alignment
    consumers: dict[MoveMark, Info | None]
    """The consumer of each moved durable that holds messages. None if it is missing or may skip some."""
    stream: Info
    restored_to: int = 0
    """The channel's last message that comes from a backup. This server may have purged it since (O1623)."""
    released_to: int = 0
    """The channel's last message that `RELEASED_KEY` records as finished."""


class JobProgress(NamedTuple):
    """What is known about one moved durable. The sequences are the channel's."""

    finished_to: int = 0
    hold: MovedHold = MovedHold("unfinished")
    """Why the next job is held."""
    removed: range = range(0)
    """The jobs that the consumer has passed, but of which somebody else has removed some from the stream."""
    created: str = ""
    """The consumer's creation time when it last finished jobs, or "" if it has finished none under this leader."""


UNKNOWN: Final = JobProgress()


def progress_after(before: JobProgress, mark: MoveMark, reading: StreamReading, first_stored: int) -> JobProgress:
    """Return a durable's progress after a visit. `first_stored` is the channel's first sequence."""
    alignment, consumer, stream = reading.alignment, reading.consumers[mark], reading.stream
    unchanged = JobProgress(before.finished_to, created=before.created)
    oldest = max(before.finished_to + 1, first_stored)

    # A consumer also passes the jobs that the stream has never had, or has lost.
    if alignment.position is not None and alignment.offset < mark.offset:  # nothing records which jobs those are
        return unchanged._replace(hold=MovedHold("no_mirror"))
    intact_to = before_losses(alignment.last, alignment.binding, mark, first_stored)
    if intact_to < oldest <= alignment.last:
        return unchanged._replace(hold=MovedHold("not_in_stream"))

    state = state_of(stream)
    if consumer is None or not alignment.fits(state, time_ns(stream["state"]["first_ts"])):
        return unchanged

    # A crash can rewind a consumer to finished jobs that the stream lacks. It then stays there until its next delivery.
    gone_to = min(reading.released_to, alignment.passed_to(state.removed_to + 1, mark))
    passed_to = min(max(alignment.passed_to(first_needed(consumer), mark), gone_to), intact_to)
    if passed_to < oldest:
        return unchanged._replace(hold=_waiting_for(consumer))

    # This server purges only what the channel no longer has, so somebody else has removed any other job.
    excused_to = max(reading.restored_to, reading.released_to, mark.accepted_to)
    job = max(oldest, excused_to + 1, mark.in_channel(mark.stream_seq))
    is_removed = job <= passed_to and alignment.in_stream(job, mark) <= state.removed_to
    # With `interest` retention, JetStream itself removes the finished jobs, but all others with a deleted consumer.
    removes_finished = stream["config"]["retention"] != "limits" and before.created in ("", consumer["created"])
    if is_removed and mark.keeps_jobs and not removes_finished:
        return JobProgress(job - 1, MovedHold("removed"), range(job, passed_to + 1), before.created)
    return JobProgress(passed_to, created=consumer["created"])


def encode_released(marks: Iterable[MoveMark], finished_to: int) -> bytes:
    return f"{_digest_of(marks)} {finished_to}".encode()


def released_to(values: Mapping[str, bytes], marks: Iterable[MoveMark]) -> int:
    """Return the sequence in `RELEASED_KEY`, or 0 if that was recorded for other moves than `marks`."""
    moves, _, finished_to = values.get(RELEASED_KEY, b"").decode().partition(" ")
    return int(finished_to) if moves == _digest_of(marks) else 0


def _digest_of(marks: Iterable[MoveMark]) -> str:
    return digest(" ".join(sorted(f"{one.consumer} {one.stream_seq} {one.stream_time_ns}" for one in marks)))


def _waiting_for(consumer: Info) -> MovedHold:
    if not consumer["num_ack_pending"]:
        return MovedHold("unfinished")

    # JetStream takes an ack from any client, and finds the delivery by its sequences alone.
    delivery = consumer["ack_floor"]["consumer_seq"] + 1
    subject = f"$JS.ACK.{consumer['stream_name']}.{consumer['name']}.1.{first_needed(consumer)}.{delivery}.0.0"
    return MovedHold("failing" if consumer["num_redelivered"] else "unfinished", subject)
