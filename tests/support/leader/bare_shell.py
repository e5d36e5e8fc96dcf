"""Provides a `LeaderShell` without a broker, for tests of the shell and of single components."""

from raft.node.follow_ups import FollowUps
from server.node.leader.shell import LeaderShell
from tests.support.clocks.moved_loop import MovedLoop
from tests.support.leader.harness import RecordingConnection


class BareShell:
    """A `LeaderShell` on an event loop that the test advances, with a lease that the test controls."""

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
            owner=self,
            loop=self.loop,
            connection=self.nats,
            raft=self,
            lease=self,
            monotonic_ns=self._now_ns,
            wall_ns=self._now_ns,
            on_fatal=self.fatal.append,
            follow_ups=FollowUps(self.loop),
        )

    def propose(self, *_entry: object) -> int:
        return 0

    def check_lease(self) -> bool:
        return self.is_confirmed

    def on_lease_changed(self) -> None:
        self.changes.append(self.shell.is_suspended)

    def _now_ns(self) -> int:
        return self.loop.now_ns

    def on_finish(self) -> None:
        self.finished += 1
