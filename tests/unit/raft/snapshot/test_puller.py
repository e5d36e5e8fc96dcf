"""Covers raft/snapshot/puller.py: its requests, the replies it accepts, and resuming after an interruption."""

import errno
import logging
from dataclasses import replace

import pytest

from raft.messages import SnapshotChunk, SnapshotGone, SnapshotRequest
from raft.snapshot.puller import CHUNK_BYTES, CHUNK_TIMEOUT_S, DISK_RETRY_S, PIPELINE, RETRY_S, STALL_S, SnapshotPuller
from tests.unit.raft.snapshot.fakes import LEADER, OTHER, Clock, MemorySink, MemorySnapshot

ANY = SnapshotRequest(b"", 0, CHUNK_BYTES)
LAST_BYTES = 100
CHUNKS = 7


def content(seed=0):
    """Return the content of seven distinct chunks, of which the last is short."""
    return b"".join(bytes([number + seed]) * CHUNK_BYTES for number in range(CHUNKS - 1)) + b"\xff" * LAST_BYTES


class Harness:
    """A puller, with a record of its requests and fetched snapshots."""

    def __init__(self):
        self.clock, self.sent, self.sinks, self.completed = Clock(), [], [], []
        self.open_error = self.write_error = None
        self.puller = SnapshotPuller(
            open_sink=self.open_sink,
            send=lambda member, message: self.sent.append((member, message)),
            clock=self.clock,
            complete=lambda *what: self.completed.append(what),
        )

    def open_sink(self, _size):
        if self.open_error is not None:
            raise self.open_error
        self.sinks.append(MemorySink())
        self.sinks[-1].write_error = self.write_error
        return self.sinks[-1]

    def taken(self, member=LEADER):
        """Return the requests since the last call, and check that all went to `member`."""
        sent, self.sent[:] = list(self.sent), []
        assert all(to == member for to, _ in sent)
        return [message for _, message in sent]

    def offsets(self, snapshot):
        """Return the numbers of the chunks requested since the last call."""
        requests = self.taken()
        for request in requests:
            assert request.snapshot_id == snapshot.snapshot_id
            assert request.length == min(CHUNK_BYTES, snapshot.size - request.offset)
        return [request.offset // CHUNK_BYTES for request in requests]

    def give(self, snapshot, *numbers, member=LEADER):
        for number in numbers:
            self.puller.handle(member, chunk(snapshot, number))

    def begun(self, snapshot):
        """Start a transfer, deliver the first chunk, and return the sink."""
        self.puller.start(LEADER, at_least=1)
        assert self.taken() == [ANY]
        self.give(snapshot, 0)
        assert self.offsets(snapshot) == [1, 2, 3, 4]
        return self.sinks[-1]


@pytest.fixture
def harness():
    return Harness()


@pytest.fixture
def snapshot():
    return MemorySnapshot(content())


def chunk(snapshot, number):
    offset = number * CHUNK_BYTES
    data = snapshot.read(offset, min(CHUNK_BYTES, snapshot.size - offset))
    return SnapshotChunk(
        snapshot.snapshot_id,
        snapshot.index,
        snapshot.term,
        snapshot.size,
        offset,
        0,
        data,
        b"" if offset else snapshot.key,
    )


def test_chunks_are_pipelined_and_may_arrive_in_any_order(harness, snapshot, caplog):
    caplog.set_level(logging.INFO, "raft.snapshot")
    sink = harness.begun(snapshot)
    assert PIPELINE == 4
    harness.give(snapshot, 3)
    assert harness.offsets(snapshot) == [5]
    harness.give(snapshot, 1, 2)
    assert harness.offsets(snapshot) == [6]
    harness.clock.now += 1.5
    harness.give(snapshot, 6, 5)
    assert (harness.offsets(snapshot), harness.completed) == ([], [])
    harness.give(snapshot, 4)
    assert harness.completed == [(sink.directory, 10, 2, b"key")]
    assert (sink.is_finished, bytes(sink.content)) == (True, snapshot.content)
    assert (harness.puller.next_deadline(), harness.sent) == (None, [])
    size = len(snapshot.content)
    assert caplog.messages == [
        f"snapshot transfer started leader=a size={size} index=10",
        f"snapshot transfer finished bytes={size} seconds=1.500 index=10",
    ]


@pytest.mark.parametrize("size", [1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES])
def test_snapshots_of_one_or_two_chunks_are_transferred(harness, size):
    snapshot = MemorySnapshot(content()[:size])
    harness.puller.start(LEADER, at_least=10)
    harness.give(snapshot, *range((size + CHUNK_BYTES - 1) // CHUNK_BYTES))
    assert len(harness.completed) == 1
    assert harness.sinks[0].content == snapshot.content


def test_repeated_offer_does_not_restart_the_transfer(harness, snapshot):
    harness.puller.start(LEADER, at_least=1)
    harness.puller.start(LEADER, at_least=2)
    assert harness.taken() == [ANY]
    harness.give(snapshot, 0)
    harness.taken()
    harness.puller.start(LEADER, at_least=10)
    assert (harness.taken(), len(harness.sinks)) == ([], 1)


def test_lost_chunks_are_requested_again_after_their_timeout(harness, snapshot):
    puller, clock = harness.puller, harness.clock
    begun_at = clock.now
    harness.begun(snapshot)
    assert puller.next_deadline() == begun_at + CHUNK_TIMEOUT_S
    clock.now += 1
    harness.give(snapshot, 2)
    assert harness.offsets(snapshot) == [5]
    clock.now = begun_at + CHUNK_TIMEOUT_S - 0.1
    puller.tick()
    assert harness.offsets(snapshot) == []
    for _ in range(2):
        clock.now = puller.next_deadline()
        puller.tick()
        assert harness.offsets(snapshot) == [1, 3, 4]
        clock.now = puller.next_deadline()
        puller.tick()
        assert harness.offsets(snapshot) == [5]


def test_lost_first_request_is_sent_again(harness):
    harness.puller.start(LEADER, at_least=1)
    harness.taken()
    harness.clock.now += CHUNK_TIMEOUT_S - 0.1
    harness.puller.tick()
    assert harness.taken() == []
    harness.clock.now += 0.1
    assert harness.puller.next_deadline() == harness.clock.now
    harness.puller.tick()
    assert harness.taken() == [ANY]
    assert harness.puller.next_deadline() == harness.clock.now + CHUNK_TIMEOUT_S


def wrong_chunks(snapshot):
    """Return variants of chunk 1 that each have one wrong field, keyed by a description."""
    right = chunk(snapshot, 1)
    return {
        "id": replace(right, snapshot_id=b"y" * 16),
        "index": replace(right, index=11),
        "term": replace(right, term=3),
        "size": replace(right, size=right.size + 1),
        "offset between": replace(right, offset=CHUNK_BYTES + 1),
        "offset before": replace(right, offset=0),
        "offset behind": replace(right, offset=CHUNKS * CHUNK_BYTES),
        "offset not asked for yet": replace(right, offset=5 * CHUNK_BYTES),
        "offset below zero": replace(right, offset=-1),
        "too short": replace(right, data=right.data[:-1]),
        "too long": replace(right, data=right.data + b"!"),
        "empty": replace(right, data=b""),
    }


@pytest.mark.parametrize("kind", wrong_chunks(MemorySnapshot(content())))
def test_invalid_chunk_is_dropped_and_the_valid_one_still_accepted(harness, snapshot, kind, caplog):
    caplog.set_level(logging.DEBUG, "raft.snapshot.puller")
    sink = harness.begun(snapshot)
    before = bytes(sink.content)
    harness.puller.handle(LEADER, wrong_chunks(snapshot)[kind])
    assert (sink.content, harness.sent) == (before, [])
    assert [record.levelname for record in caplog.records][1:] == ["DEBUG"]
    harness.give(snapshot, 1)
    assert harness.offsets(snapshot) == [5]
    assert len(sink.content) == 2 * CHUNK_BYTES


def test_duplicate_chunk_is_not_written_again(harness, snapshot):
    sink = harness.begun(snapshot)
    harness.give(snapshot, 1)
    harness.taken()
    harness.puller.handle(LEADER, replace(chunk(snapshot, 1), data=bytes(CHUNK_BYTES)))
    assert sink.content == snapshot.content[: 2 * CHUNK_BYTES]
    assert harness.sent == []


@pytest.mark.parametrize("first", [{"snapshot_id": b""}, {"snapshot_id": b"x" * 17}, {"offset": 1}, {"size": 0}])
def test_invalid_first_chunk_starts_no_transfer(harness, snapshot, first):
    harness.puller.start(LEADER, at_least=1)
    harness.puller.handle(LEADER, replace(chunk(snapshot, 0), **first))
    assert harness.sinks == []
    harness.give(snapshot, 0)
    assert len(harness.sinks) == 1


def test_first_chunk_of_the_wrong_length_is_requested_again(harness, snapshot):
    harness.puller.start(LEADER, at_least=1)
    harness.puller.handle(LEADER, replace(chunk(snapshot, 0), data=b"short"))
    harness.taken()
    assert harness.sinks[0].content == b""
    harness.clock.now += CHUNK_TIMEOUT_S
    harness.puller.tick()
    assert harness.offsets(snapshot) == [0, 1, 2, 3]


def test_snapshot_transfer_without_progress_is_restarted(harness, snapshot, caplog):
    """The first chunk announced a wrong size, so none of the later chunks is accepted."""
    puller, clock = harness.puller, harness.clock
    puller.start(LEADER, at_least=1)
    puller.handle(LEADER, replace(chunk(snapshot, 0), size=snapshot.size + 1))
    began_at = clock.now
    while harness.sinks[0].is_discarded is False:
        harness.taken()
        harness.give(snapshot, 1, 2, 3, 4)
        clock.now = puller.next_deadline()
        puller.tick()
    assert clock.now - began_at == STALL_S
    assert harness.taken() == [ANY]
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    harness.give(snapshot, 0)
    for number in range(1, CHUNKS):
        clock.now += STALL_S - 1
        puller.tick()
        harness.give(snapshot, number)
    assert harness.sinks[1].content == snapshot.content


def test_chunks_from_other_nodes_are_ignored(harness, snapshot):
    harness.give(snapshot, 0)
    assert harness.sinks == []
    harness.puller.start(LEADER, at_least=1)
    harness.give(snapshot, 0, member=OTHER)
    harness.puller.handle(OTHER, SnapshotGone(b"", "no"))
    assert (harness.sinks, harness.puller.next_deadline()) == ([], harness.clock.now + CHUNK_TIMEOUT_S)


def test_snapshot_that_ends_before_the_leaders_log_is_not_fetched(harness, snapshot):
    harness.puller.start(LEADER, at_least=11)
    harness.taken()
    harness.give(snapshot, 0)
    assert (harness.sinks, harness.sent, harness.puller.next_deadline()) == ([], [], harness.clock.now + RETRY_S)
    harness.clock.now += RETRY_S
    harness.puller.tick()
    assert harness.taken() == [ANY]
    newer = MemorySnapshot(content(1), number=2, index=11)
    harness.give(newer, 0)
    assert harness.offsets(newer) == [1, 2, 3, 4]


def test_transfer_restarts_if_the_leader_trims_its_log_past_the_snapshot(harness, snapshot):
    sink = harness.begun(snapshot)
    harness.puller.start(LEADER, at_least=10)
    assert not sink.is_discarded
    harness.puller.start(LEADER, at_least=11)
    assert (sink.is_discarded, harness.taken()) == (True, [ANY])
    harness.give(snapshot, 1, 0)
    assert len(harness.sinks) == 1
    assert harness.puller.next_deadline() is not None


def test_transfer_restarts_if_the_leader_no_longer_has_the_snapshot(harness, snapshot):
    sink = harness.begun(snapshot)
    harness.puller.handle(LEADER, SnapshotGone(b"z" * 16, "of an earlier one"))
    harness.puller.handle(LEADER, SnapshotGone(b"", "of an earlier request"))
    assert not sink.is_discarded
    harness.puller.handle(LEADER, SnapshotGone(snapshot.snapshot_id, "gone"))
    assert (sink.is_discarded, harness.sent) == (True, [])
    assert harness.puller.next_deadline() == harness.clock.now + RETRY_S
    harness.clock.now += RETRY_S
    harness.puller.tick()
    assert harness.taken() == [ANY]


def test_request_is_retried_if_the_leader_could_not_create_a_snapshot(harness):
    harness.puller.start(LEADER, at_least=1)
    harness.taken()
    for _ in range(2):
        harness.puller.handle(LEADER, SnapshotGone(b"", "it could not be made: no space"))
        harness.puller.tick()
        assert harness.sent == []
        harness.clock.now += RETRY_S
        harness.puller.tick()
        assert harness.taken() == [ANY]


def test_transfer_resumes_after_the_leader_was_unreachable(harness, snapshot):
    sink = harness.begun(snapshot)
    harness.give(snapshot, 2)
    harness.taken()
    harness.clock.now += STALL_S - 1
    harness.puller.start(LEADER, at_least=10)
    assert harness.sent == []
    harness.puller.tick()
    assert harness.offsets(snapshot) == [1, 3, 4, 5]
    harness.give(snapshot, 1, 3, 4, 5, 6)
    assert harness.completed == [(sink.directory, 10, 2, b"key")]
    assert sink.content == snapshot.content


def test_transfer_restarts_with_a_new_leader(harness, snapshot):
    sink = harness.begun(snapshot)
    harness.puller.start(OTHER, at_least=1)
    assert (sink.is_discarded, harness.taken(OTHER)) == (True, [ANY])
    harness.give(snapshot, 1)
    newer = MemorySnapshot(content(1), number=2)
    harness.give(newer, 0, member=OTHER)
    assert harness.sinks[1].content == newer.content[:CHUNK_BYTES]


def test_close_discards_a_partial_snapshot(harness, snapshot):
    sink = harness.begun(snapshot)
    harness.puller.close()
    assert (sink.is_discarded, harness.puller.next_deadline()) == (True, None)
    harness.puller.close()


@pytest.mark.parametrize("when", ["open", "first write", "later write", "finish"])
def test_disk_error_aborts_the_transfer_and_delays_the_retry(harness, snapshot, when, caplog):
    full = OSError(errno.ENOSPC, "No space left on device")
    if when == "open":
        harness.open_error = full
    harness.write_error = full if when == "first write" else None
    harness.puller.start(LEADER, at_least=1)
    harness.give(snapshot, 0)
    if when == "later write":
        harness.sinks[0].write_error = full
        harness.give(snapshot, 1)
    if when == "finish":
        harness.sinks[0].finish_error = full
        harness.give(snapshot, 1, 2, 3, 4, 5, 6)
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    assert "No space left on device" in caplog.text
    assert [sink.is_discarded for sink in harness.sinks] == ([] if when == "open" else [True])
    assert (harness.puller.next_deadline(), harness.completed) == (None, [])
    harness.puller.start(LEADER, at_least=1)
    assert harness.puller.next_deadline() is None
    harness.clock.now += DISK_RETRY_S
    harness.puller.start(LEADER, at_least=1)
    assert harness.puller.next_deadline() is not None


@pytest.mark.spec("O604")
def test_retries_after_disk_errors_back_off(harness, snapshot):
    """Each attempt to fetch a snapshot makes the leader copy its store."""
    harness.open_error = OSError(28, "No space left on device")
    attempts_s = []
    for second in range(200):
        harness.puller.start(LEADER, at_least=1)
        if harness.taken():
            attempts_s.append(second)
            harness.give(snapshot, 0)
        harness.clock.now += 1
    assert attempts_s == [0, 5, 15, 35, 75, 135, 195]


def test_second_transfer_is_independent_of_the_first(harness, snapshot):
    harness.begun(snapshot)
    harness.give(snapshot, 1, 2, 3, 4, 5, 6)
    harness.taken()
    harness.puller.start(LEADER, at_least=20)
    assert harness.taken() == [ANY]
    newer = MemorySnapshot(content(1), number=2, index=20)
    harness.give(newer, *range(CHUNKS))
    assert [(index, term) for _, index, term, _ in harness.completed] == [(10, 2), (20, 2)]
    assert harness.sinks[1].content == newer.content
