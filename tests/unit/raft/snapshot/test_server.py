"""Covers raft/snapshot/server.py: which snapshot each node gets, how long it is kept, and invalid requests."""

import logging

import google_crc32c
import pytest

from raft.messages import SnapshotChunk, SnapshotGone, SnapshotRequest
from raft.snapshot.server import ABANDONED_S, CHUNK_MAX_BYTES, IDLE_S, REUSE_S, SnapshotServer
from tests.unit.raft.snapshot.fakes import FOLLOWER, OTHER, Clock, MemorySnapshot

ANY = SnapshotRequest(b"", 0, 4)
UNKNOWN = b"x" * 16


class Harness:
    """A snapshot server, with a record of its replies and of its requests to create snapshots."""

    def __init__(self):
        self.clock, self.sent, self.creations = Clock(), [], []
        self.server = SnapshotServer(
            create=self.creations.append,
            send=lambda member, message: self.sent.append((member, message)),
            clock=self.clock,
        )

    def made(self, snapshot):
        """Complete the oldest pending creation with `snapshot`, which may be an error."""
        self.creations.pop(0)(snapshot)
        return snapshot

    def asked(self, member, request):
        """Send `request`, and return the replies to it."""
        self.sent.clear()
        self.server.handle(member, request)
        return [message for to, message in self.sent if to == member]

    def with_snapshot(self, **options):
        """Let FOLLOWER request a snapshot, complete its creation, and return it."""
        self.server.handle(FOLLOWER, ANY)
        return self.made(MemorySnapshot(**options))


@pytest.fixture
def harness():
    return Harness()


def chunk(snapshot, offset, length):
    data = snapshot.content[offset : offset + length]
    checksum = google_crc32c.value(data)
    return SnapshotChunk(
        snapshot.snapshot_id,
        snapshot.index,
        snapshot.term,
        snapshot.size,
        offset,
        checksum,
        data,
        b"" if offset else snapshot.key,
    )


@pytest.mark.spec("O419")
def test_concurrent_requests_share_one_snapshot_created_on_demand(harness):
    harness.server.handle(FOLLOWER, ANY)
    harness.server.handle(OTHER, ANY)
    harness.server.handle(FOLLOWER, SnapshotRequest(b"", 0, 3))
    assert (len(harness.creations), harness.sent) == (1, [])
    snapshot = harness.made(MemorySnapshot())
    assert harness.sent == [(FOLLOWER, chunk(snapshot, 0, 3)), (OTHER, chunk(snapshot, 0, 4))]


def test_chunks_are_served_from_any_offset(harness):
    snapshot = harness.with_snapshot()
    for offset, length in ((4, 4), (8, 4), (8, 2), (0, 4), (9, CHUNK_MAX_BYTES)):
        request = SnapshotRequest(snapshot.snapshot_id, offset, length)
        assert harness.asked(FOLLOWER, request) == [chunk(snapshot, offset, length)]


@pytest.mark.parametrize(
    ("offset", "length"), [(10, 1), (11, 1), (2**63, 1), (-1, 1), (0, 0), (0, -1), (0, CHUNK_MAX_BYTES + 1)]
)
@pytest.mark.parametrize("has_id", [True, False])
def test_request_with_an_invalid_offset_or_length_is_refused(harness, caplog, offset, length, has_id):
    snapshot = harness.with_snapshot()
    caplog.set_level(logging.DEBUG, "raft.snapshot")
    snapshot.error = AssertionError("it was read")
    request = SnapshotRequest(snapshot.snapshot_id if has_id else b"", offset, length)
    (gone,) = harness.asked(FOLLOWER, request)
    assert gone == SnapshotGone(request.snapshot_id, f"no such piece: offset {offset}, length {length}")
    assert [record.levelname for record in caplog.records] == ["DEBUG"]
    assert not snapshot.is_closed


@pytest.mark.parametrize("snapshot_id", [b"x", b"x" * 15, b"x" * 17])
def test_snapshot_id_of_the_wrong_length_is_refused(harness, snapshot_id):
    assert [type(reply) for reply in harness.asked(FOLLOWER, SnapshotRequest(snapshot_id, 0, 1))] == [SnapshotGone]
    assert harness.creations == []


def test_request_for_an_unknown_snapshot_is_refused(harness):
    gone = [SnapshotGone(UNKNOWN, "there is no such snapshot here")]
    assert harness.asked(FOLLOWER, SnapshotRequest(UNKNOWN, 0, 1)) == gone
    assert harness.creations == []
    harness.with_snapshot()
    assert harness.asked(FOLLOWER, SnapshotRequest(UNKNOWN, 0, 1)) == gone


def test_old_snapshot_is_served_while_the_next_is_created(harness):
    old = harness.with_snapshot()
    harness.clock.now += REUSE_S
    assert harness.asked(FOLLOWER, ANY) == []
    assert len(harness.asked(FOLLOWER, SnapshotRequest(old.snapshot_id, 4, 4))) == 1
    assert harness.asked(OTHER, ANY) == []  # this request waits for the new snapshot
    harness.sent.clear()
    new = harness.made(MemorySnapshot(number=2, index=20))
    assert (old.is_closed, new.is_closed) == (True, False)
    assert [message.snapshot_id for _, message in harness.sent] == [new.snapshot_id] * 2


def test_recent_snapshot_is_reused(harness):
    snapshot = harness.with_snapshot()
    harness.clock.now += REUSE_S - 0.1
    for member in (OTHER, FOLLOWER):
        assert harness.asked(member, ANY) == [chunk(snapshot, 0, 4)]
    assert harness.creations == []


def test_old_snapshot_is_reused_while_another_member_fetches_it(harness):
    snapshot = harness.with_snapshot()
    harness.clock.now += REUSE_S
    assert harness.asked(OTHER, ANY) == [chunk(snapshot, 0, 4)]
    harness.asked(OTHER, SnapshotRequest(snapshot.snapshot_id, 6, 4))  # OTHER fetches the last chunk
    assert harness.asked(FOLLOWER, ANY) == []
    assert len(harness.creations) == 1


def test_old_snapshot_is_not_reused_after_its_transfer_has_finished(harness):
    snapshot = harness.with_snapshot()
    harness.asked(FOLLOWER, SnapshotRequest(snapshot.snapshot_id, 8, 4))
    harness.clock.now += REUSE_S
    assert harness.asked(OTHER, ANY) == []
    assert len(harness.creations) == 1


def test_abandoned_transfer_does_not_keep_an_old_snapshot_in_use(harness):
    snapshot = harness.with_snapshot()
    harness.clock.now += IDLE_S - 1
    harness.asked(OTHER, SnapshotRequest(snapshot.snapshot_id, 0, 10))
    harness.clock.now += 1
    assert harness.asked(OTHER, ANY) == []
    assert len(harness.creations) == 1


@pytest.mark.spec("O419")
def test_idle_snapshot_is_closed(harness):
    server, clock = harness.server, harness.clock
    assert server.next_deadline() is None
    server.tick()
    snapshot = harness.with_snapshot()
    clock.now += 5
    harness.asked(FOLLOWER, SnapshotRequest(snapshot.snapshot_id, 4, 4))
    assert server.next_deadline() == clock.now + IDLE_S
    clock.now += IDLE_S - 0.1
    server.tick()
    assert (snapshot.is_closed, server.lowest_index()) == (False, 10)
    clock.now += 0.1
    server.tick()
    assert (snapshot.is_closed, server.lowest_index(), server.next_deadline()) == (True, None, None)
    assert [type(reply) for reply in harness.asked(FOLLOWER, SnapshotRequest(snapshot.snapshot_id, 0, 4))] == [
        SnapshotGone
    ]


def test_log_is_not_trimmed_while_a_snapshot_is_created_or_fetched(harness):
    server = harness.server
    assert server.lowest_index() is None
    server.set_log_start(7)
    assert server.lowest_index() is None
    server.handle(FOLLOWER, ANY)
    assert server.lowest_index() == 7
    harness.made(MemorySnapshot(index=10))
    assert server.lowest_index() == 10
    harness.clock.now += REUSE_S
    server.handle(FOLLOWER, ANY)  # starts the next snapshot
    assert server.lowest_index() == 7
    harness.made(MemorySnapshot(number=2, index=12))
    assert server.lowest_index() == 12


def test_snapshot_that_ends_before_the_log_begins_is_dropped(harness):
    snapshot = harness.with_snapshot(index=10)
    harness.server.set_log_start(10)
    assert not snapshot.is_closed
    harness.server.set_log_start(11)
    assert snapshot.is_closed
    request = SnapshotRequest(snapshot.snapshot_id, 4, 4)
    assert harness.asked(FOLLOWER, request) == [SnapshotGone(snapshot.snapshot_id, "there is no such snapshot here")]
    harness.asked(FOLLOWER, ANY)
    assert len(harness.creations) == 1


def test_snapshot_that_is_already_too_old_when_created_is_not_served(harness):
    harness.server.handle(FOLLOWER, ANY)
    harness.server.set_log_start(11)
    assert harness.made(MemorySnapshot(index=10)).is_closed
    assert harness.sent == [(FOLLOWER, SnapshotGone(b"", "it was too old when it was made"))]
    harness.server.handle(FOLLOWER, ANY)
    assert len(harness.creations) == 1


def test_failed_creation_is_reported_to_all_waiting_members_and_logged_once(harness, caplog):
    harness.server.handle(FOLLOWER, ANY)
    harness.server.handle(OTHER, ANY)
    harness.made(OSError(28, "No space left on device"))
    reason = "it could not be made: [Errno 28] No space left on device"
    assert harness.sent == [(FOLLOWER, SnapshotGone(b"", reason)), (OTHER, SnapshotGone(b"", reason))]
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    assert "No space left on device" in caplog.text
    assert harness.server.lowest_index() is None
    harness.server.handle(FOLLOWER, ANY)
    assert len(harness.creations) == 1
    harness.made(OSError(28, "No space left on device"))
    assert len(caplog.records) == 1, "a member asks every second, which must not flood the log"


def test_failed_creation_keeps_the_old_snapshot(harness):
    snapshot = harness.with_snapshot()
    harness.clock.now += REUSE_S
    harness.server.handle(FOLLOWER, ANY)
    harness.made(OSError("no"))
    assert len(harness.asked(FOLLOWER, SnapshotRequest(snapshot.snapshot_id, 4, 4))) == 1


def test_unreadable_snapshot_is_dropped_and_logged(harness, caplog):
    snapshot = harness.with_snapshot()
    snapshot.error = OSError(5, "Input/output error")
    reason = "it could not be read: [Errno 5] Input/output error"
    request = SnapshotRequest(snapshot.snapshot_id, 4, 4)
    assert harness.asked(FOLLOWER, request) == [SnapshotGone(snapshot.snapshot_id, reason)]
    assert snapshot.is_closed
    assert [record.levelname for record in caplog.records] == ["ERROR"]


def test_unreadable_new_snapshot_is_reported_to_all_waiting_members(harness):
    harness.server.handle(FOLLOWER, ANY)
    harness.server.handle(OTHER, ANY)
    snapshot = MemorySnapshot()
    snapshot.error = OSError(5, "Input/output error")
    harness.made(snapshot)
    assert [(to, type(message)) for to, message in harness.sent] == [(FOLLOWER, SnapshotGone), (OTHER, SnapshotGone)]
    assert snapshot.is_closed


def test_closed_server_closes_its_snapshot_and_ignores_requests(harness):
    snapshot = harness.with_snapshot()
    harness.server.close()
    assert snapshot.is_closed
    assert harness.asked(FOLLOWER, SnapshotRequest(snapshot.snapshot_id, 0, 1)) == []
    assert harness.asked(FOLLOWER, ANY) == []
    assert (harness.creations, harness.server.next_deadline(), harness.server.lowest_index()) == ([], None, None)


@pytest.mark.parametrize("result", [MemorySnapshot(), OSError("no")])
def test_snapshot_completed_after_the_server_closed_is_closed(harness, result):
    harness.server.handle(FOLLOWER, ANY)
    harness.server.close()
    harness.made(result)
    assert harness.sent == []
    assert isinstance(result, OSError) or result.is_closed


def test_creation_may_complete_synchronously(harness):
    snapshot = MemorySnapshot()
    server = SnapshotServer(
        create=lambda done: done(snapshot), send=lambda *sent: harness.sent.append(sent), clock=harness.clock
    )
    server.handle(FOLLOWER, ANY)
    assert harness.sent == [(FOLLOWER, chunk(snapshot, 0, 4))]


@pytest.mark.spec("O608")
def test_freeing_disk_space_removes_an_abandoned_snapshot_but_keeps_the_entries_after_it(harness):
    """A follower sends no requests while it installs a snapshot, so the snapshot looks abandoned.

    Its file may be deleted, but the follower will need the later log entries, which are kept for a while.
    """
    snapshot = harness.with_snapshot()
    harness.server.remove_unused()
    request = SnapshotRequest(snapshot.snapshot_id, 4, 4)
    assert harness.asked(FOLLOWER, request) == [chunk(snapshot, 4, 4)]
    harness.clock.now += ABANDONED_S
    harness.server.remove_unused()
    assert [type(answer) for answer in harness.asked(FOLLOWER, request)] == [SnapshotGone]
    assert harness.server.lowest_index() == snapshot.index
    harness.clock.now += IDLE_S
    assert harness.server.lowest_index() is None
