"""A leader's shell without a broker, for tests of the shell and of single components."""

from raft.node.follow_ups import FollowUps
from server.node.leader.shell import LeaderShell
from tests.support.leader_harness import RecordingConnection
from tests.support.moved_loop import MovedLoop


class BareShell:
    """A shell on a loop that the test advances, with a lease that the test controls."""

    def __init__(self) -> None:
        self.loop = MovedLoop()
        self.nats = RecordingConnection([])
        self.is_confirmed = True
        self.fatal: list[BaseException] = []
        self.finished = 0
        """The number of times that the end-of-iteration work has run."""
        self.changes: list[bool] = []
        """The value of `is_suspended` at each change of the lease."""
        self.shell = LeaderShell(
            self.loop, self.nats, lambda *_: 0, lambda: self.is_confirmed, self._now_ns, self._now_ns,
            self.fatal.append, self._finish, lambda: self.changes.append(self.shell.is_suspended),
            FollowUps(self.loop),
        )  # fmt: skip

    def _now_ns(self) -> int:
        return self.loop.now_ns

    def _finish(self) -> None:
        self.finished += 1
