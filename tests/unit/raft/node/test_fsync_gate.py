"""Covers `FsyncGate` in raft/node/driver.py."""

from typing import get_args

import pytest

from raft.messages import (
    CatchUpReply,
    CatchUpRequest,
    Dispute,
    Message,
    Overruled,
    PreVoteRequest,
    PreVoteResponse,
    SnapshotChunk,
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
    SnapshotChunk(b"", 5, 1, 1, 0, 0, b"x"),
    Dispute(1),
    Overruled(1),
    CatchUpRequest(7, 1, 77, b"call", 5, 1, holds_log=True),
    CatchUpReply(7, 3, b"answer"),
]


class Disk:
    """An `FsyncGate` with a log that is fsynced on request."""

    def __init__(self):
        self.sent, self.lsn, self.synced = [], 0, 0
        self.gate = FsyncGate(self)

    def put(self, to, message, lsn):
        """Pass a message through the gate, and return whether it was sent at once."""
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
def test_votes_and_append_replies_wait_for_fsync(message):
    disk = Disk()
    assert not disk.put(B, message, 3)
    disk.sync(2)
    assert disk.sent == []
    disk.sync(3)
    assert disk.sent == [(B, message)]
    disk.sync(9)
    assert len(disk.sent) == 1


@pytest.mark.parametrize("message", ASSERTING, ids=name_of)
def test_message_whose_records_are_durable_is_sent_at_once(message):
    disk = Disk()
    disk.synced = 3
    assert disk.put(B, message, 3)
    assert disk.sent == [(B, message)]


@pytest.mark.parametrize("message", OTHERS, ids=name_of)
def test_message_that_promises_no_durability_is_sent_at_once(message):
    disk = Disk()
    assert disk.put(B, message, 99)
    assert disk.sent == [(B, message)]


def test_messages_stay_in_order_per_member_and_do_not_delay_other_members():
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


def test_messages_queued_for_a_dropped_link_are_discarded():
    disk = Disk()
    disk.put(B, VoteResponse(1), 3)
    disk.put(C, VoteResponse(1), 3)
    disk.gate.drop(B)
    disk.gate.drop(B)
    disk.sync(3)
    assert disk.sent == [(C, VoteResponse(1))]


def test_message_queued_during_a_flush_stays_in_order():
    disk, sent = Disk(), []
    for message in (success(1, 5, 1), success(1, 6, 2)):
        disk.put(B, message, 1)
    disk.synced = 1
    for _, message in disk.gate.release():
        sent.append(message)
        if message == success(1, 5, 1):
            assert not disk.put(B, TermNotice(9), 1)
    assert sent == [success(1, 5, 1), success(1, 6, 2), TermNotice(9)]


def test_every_kind_of_message_is_covered():
    assert {type(message) for message in (*ASSERTING, *OTHERS)} == set(get_args(Message))
