"""Checks the size of the log entries that the harness's leader proposes when much work is released at once."""

import pytest

from raft.constants import ENTRY_MAX_BYTES
from server.broker.ingest.batches import BATCH_MAX_BYTES
from server.node.leader.proposer import MESSAGE_MAX_BYTES

MIB = 1024 * 1024

BURSTS = pytest.mark.parametrize(
    ("size", "count"),
    [
        pytest.param(MIB - 1024, 12, id="default max_payload"),
        pytest.param(MESSAGE_MAX_BYTES - 1024, 2, id="largest messages", marks=pytest.mark.full),
    ],
)
"""The size of a message's data, and a number of such messages that exceeds what one entry may take."""


def allow_largest_messages(leader):
    leader.nats.max_payload = ENTRY_MAX_BYTES
    leader.leadership.on_connected()


def settle(leader):
    """Apply and store everything that is queued."""
    leader.log.is_applying_at_once = True
    leader.loop.run()
    while leader.log.proposed or leader.leadership.waiting_bytes:
        if leader.log.proposed:
            leader.log.apply_next()
        leader.let_store_write()


class EntrySizes:
    """Records the size of each entry that a leader proposes from now on."""

    def __init__(self, leader, monkeypatch):
        self._sizes = []
        propose = type(leader.log).propose

        def record(log, parts, *rest):
            if log is leader.log:
                self._sizes.append(sum(map(len, parts)))
            return propose(log, parts, *rest)

        monkeypatch.setattr(type(leader.log), "propose", record)

    def assert_bounded(self, message_bytes):
        """Assert that no entry had more than a full batch and one step, which is 1 MiB and a message."""
        largest = max(self._sizes)
        assert message_bytes < largest <= BATCH_MAX_BYTES + MIB + message_bytes < ENTRY_MAX_BYTES, largest
