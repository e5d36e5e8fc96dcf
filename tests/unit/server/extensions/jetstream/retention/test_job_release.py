"""Which jobs count as finished, and how sequences are translated for that."""

from dataclasses import replace

import pytest

from server.extensions.jetstream.records.alignment import Alignment
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.crossing import Crossing
from server.extensions.jetstream.records.position import SourcePosition
from server.extensions.jetstream.records.status import Losses
from server.extensions.jetstream.retention.job_release import (
    RELEASED_KEY,
    UNKNOWN,
    JobProgress,
    StreamReading,
    encode_released,
    progress_after,
    released_to,
)
from store.entries.operations import MoveMark

MARK = MoveMark("S", "d", stream_seq=101, offset=100, stream_time_ns=0, accepted_to=0, keeps_jobs=True)
OLD, NEW = "1970-01-01T00:00:01Z", "1970-01-01T00:00:09Z"
POSITION = SourcePosition("S", passed=110, newest_ns=5 * 10**9)

MIRRORED = Alignment("S", last=10, offset=100, binding=Binding("S", offset=100))
SOURCED = replace(MIRRORED, position=POSITION)
RESTORED = Alignment("S", last=10, offset=150, binding=Binding("S", offset=150, start=6))
SKIPPED = replace(SOURCED, offset=102, position=replace(POSITION, losses=Losses(2, ((105, 106),))))
CROSSED = replace(SOURCED, crossing=Crossing("S", stream_first=104, stream_last=107, channel_last=7))


def consumer(floor):
    position = {"stream_seq": floor}
    return {"config": {}, "created": OLD, "ack_floor": position, "delivered": position, "num_ack_pending": 0}


def stream(first=101, last=120, retention="limits", created=OLD, first_ts=OLD):
    state = {"first_seq": first, "last_seq": last, "messages": last + 1 - first, "first_ts": first_ts, "last_ts": NEW}
    return {"config": {"retention": retention}, "created": created, "state": state}


@pytest.mark.spec("O1620")
@pytest.mark.parametrize(
    ("before", "floor", "info", "removed_to", "expected"),
    [
        pytest.param(UNKNOWN, 104, stream(), 0, (4, "unfinished"), id="acknowledged"),
        pytest.param(UNKNOWN, 115, stream(), 0, (10, "unfinished"), id="ahead of the source"),
        pytest.param(UNKNOWN, 104, stream(105), 0, (0, "removed"), id="purged by somebody else"),
        pytest.param(UNKNOWN, 104, stream(104), 2, (2, "removed"), id="one more than the channel"),
        pytest.param(UNKNOWN, 104, stream(103), 2, (4, "unfinished"), id="purged with the channel"),
        pytest.param(JobProgress(2), 104, stream(103), 0, (4, "unfinished"), id="removed once finished"),
        pytest.param(UNKNOWN, 104, stream(105, retention="interest"), 0, (4, "unfinished"), id="removed by acks"),
        pytest.param(
            JobProgress(created=NEW), 104, stream(105, retention="interest"), 0, (0, "removed"), id="with the consumer"
        ),
        pytest.param(UNKNOWN, 104, stream(last=109), 0, (0, "unfinished"), id="the stream's end is lost"),
        pytest.param(UNKNOWN, 104, stream(created=NEW, first_ts=NEW), 0, (0, "unfinished"), id="recreated stream"),
        pytest.param(UNKNOWN, 104, stream(created=NEW), 0, (4, "unfinished"), id="only a new creation time"),
    ],
)
def test_job_is_finished_only_if_the_consumer_could_receive_it(before, floor, info, removed_to, expected):
    after = progress_after(before, MARK, StreamReading(SOURCED, {MARK: consumer(floor)}, info), removed_to + 1)
    assert (after.finished_to, after.hold.reason) == expected


@pytest.mark.spec("O1302", "O1623")
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        pytest.param({"consumers": {MARK: None}}, 0, id="missing consumer"),
        pytest.param({"alignment": replace(SOURCED, offset=99)}, 0, id="published by a client"),
        pytest.param({"alignment": replace(MIRRORED, binding=MIRRORED.binding.with_loss(103, 103))}, 2, id="lost"),
        pytest.param({"stream": stream(105), "restored_to": 4}, 4, id="purged after the backup"),
        pytest.param({"stream": stream(105), "restored_to": 3}, 3, id="newer than the backup"),
    ],
)
def test_job_that_the_stream_lacks_is_finished_only_if_it_comes_from_a_backup(changes, expected):
    reading = StreamReading(SOURCED, {MARK: consumer(104)}, stream())._replace(**changes)
    assert progress_after(UNKNOWN, MARK, reading, 1).finished_to == expected


@pytest.mark.spec("O1620")
@pytest.mark.parametrize(
    ("floor", "first", "expected"),
    [
        pytest.param(104, 105, (4, "unfinished"), id="purged"),
        pytest.param(105, 106, (4, "removed"), id="purged with an unfinished job"),
        pytest.param(101, 105, (4, "unfinished"), id="purged, and the consumer has lost its acks"),
        pytest.param(101, 104, (3, "unfinished"), id="the consumer can receive one again"),
        pytest.param(101, 107, (4, "unfinished"), id="more are purged than recorded"),
    ],
)
def test_job_that_is_recorded_as_finished_holds_nothing_once_the_stream_lacks_it(floor, first, expected):
    reading = StreamReading(SOURCED, {MARK: consumer(floor)}, stream(first), released_to=4)
    after = progress_after(UNKNOWN, MARK, reading, 1)
    assert (after.finished_to, after.hold.reason) == expected


@pytest.mark.spec("O1620")
def test_record_of_finished_jobs_applies_only_to_the_same_moves():
    other = replace(MARK, consumer="e")
    values = {RELEASED_KEY: encode_released([MARK, other], 7)}
    assert released_to(values, [other, replace(MARK, dropped=3)]) == 7
    assert released_to(values, [MARK, other, replace(MARK, consumer="f")]) == 0
    assert released_to(values, [MARK, replace(other, stream_seq=1)]) == 0
    assert released_to({}, [MARK]) == 0


@pytest.mark.spec("O1623")
@pytest.mark.parametrize(("floor", "expected"), [(104, 4), (100, 0)])
def test_durable_that_was_moved_without_keeping_jobs_follows_its_consumer_past_removed_ones(floor, expected):
    mark = replace(MARK, keeps_jobs=False)
    after = progress_after(UNKNOWN, mark, StreamReading(SOURCED, {mark: consumer(floor)}, stream(105)), 1)
    assert (after.finished_to, after.hold.reason) == (expected, "unfinished")


@pytest.mark.spec("O1300")
@pytest.mark.parametrize(
    ("alignment", "expected"),
    [
        pytest.param(MIRRORED, [103, 105, 108, 111], id="mirrored"),
        pytest.param(RESTORED, [0, 0, 158, 161], id="restored"),
        pytest.param(SKIPPED, [103, 107, 110, 113], id="skipped by the source"),
        pytest.param(CROSSED, [103, 104, 108, 111], id="crossed"),
    ],
)
def test_stream_sequence_never_passes_the_channels_message(alignment, expected):
    assert [alignment.in_stream(seq) for seq in (3, 5, 8, 20)] == expected


@pytest.mark.spec("O1620")
@pytest.mark.parametrize(
    ("alignment", "floor", "expected"),
    [(CROSSED, 107, 3), (CROSSED, 108, 7), (SKIPPED, 107, 4), (RESTORED, 156, 5), (RESTORED, 153, 2)],
)
def test_consumer_passes_only_the_jobs_before_its_floor(alignment, floor, expected):
    assert alignment.passed_to(floor, MARK) == expected


@pytest.mark.spec("O1300")
def test_source_has_seen_the_mirrored_messages_but_no_newer_one():
    alignment = replace(SOURCED, position=SourcePosition("S", anchor=(110, 7), newest_ns=2))
    assert [alignment.has_seen(time_ns) for time_ns in (7, 8)] == [True, False]
