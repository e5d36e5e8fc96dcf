"""Covers `FsyncGate` in raft/node/driver.py."""

import pytest

from raft.messages import (
    AppendResponse,
    PreVoteRequest,
    PreVoteResponse,
    SnapshotGone,
    SnapshotOffer,
    SnapshotRequest,
    TermNotice,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raft.node.driver import FsyncGate
from tests.unit.raft.replicas import append, member, success

B, C = member("b"), member("c")
ASSERTING = [success(1, 5, 1), VoteRequest(1, 5, 1, is_forced=False), VoteResponse(1)]
OTHERS = [
    append(1),
    PreVoteRequest(1, 5, 1),
    PreVoteResponse(1),
    TermNotice(1),
    TimeoutNow(1),
    SnapshotOffer(1, 1, 5, 1),
    SnapshotRequest(b"", 0, 1),
    SnapshotGone(b"", "none"),
]


class Disk:
    """A gate in front of a log that is fsynced on request."""

    def __init__(self):
        self.sent, self.lsn, self.synced = [], 0, 0
        self.gate = FsyncGate(self)

    def put(self, to, message, lsn):
        """Return whether the message was sent at once."""
        self.lsn = lsn
        if self.gate.hold(to, message):
            return False
        self.sent.append((to, message))
        return True

    def sync(self, lsn):
        self.synced = lsn
        self.sent += self.gate.release()


def name_of(message):
    return type(message).__name__


@pytest.mark.parametrize("message", ASSERTING, ids=name_of)
def test_what_asserts_the_disk_waits_for_it(message):
    """Raft paper, section 5.1: votes, vote requests and replies to appends are sent only after the fsync."""
    disk = Disk()
    assert not disk.put(B, message, 3)
    disk.sync(2)
    assert disk.sent == []
    disk.sync(3)
    assert disk.sent == [(B, message)]
    disk.sync(9)
    assert len(disk.sent) == 1


@pytest.mark.parametrize("message", ASSERTING, ids=name_of)
def test_what_is_synced_already_leaves_at_once(message):
    """Nothing waits for records made after it."""
    disk = Disk()
    disk.synced = 3
    assert disk.put(B, message, 3)
    assert disk.sent == [(B, message)]


@pytest.mark.parametrize("message", OTHERS, ids=name_of)
def test_what_asserts_nothing_leaves_at_once(message):
    """The leader and its followers write to their disks in parallel."""
    disk = Disk()
    assert disk.put(B, message, 99)
    assert disk.sent == [(B, message)]


def test_what_follows_to_the_same_member_waits_behind():
    """First in, first out per member, even what asserts nothing; other members wait for nothing."""
    disk = Disk()
    first, second, third, last = success(1, 5, 1), append(1), success(1, 6, 2), PreVoteResponse(1)
    for message, lsn in ((first, 3), (second, 3), (third, 5), (last, 5)):
        assert not disk.put(B, message, lsn)
    assert disk.put(C, append(2), 5)
    assert not disk.put(C, success(1, 9, 1), 4)
    disk.sent.clear()
    disk.sync(3)
    assert disk.sent == [(B, first), (B, second)]
    disk.sync(4)
    assert disk.sent[2:] == [(C, success(1, 9, 1))]
    disk.sync(5)
    assert disk.sent[3:] == [(B, third), (B, last)]
    assert disk.put(B, append(3), 5)


def test_dropped_member_gets_nothing_of_before():
    """Messages queued for a link that went down are stale and discarded. Other links are unaffected."""
    disk = Disk()
    disk.put(B, VoteResponse(1), 3)
    disk.put(C, VoteResponse(1), 3)
    disk.gate.drop(B)
    disk.gate.drop(B)
    disk.sync(3)
    assert disk.sent == [(C, VoteResponse(1))]


def test_message_put_while_flushing_keeps_its_place():
    """A send that puts another message, as a loop of a test network does, neither loses nor overtakes any."""
    disk, sent = Disk(), []
    for message in (success(1, 5, 1), success(1, 6, 2)):
        disk.put(B, message, 1)
    disk.synced = 1
    for _, message in disk.gate.release():
        sent.append(message)
        if message == success(1, 5, 1):
            assert not disk.put(B, TermNotice(9), 1)
    assert sent == [success(1, 5, 1), success(1, 6, 2), TermNotice(9)]


def test_only_answers_tell_what_is_durable():
    """The list above is complete: a new kind of message must be put on one side."""
    assert {type(message) for message in ASSERTING} == {AppendResponse, VoteRequest, VoteResponse}
