"""A simulated cluster group: one store, one log, and the processes that lead it in succession."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from raft.errors import NotLeaderError
from raft.node.proposals import Applied, Outcome, Unknown
from server.cluster.partitioning.missed_connects import MissedConnects
from server.config.channel_limits import ChannelLimits
from server.config.cluster import ClusterOptions
from server.config.model import Options, StoreLimits
from server.node.extensions import build_extensions
from server.node.leader.leadership import Leadership, NodeServices
from server.protocol.subjects import Subjects
from store.entries.operations import Operation
from store.store import open_store
from tests.simulation.clock import VirtualTime
from tests.simulation.moves.process import LeaderProcess
from tests.simulation.moves.wires import Nats, Wire, Wired
from tests.support.leader_harness import LogEntry

CLUSTER_ID: Final = "shared"
NODES: Final = 3


@dataclass(frozen=True, slots=True)
class _Sent:
    """An entry that is not committed yet."""

    data: bytes
    operations: Sequence[Operation]
    done: Callable[[Outcome], None]
    process: LeaderProcess


@dataclass(slots=True)
class Ending:
    """How a leadership ends."""

    committed: float = 0.5
    """The fraction of the uncommitted entries that still reach the log."""
    is_killed: bool = True
    """Whether the process exits. Otherwise it keeps running as a follower."""
    told_s: float = 0.0
    """When a surviving process is notified. Until then it is a leader without a lease."""


class Group:
    """A simulated cluster group. It reports events to `note` and violations to `fail`."""

    def __init__(
        self,
        name: str,
        channels: Sequence[str],
        time: VirtualTime,
        nats: Nats,
        random: Random,
        note: Callable[[str], None],
        commit_s: float,
        fail: Callable[[str, str], None],
    ) -> None:
        self.name = name
        self.options = Options(
            cluster_id=CLUSTER_ID,
            store="FILE",
            dir="unused",
            partitioning=True,
            allow_data_requests=True,
            limits=StoreLimits(channels=dict.fromkeys(channels, ChannelLimits())),
            cluster=ClusterOptions(group=name, node_id="a", peers=("a", "b", "c")),
        )
        self.process: LeaderProcess | None = None
        """The process that leads."""
        self.leaderships = 0
        self.on_applied: Callable[[Sequence[Operation]], None] = lambda operations: None
        self._time, self._nats, self._random, self._note, self._commit_s = time, nats, random, note, commit_s
        self._told = fail
        self._open: list[_Sent] = []
        self._term = 0
        self.store = open_store(
            None,
            cluster_id=CLUSTER_ID,
            node_id="a",
            incarnation="0011223344556677",
            post=lambda call: None,  # what is in memory is enough
            on_durable=lambda index: None,
            on_fatal=self._fail,
        )
        self._missed = [MissedConnects(lambda: round(time.now * 1e9)) for _ in range(NODES)]
        self._ears = [self._listen(node) for node in range(NODES)]

    def _listen(self, node: int) -> Wire:
        """Subscribe on a separate connection, as `Exchange` does."""
        subjects = Subjects(CLUSTER_ID)

        def hear(message: Wired) -> None:
            missed = self._missed[node]
            (missed.connect if message.sid == 1 else missed.close)(message.payload, message.reply.encode())

        wire = self._nats.connect(f"{self.name}-{node}-pc", hear, node)
        self._nats.subscribe(wire, 1, subjects.connect)
        self._nats.subscribe(wire, 2, subjects.close)
        return wire

    # ---- leaderships

    def lead(self, node: int, *, look_s: float = 0.0) -> None:
        """A process of `node` begins to lead."""
        assert self.process is None
        self._term += 1
        self.leaderships += 1
        number = 100 * (1 + ord(self.name[0])) + self._term
        process = LeaderProcess(self._time, number, self._nats, f"{self.name}-{node}.{self._term}", node, self._random)
        process.look_s = look_s
        self.process = process
        self._note(f"{process.name} leads")
        self._apply(b"", None)
        process.leadership = leadership = Leadership(
            NodeServices(
                options=self.options,
                core=process.core,
                store=self.store,
                connection=process.connection,  # type: ignore[arg-type]
                loop=process.loop,  # type: ignore[arg-type]
                propose=lambda parts, done, encoded_from: self._propose(process, parts, done, encoded_from),  # type: ignore[arg-type]
                wall_ns=process.wall_ns,
                monotonic_ns=process.monotonic_ns,
                on_fatal=self._fail,
                on_unreadable=self._fail,
                extensions=build_extensions,
                is_clustered=True,
                is_confirmed=lambda: process.is_confirmed,
                missed=self._missed[node],
            )
        )
        process.loop.run(leadership.begin())

    def end(self, ending: Ending) -> None:
        """End the leadership. Some of its uncommitted entries reach the log."""
        process, self.process = self.process, None
        assert process is not None
        assert process.leadership is not None
        lost, self._open = self._open, []
        count = round(ending.committed * len(lost))
        self._note(
            f"{process.name} {'dies' if ending.is_killed else 'leads no more'}, {count} of {len(lost)} entries stay"
        )
        if ending.is_killed:
            process.kill()
            node = process.connection.wire.server
            self._missed[node] = MissedConnects(lambda: round(self._time.now * 1e9))
        else:
            process.lose_lease(ending.told_s / 2)
            process.loop.call_later(ending.told_s, self._leads_no_more, process, lost)
        for sent in lost[:count]:
            self._apply(sent.data, sent.operations)

    def _leads_no_more(self, process: LeaderProcess, lost: Sequence[_Sent]) -> None:
        self._note(f"{process.name} has heard that it leads no more")
        assert process.leadership is not None
        process.leadership.end()
        for sent in lost:
            sent.done(Unknown())
        process.loop.call_later(5.0, process.kill)

    def close(self) -> None:
        """The simulation is over."""
        if self.process is not None:
            self.process.kill()
        self.store.close()

    # ---- the log

    def _propose(
        self,
        process: LeaderProcess,
        parts: Sequence[bytes],
        done: Callable[[Outcome], None],
        encoded_from: list[Operation],
    ) -> int:
        if process is not self.process:
            raise NotLeaderError(None)
        self._open.append(_Sent(b"".join(parts), encoded_from, done, process))
        process.loop.call_later(self._commit_s * (0.5 + self._random.random()), self._commit, process)
        return 0

    def _commit(self, process: LeaderProcess) -> None:
        if process is not self.process:
            return
        if process.is_confirmed or self._random.random() < 0.1:  # answers may come too late for the lease alone
            sent = self._open.pop(0)
            sent.done(Applied(self._apply(sent.data, sent.operations)))
        else:
            process.loop.call_later(0.02, self._commit, process)

    def _apply(self, data: bytes, operations: Sequence[Operation] | None) -> object:
        index = self.store.last_applied()[0] + 1
        (results,) = self.store.apply([LogEntry(index, self._term, memoryview(data), encoded_from=operations)])
        if operations:
            self.on_applied(operations)
        return results

    def _fail(self, error: BaseException) -> None:
        self._told("R19", f"the leader of {self.name} ends: {error!r}")
