"""Seeds in which any disks revert to any earlier state, so that histories fork and acknowledged entries are lost.

O656 must still hold, which `ForkChecks` tests without relying on the nodes' own comparison:

- `R6`: every node applies an entry on top of the same predecessor.
- `overwritten`: a snapshot replaces only a state that it continues.
- `false alarm`: a leader overrules only a node that has committed an entry that the leader lacks.
- `diverged`: such a node never leads, is not ready, and keeps its state, also after a restart.
- `R19`: if a quorum shares a history, it serves. Every other node catches up or is listed, and can be replaced.
"""

from dataclasses import replace
from itertools import combinations
from random import Random
from typing import Final, Self

from raft.engine import Role
from raft.messages import Message, Overruled
from raft.state_machine import CommittedEntry
from server.monitoring.node_status import DIVERGED

from . import profile
from .checks import Checks
from .group import DiskCopy, Group
from .host import Host, Process
from .readiness_scenarios import problems
from .scenarios import Scenario
from .simulation import RECOVERY_S
from .violation import ViolationError

FAULTS: Final = (
    *("crash", "crash_all", "crash_at_moment", "crash_leader", "stop", "give_way", "pause", "slow_disk", "reconnect"),
    *("lose_messages", "cut", "one_way_cut", "isolate", "bridge", "slow_link", "crash_in_copy"),
)

type Entry = tuple[int, int, bytes]
"""The index, term and data of a log entry. No two proposals have the same data."""

ROOT: Final[Entry] = (0, 0, b"")


class ForkChecks(Checks):
    """Replaces the checks that assume a single history with checks on the tree of all histories."""

    def __init__(self, group: Group) -> None:
        super().__init__(group)
        self._parents: dict[Entry, Entry] = {}
        self._last: dict[Process, Entry] = {}
        """The last entry that each process has applied."""
        self._by_state: dict[tuple[int, int, bytes], Entry] = {(0, 0, b""): ROOT}
        self.watch = self._overruled

    def history(self, process: Process, last_index: int = 0) -> list[Entry]:
        """Return the entries that a process has applied, and those that follow in its log up to `last_index`."""
        entries = [self._last[process]]
        while entries[-1] != ROOT:
            entries.append(self._parents[entries[-1]])
        later = [(index, term, command[1:]) for command, index, term in process.log if index > entries[0][0]]
        return entries[::-1] + [one for one in later if one[0] <= last_index]

    def after_call(self, process: Process) -> None:
        """Check that a diverged node does not stand for election."""
        self.copies.after_call(process)
        if process.host.is_diverged and process.node.role is not Role.FOLLOWER:
            raise ViolationError("diverged", f"{process.host.node_id} is {process.node.role.name}")

    def applied(self, process: Process, entry: CommittedEntry) -> None:
        """Check that the entry has the same predecessor on every node."""
        new, last = (entry.index, entry.term, bytes(entry.data)), self._last[process]
        state = (entry.index, entry.term, process.store.configuration())
        if self._parents.setdefault(new, last) != last or self._by_state.setdefault(state, new) != new:
            raise ViolationError("R6", f"{process.host.node_id} applies entry {entry.index} to another history")
        self._last[process] = new

    def loaded(self, process: Process) -> None:
        """Check that a snapshot continues the state that it replaces."""
        before = self._last.get(process)
        self._last[process] = self._by_state[*process.store.last_applied(), process.store.configuration()]
        if before is not None and (process.host.is_diverged or before not in self.history(process)):
            raise ViolationError("overwritten", f"a snapshot replaces entry {before[0]} of {process.host.node_id}")

    def diverged(self, process: Process) -> None:
        """Count a diverged node, which is not a failure in these runs."""
        process.world.counts["diverged"] += 1

    def _overruled(self, leader: Process, node_id: str, message: Message) -> None:
        node = self._group.hosts[node_id].process
        if isinstance(message, Overruled) and node is not None and node.is_up and node.node._history_check.disputed:
            committed = self.history(node, node.node.statistics().commit_index)
            is_disputed = node.node._history_check.disputed == message.leadership
            if is_disputed and {*committed} <= {*self.history(leader, leader.log[-1].index)}:
                raise ViolationError("false alarm", f"{leader.host.node_id} has all that {node_id} has committed")


class Forks(Scenario):
    """A cluster whose disks may revert."""

    def __enter__(self) -> Self:
        super().__enter__()
        self.checks = self.group.checks = ForkChecks(self.group)
        return self

    def diverged(self) -> list[str]:
        """Return the IDs of the nodes that have recorded that they have diverged."""
        return [node_id for node_id, host in self.hosts.items() if host.is_diverged]

    def revert(self, host: Host, journal: DiskCopy, store: DiskCopy | None = None) -> None:
        """Cut the power of a host, and revert its disk. With `store`, that part comes from another copy."""
        self.note(f"-- revert the disk of {host.node_id}")
        self.counts["reverts"] += 1
        if host.process is not None:
            host.process.kill()
        self.group.revert(host, journal, store)

    def run(self) -> None:
        """Propose entries, copy and revert disks, and inject other faults. Then heal everything and check the nodes."""
        self.form()
        self.network.faults = self.profile.network
        self.group.faults.begin()
        hosts, random = list(self.hosts.values()), self.random
        copies = {host: [self.group.copy_disk(host)] for host in hosts}
        end = self.time.now + self.profile.busy_s
        while self.time.now < end:
            self.wait(random.uniform(0.0, 0.2))
            if (leader := self.leader()) is not None and not leader.loop.is_paused:
                self.propose(leader, random.randint(1, 4))
            if random.random() < 0.2:
                copies[host := random.choice(hosts)].append(self.group.copy_disk(host))
            if random.random() < 0.015:
                self._revert_some(copies)
        self.note("-- heal")
        self.network.heal()
        self.pace.snapshot_failure = 0.0
        self.group.faults.heal()
        self.finish()

    def _revert_some(self, copies: dict[Host, list[DiskCopy]]) -> None:
        """Revert one disk, a quorum or all. The other nodes are often cut off, or they would win the election."""
        random, count = self.random, len(self.hosts)
        hosts = random.sample(list(copies), random.choice((1, count // 2 + 1, count // 2 + 1, count)))
        reverted = [host.node_id for host in hosts]
        for host in hosts:
            has_two_volumes = self.profile.trailing_entries > 1000 and random.random() < 0.5
            self.revert(host, *random.choices(copies[host], k=1 + has_two_volumes))
            self.time.later(random.choice((0.1, 0.1, 4.0)) * random.random(), self.group.restart, host)
        for node_id in self.others(*reverted):
            if random.random() < 0.6:
                self.time.later(random.uniform(1.0, 5.0), self.part(node_id, self.others(node_id)))

    def finish(self) -> None:
        """Require that each node matches the leader or is listed as diverged, and that a wipe repairs the latter."""
        self.wait(2.0)
        self.settle(self._undecided, 3 * RECOVERY_S)
        if self.leader() is None:
            self.counts["without a quorum"] += 1
            return
        listed = [node_id for kind, node_id in problems(self) if kind == "diverged"]
        if listed != self.diverged() or any(self.process(one).unready != DIVERGED for one in listed):
            raise ViolationError("diverged", f"{self.diverged()} have diverged, and {listed} are listed")
        for node_id in listed:
            self.process(node_id).kill()
            self.group.wipe(self.hosts[node_id])
            self.group.start(self.hosts[node_id])
            self.settle(self._undecided)
        self.settle(lambda: "" if self.group.is_converged() else "the replaced nodes have not joined")

    def _undecided(self) -> str:
        """Describe a node that has neither caught up nor diverged, or a quorum that does not serve."""
        running, leader = self.group.running(), self.leader()
        if len(running) < len(self.hosts):
            return "not all nodes are running"
        sound = [one for one in running if not one.host.is_diverged]
        if leader is None or not leader.serves_clients:
            return "a quorum with one history has no leader" if leader is not None or self._has_quorum(sound) else ""
        history = self.checks.history(leader)
        odd = [one.host.node_id for one in sound if one.unready or self.checks.history(one) != history]
        return f"{odd} have neither caught up nor diverged" if odd else ""

    def _has_quorum(self, nodes: list[Process]) -> bool:
        """Return whether a quorum's newest log has everything that this quorum has committed."""
        for quorum in combinations(nodes, len(self.hosts) // 2 + 1):
            newest = max(quorum, key=lambda one: (one.log[-1].term, one.log[-1].index))
            entries = {*self.checks.history(newest, newest.log[-1].index)}
            committed = (self.checks.history(one, one.node.statistics().commit_index) for one in quorum)
            if newest.node.may_apply() and all(map(entries.issuperset, committed)):
                return True
        return False


def draw(seed: int, node_counts: tuple[int, ...] = (), _weather: str = "") -> profile.Profile:
    """Return the profile of a seed. It has no clients, because acknowledged messages may be lost."""
    random = Random(f"reverts {seed}")
    drawn = profile.draw(seed, node_counts or random.choice(((3,), (3,), (3,), (5,))), "rough")
    return replace(
        drawn,
        is_grown=False,
        transit_bytes=0,
        busy_s=15.0,
        trailing_entries=random.choice((0, 3, 30, 100_000)),
        faults=tuple(one for one in drawn.faults if one in FAULTS),
    )
