"""How long a leader keeps a commit of its store open for a member that has stopped calling."""

from unittest.mock import Mock, patch

import pytest

from raft.engine import Role
from raft.membership import Member
from raft.messages import CatchUpRequest
from server.cluster.catch_up.copying_pb2 import Call
from server.cluster.catch_up.supplier import FINAL_IDLE_S, IDLE_S, Supplier

MEMBER = Member("b", "0" * 32)


class Leader:
    """A supplier in virtual time, whose store has the one commit `source`, and whose thread works at once."""

    def __init__(self):
        self.source = Mock()
        self.raft = Mock(role=Role.LEADER)
        self.raft.is_up.return_value = True
        self.timers = []
        self._now_s = 1000.0

        store = Mock()
        store.durable_index.return_value = 0
        store.require_maintenance().supply.return_value = self.source
        with patch("asyncio.get_running_loop", return_value=self):
            self._supplier = Supplier(store, self.raft, Mock(submit=lambda work: work()), Mock())

    def time(self):
        return self._now_s

    def call_later(self, delay_s, callback, member):
        self.timers.append((self._now_s + delay_s, callback, member))

    def wait(self, seconds):
        end_s = self._now_s + seconds
        while self.timers and self.timers[0][0] <= end_s:
            self._now_s, callback, member = self.timers.pop(0)
            callback(member)
        self._now_s = end_s

    def begin_call(self, *, is_final):
        body = Call(topic=Call.CATALOG, is_final=is_final, wants_digests=True).SerializeToString()
        self._supplier.handle(MEMBER, CatchUpRequest(number=1, wanted=0, leadership=1, body=body))

    def poll(self):
        self._supplier.handle(MEMBER, CatchUpRequest(number=1, wanted=0, leadership=1))


@pytest.mark.parametrize(
    ("is_final", "is_connected", "kept_s"),
    [(False, True, IDLE_S), (True, True, FINAL_IDLE_S), (True, False, IDLE_S)],
)
def test_commit_of_an_idle_member_is_released_at_its_deadline(is_final, is_connected, kept_s):
    leader = Leader()
    leader.begin_call(is_final=is_final)
    leader.raft.is_up.return_value = is_connected

    leader.wait(kept_s - 1)
    leader.source.close.assert_not_called()

    leader.wait(1)
    leader.source.close.assert_called_once()
    assert leader.timers == []


def test_commit_stays_open_as_long_as_the_member_polls():
    leader = Leader()
    leader.begin_call(is_final=False)
    for _ in range(3):
        leader.wait(IDLE_S - 1)
        leader.poll()
    leader.source.close.assert_not_called()

    leader.wait(2 * IDLE_S)
    leader.source.close.assert_called_once()
