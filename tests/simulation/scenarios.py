"""Scripted scenarios in one Raft cluster that random faults rarely produce.

Each must pass normally, and fail when its defect is planted.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, Self

from raft.consensus.sender import WINDOW_BYTES
from raft.engine import Role
from raft.journal.log import BASE_COMMAND
from raft.membership import Configuration
from raft.messages import Message, PreVoteResponse
from store.entries import entry
from store.entries.operations import CloseClient
from store.machine.owners import mark_restored

from .checks import Checks
from .group import Group
from .host import Host, Process
from .network import NetworkFaults
from .profile import Profile
from .simulation import Simulation
from .violation import ViolationError

LATE_S: Final = 2.4
"""The delay in seconds that makes a reply arrive two elections late."""

SCENARIOS: Final[dict[str, Callable[..., None]]] = {}
"""The scenarios by name. Each takes a seed, and raises ViolationError."""


class Scenario(Simulation):
    """A simulation without random faults or clients, which a scenario drives step by step."""

    def __enter__(self) -> Self:
        super().__enter__()
        self.group = self.groups[0]
        self.hosts, self.leader = self.group.hosts, self.group.leader
        return self

    def begin(self, leader_id: str = "") -> Process:
        """Form the cluster and return its leader, which is `leader_id` if that is given."""
        self.form()
        if leader_id:
            self.hand_over(leader_id)
            self.form()
        return self.serving()

    def hand_over(self, node_id: str) -> None:
        """Transfer leadership, and wait until the successor leads."""
        self.serving().give_way(node_id)
        self.until(lambda: self.leader() is self.process(node_id), f"{node_id} did not take over")

    def start(self, host: Host) -> None:
        """Start a host, and wait until it has built its Raft node."""
        self.group.start(host)
        self.until(lambda: host.process.is_up, f"{host.node_id} did not start")

    def serving(self) -> Process:
        """Return the node that leads in the latest term."""
        leader = self.leader()
        if leader is None:
            raise ViolationError("R19", "nobody serves")
        return leader

    def process(self, node_id: str) -> Process:
        return self.hosts[node_id].process

    def others(self, *node_ids: str) -> list[str]:
        return [one for one in self.hosts if one not in node_ids]

    def part(self, node_id: str, others: list[str], *, both_ways: bool = True) -> Callable[[], None]:
        """Partition a node from others. Call the returned function to heal the partition."""
        pairs = [(node_id, other) for other in others]
        return self.network.cut(pairs + [pair[::-1] for pair in pairs] * both_ways)

    def back_up(self, group: Group, *, is_marked: bool = True) -> Callable[[], None]:
        """Back up a cluster group of one node. The returned function kills the node and starts it from the backup.

        Without `is_marked`, the node does not know that it was restored, as after a copy of its directory.
        """
        (host,) = group.hosts.values()
        self.until(group.is_converged, f"{group.name} did not come to rest")
        log, applied = replace(host.journal.log, entries=list(host.journal.log.entries)), list(group.checks.log)

        def restore() -> None:
            host.process.kill()
            host.journal.log, group.checks = replace(log, entries=list(log.entries)), Checks(group)
            group.checks.log = list(applied)
            group.rewind(host, len(applied))
            group.start(host)
            if is_marked:
                self.until(lambda: host.process.data, "the store was not opened")
                group.checks.restored_index = len(applied)
                mark_restored(host.process.store.state)
            self.until(lambda: group.leader() and group.leader().serves_clients, f"{group.name} has no leader")

        return restore

    def propose(self, process: Process, count: int, size: int = 50) -> None:
        """Propose distinct log entries that the store refuses, so that they have no effect on the broker."""
        for _ in range(count):
            operation = CloseClient(str(next(self.numbers)).ljust(size))
            process.node.propose(entry.encode([operation], [], 0), lambda _outcome: None)


def scenario(kind: type[Scenario] = Scenario, **fields: Any) -> Callable[[Callable[[Scenario], None]], None]:
    """Register a scenario whose profile has these fields. All final checks follow its last step."""

    def register(steps: Callable[[Scenario], None]) -> None:
        def run(seed: int) -> None:
            with kind(seed, Profile(**fields)) as world:
                steps(world)
                world.finish()

        SCENARIOS[steps.__name__] = run

    return register


@scenario()
def slow_disk_of_the_leader(world: Scenario) -> None:
    """A leader with a slow disk and one reachable follower must wait for its own write before it commits (R8)."""
    leader = world.begin()
    absent = world.others(leader.host.node_id)[0]
    heal = world.part(absent, world.others(absent))
    leader.host.speed.base_s = 0.1
    world.propose(leader, 1)
    world.wait(1.0)
    heal()


@scenario()
def store_behind_its_journal(world: Scenario) -> None:
    """A node crashes before its store has written the last entries. It must apply them again (R6)."""
    leader = world.begin()
    world.propose(leader, 5)
    world.until(lambda: leader.node.last_applied == leader.log[-1][1], "nothing was committed")
    leader.kill()
    world.start(leader.host)


@scenario()
def late_answers(world: Scenario) -> None:
    """A leader receives replies late and cannot reach its followers. It must not serve on stale confirmations (R7)."""
    leader = world.begin()
    me = leader.host.node_id
    for other in world.others(me):
        world.network.slow(other, me, 0.9)
    world.wait(1.5)
    world.propose(leader, 1)
    heal = world.part(me, world.others(me), both_ways=False)
    world.until(lambda: world.leader() is not leader and world.leader() is not None, "nobody else leads")
    world.wait(2.0)
    heal()
    for other in world.others(me):
        world.network.slow(other, me, 0.0)


@scenario()
def living_leader(world: Scenario) -> None:
    """A follower that has lost contact with its leader gets no votes from nodes that still have contact (R7)."""
    leader = world.begin()
    first, _second = world.others(leader.host.node_id)
    heal = world.part(leader.host.node_id, [first])
    world.wait(5.0)
    if world.serving() is not leader:
        raise ViolationError("F16", "a leader that a majority heard was replaced")
    heal()


@scenario()
def return_of_the_isolated(world: Scenario) -> None:
    """A node returns from a long partition. The leader and the term must not change."""
    leader = world.begin()
    term = leader.node.term
    first = world.others(leader.host.node_id)[0]
    heal = world.part(first, world.others(first))
    world.wait(6.0)
    world.propose(leader, 5)
    heal()
    world.wait(4.0)
    if leader.node.role is not Role.LEADER or leader.node.term != term:
        raise ViolationError("F16", "a node that was cut off deposed the leader when it came back")


@scenario()
def base_of_a_reset_log(world: Scenario) -> None:
    """The only node that can lead has a store that is ahead of its journal, so its log lacks the last applied entry.

    A follower that lacks only that entry must receive a snapshot (R6).
    """
    leader = world.begin()
    world.propose(leader, 20)
    world.until(world.group.is_converged, "20 entries were not replicated")
    ahead, behind, down = world.hosts.values()
    for host in world.hosts.values():
        assert host.process is not None
        host.process.kill()
    down.is_wanted = False
    last = ahead.stored_index
    for host in (ahead, behind):  # the last entry had not reached their journals
        log = host.journal.log
        log.entries.pop()
        log.next_index -= 1
    world.group.rewind(behind, last - 1)
    world.start(ahead)
    world.start(behind)
    world.until(lambda: world.leader() is not None, "nobody leads")
    world.wait(3.0)
    if any(one[0] == BASE_COMMAND and index > 1 for index, one in enumerate(world.process(behind.node_id).log)):
        raise ViolationError("R6", f"{behind.node_id} has a placeholder in the middle of its log")
    world.start(down)
    down.is_wanted = True


@scenario(node_counts=(5,))
def answer_of_an_earlier_term(world: Scenario) -> None:
    """An acknowledgement arrives after its sender has lost the entries and the leader has been re-elected (R1).

    There are five nodes. n1 leads and reaches only n2, whose replies are delayed. The others elect a leader, which
    truncates n2's log. Then n1 leads again and only n4 receives its new entries. Counting the late reply would give a
    false quorum of three.
    """
    first = world.begin("n1")
    begin = world.time.now
    world.network.slow("n2", "n1", LATE_S)
    heal_first = world.part("n1", ["n3", "n4", "n5"])
    heal_second = world.part("n2", ["n3", "n4", "n5"])
    world.propose(first, 30)
    world.wait(0.3)
    heal_between = world.part("n1", ["n2"], both_ways=False)
    world.until(
        lambda: any(world.process(one).node.is_serving for one in ("n3", "n4", "n5")), "no other leader", within_s=3.0
    )
    second = next(world.process(one) for one in ("n3", "n4", "n5") if world.process(one).node.is_serving)
    world.propose(second, 3)
    heal_second()
    heal_first()
    world.until(
        lambda: world.process("n1").log[-1][1] == second.log[-1][1] == world.process("n2").log[-1][1],
        "no truncation",
        2.0,
    )
    world.wait(0.05)  # so that n1's answers have come
    world.hand_over("n1")
    second.kill()
    heal_between()
    witness = next(one for one in ("n3", "n4", "n5") if one != second.host.node_id)
    absent = next(one for one in ("n3", "n4", "n5") if one not in (second.host.node_id, witness))
    heal_absent = world.part("n1", [absent], both_ways=False)
    world.network.slow("n1", "n2", 3.0)
    world.propose(first, 60)
    assert world.time.now - begin < LATE_S, "the late answer came too early"
    world.wait(LATE_S + 0.7 - (world.time.now - begin))
    heal_absent()
    world.network.heal()
    world.start(second.host)


@scenario()
def two_removals(world: Scenario) -> None:
    """A partitioned leader is asked to remove the other nodes one by one. It must not become the only member (R6)."""
    leader = world.begin()
    me = leader.host.node_id
    heal = world.part(me, world.others(me))
    for other in world.others(me):
        leader.node.remove_node(other, lambda _error: None)
    world.propose(leader, 3)
    world.until(lambda: world.leader() is not leader and world.leader() is not None, "nobody else leads")
    world.propose(world.serving(), 3)
    world.wait(2.0)
    heal()


@scenario()
def configuration_cut_off(world: Scenario) -> None:
    """A partitioned leader's uncommitted removal of a node is truncated.

    It must count that node as a member again (R19).
    """
    leader = world.begin()
    me = leader.host.node_id
    first, second = world.others(me)
    heal = world.part(me, [first, second])
    leader.node.remove_node(second, lambda _error: None)
    world.until(lambda: world.leader() is not leader and world.leader() is not None, "nobody else leads")
    world.propose(world.serving(), 3)
    heal()
    world.until(lambda: world.process(me).log[-1][1] == world.serving().log[-1][1], "the old leader does not catch up")
    if not isinstance(leader.node.configuration, Configuration) or len(leader.node.configuration.members) != 3:
        raise ViolationError("R19", f"{me} still takes the configuration that was cut off for the one that counts")


@scenario(snapshot_nodes=(1, 2, 3))
def snapshot_up_to_the_log(world: Scenario) -> None:
    """A node has lost its store, and its snapshot ends at the first entry of its log.

    The later entries were acknowledged and must be kept (R1).
    """
    world.begin()
    world.propose(world.serving(), 20)
    world.until(world.group.is_converged, "20 entries were not replicated")
    full, trimmed, short = world.hosts.values()
    middle = full.stored_index - 8
    for host in world.hosts.values():
        assert host.process is not None
        host.process.kill()
        world.group.rewind(host, middle + 1)
    log = trimmed.journal.log
    del log.entries[: middle + 1 - log.start_index]
    log.first_index = middle + 1
    world.group.rewind(trimmed, 0)
    log = short.journal.log
    del log.entries[middle + 2 - log.start_index :]
    log.next_index = middle + 2
    full.is_store_stuck = True  # copies are made of what is durable
    world.start(full)
    world.start(trimmed)
    world.until(lambda: world.counts["snapshots"] == 1, "no snapshot was fetched")
    world.process(full.node_id).kill()
    world.start(short)
    world.until(lambda: world.leader() is not None, "nobody else leads")
    full.is_store_stuck = False
    for host in world.hosts.values():
        if host.process is not None:
            host.process.kill()
        world.start(host)


@scenario()
def wiped_node(world: Scenario) -> None:
    """A node loses its disk after acknowledging entries. It must not form a quorum with a node that lacks them (R1)."""
    leader = world.begin()
    me = leader.host.node_id
    wiped, behind = world.others(me)
    heal = world.part(behind, world.others(behind))
    world.propose(leader, 10)
    world.until(lambda: world.process(wiped).node.last_applied == leader.log[-1][1] > 10, "nothing was committed")
    for host in world.hosts.values():
        assert host.process is not None
        host.process.kill()
    world.group.wipe(world.hosts[wiped])
    heal()
    world.start(world.hosts[wiped])
    world.start(world.hosts[behind])
    world.wait(5.0)
    world.start(world.hosts[me])
    world.until(world.group.is_whole, "the wiped node does not come back")


@scenario()
def unheard_candidate(world: Scenario) -> None:
    """A candidate is partitioned before any node sees its term.

    When it returns, its term must depose the leader (R19).
    """
    leader = world.begin()
    me = leader.host.node_id
    heal = world.part(me, world.others(me), both_ways=False)
    world.until(lambda: _in_role(world, Role.CANDIDATE) is not None, "nobody stands")
    candidate = _in_role(world, Role.CANDIDATE)
    assert candidate is not None
    heal_candidate = world.part(candidate.host.node_id, world.others(candidate.host.node_id), both_ways=False)
    heal()
    world.wait(1.5)
    heal_candidate()
    world.wait(1.0)
    world.propose(world.serving(), 3)


def _in_role(world: Scenario, role: Role) -> Process | None:
    return next((one for one in world.group.running() if one.node.role is role), None)


@scenario(node_counts=(5,))
def repeated_votes(world: Scenario) -> None:
    """In a cluster of five, a candidate reaches only one node, whose vote arrives twice. It must count once (R7)."""
    leader = world.begin()
    me = leader.host.node_id
    world.network.faults = NetworkFaults(duplicate=1.0)
    leader.stop()
    world.until(lambda: _in_role(world, Role.CANDIDATE) is not None, "nobody stands")
    heir = _in_role(world, Role.CANDIDATE)
    assert heir is not None
    friend = next(one for one in reversed(world.others(me, heir.host.node_id)))
    rest = world.others(heir.host.node_id, friend)
    heals = [world.part(heir.host.node_id, rest), world.part(friend, rest)]
    world.until(lambda: world.hosts[me].process is None, "the old leader does not end")
    world.start(world.hosts[me])
    world.until(
        lambda: any(world.process(one).node.is_serving for one in rest), "three of five elect nobody", within_s=20.0
    )
    for heal in heals:
        heal()


@scenario()
def restarted_voter(world: Scenario) -> None:
    """A node votes and is killed before it hears from the winner. It must not vote again in that term (R7)."""
    old = world.begin()
    me = old.host.node_id
    old.kill()
    world.until(lambda: _in_role(world, Role.LEADER) is not None, "nobody is elected")
    new = _in_role(world, Role.LEADER)
    assert new is not None
    voter = world.others(me, new.host.node_id)[0]
    world.process(voter).kill()
    heal = world.part(new.host.node_id, world.others(new.host.node_id))
    world.start(world.hosts[voter])
    world.start(world.hosts[me])
    world.until(
        lambda: any(world.process(one).node.is_serving for one in (me, voter)),
        "two of three elect nobody",
        within_s=20.0,
    )
    heal()


@scenario()
def late_pre_vote(world: Scenario) -> None:
    """A node that confirms its leader's lease while its pre-vote is in flight must not start an election (R7)."""
    leader = world.begin()
    me = leader.host.node_id
    first, second = world.others(me)
    granted: list[tuple[str, str]] = []

    def watch(process: Process, destination: str, message: Message) -> None:
        if isinstance(message, PreVoteResponse):
            granted.append((process.host.node_id, destination))

    world.network.slow(first, second, 0.3)
    world.network.slow(second, first, 0.3)
    world.network.slow(first, me, 0.25)
    world.network.slow(second, me, 0.25)
    world.wait(1.0)
    ends = {other: world.network.cut([(me, other)]) for other in (first, second)}
    world.group.checks.watch = watch
    world.until(lambda: bool(granted), "nobody asks for pre-votes")
    helper, asking = granted[0]
    ends[asking]()
    world.network.slow(first, second, 0.0)
    world.network.slow(second, first, 0.0)
    world.wait(1.5)
    ends[helper]()
    world.network.heal()


@scenario()
def lost_acknowledgement(world: Scenario) -> None:
    """An ack is lost, and its entry is resent after later ones are committed. The follower must keep those (R1)."""
    leader = world.begin()
    me = leader.host.node_id
    near, far = world.others(me)
    first = leader.log[-1][1] + 1
    heal = world.part(far, world.others(far))
    world.hosts[near].speed.base_s = 0.02
    world.network.slow(near, me, 0.1)
    world.propose(leader, 6, size=300_000)
    journal = world.hosts[near].journal
    world.until(lambda: journal.log.next_index > first, "nothing was written")
    world.wait(0.001)
    world.network.lose(me, near)
    world.until(lambda: leader.node.last_applied > first + 1, "nothing was committed")
    leader.kill()
    world.wait(0.3)
    heal()
    world.until(lambda: world.leader() is not None, "nobody else leads")
    world.start(world.hosts[me])
    world.network.slow(near, me, 0.0)


@scenario()
def stuck_disk(world: Scenario) -> None:
    """A follower's disk hangs while the others continue. The leader's window bounds the follower's memory (R20)."""
    leader = world.begin()
    me = leader.host.node_id
    stuck = world.others(me)[0]
    world.hosts[stuck].speed.base_s = 20.0
    for _ in range(100):
        world.propose(leader, 1, size=300_000)
        world.wait(0.1)
    kept = world.process(stuck).log.bytes_in_memory
    if kept > WINDOW_BYTES + 2_000_000:
        raise ViolationError(
            "R20", f"{stuck} keeps {kept} bytes that it cannot write; allowed: {WINDOW_BYTES} and a little"
        )
    world.hosts[stuck].speed.base_s = 0.001
    world.process(stuck).kill()
    world.start(world.hosts[stuck])


@scenario(trailing_entries=0)
def offer_over_a_foreign_tail(world: Scenario) -> None:
    """A deposed leader is offered a snapshot that overlaps its own divergent entries. It must not apply them (R6)."""
    leader = world.begin()
    me = leader.host.node_id
    heal = world.part(me, world.others(me))
    world.propose(leader, 30)
    world.until(lambda: world.leader() is not leader and world.leader() is not None, "nobody else leads")
    for _ in range(5):
        world.propose(world.serving(), 10)
        world.wait(0.2)
    heal()
