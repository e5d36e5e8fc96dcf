"""Scripted scenarios in which disks revert to an earlier state (O656). `reverts.py` lists what is checked.

The *odd node* is the one whose log no longer agrees with the quorum's, usually because only its disk was not reverted.
"""

from collections.abc import Callable
from typing import Any

from raft.consensus.history_check import HistoryCheck
from raft.consensus.sender import LogSender
from raft.membership import Member
from raft.messages import Dispute, Overruled

from .defects import DEFECTS, Defect
from .group import DiskCopy
from .profile import Profile
from .reverts import Forks
from .scenarios import SCENARIOS
from .violation import ViolationError


def forking(*diverged: str, **fields: Any) -> Callable[[Callable[[Forks], None]], None]:
    """Register a scenario after which exactly the nodes `diverged` must have diverged."""

    def register(steps: Callable[[Forks], None]) -> None:
        def run(seed: int) -> None:
            with Forks(seed, Profile(**fields)) as world:
                world.begin("n1")
                steps(world)
                world.wait(8.0)
                if world.diverged() != list(diverged):
                    raise ViolationError("diverged", f"{world.diverged()} have diverged, not {diverged}")
                world.finish()

        SCENARIOS[steps.__name__] = run

    return register


def work(world: Forks, count: int, *node_ids: str) -> None:
    """Start these nodes, and commit `count` entries."""
    for node_id in node_ids:
        world.start(world.hosts[node_id])
    world.until(lambda: world.leader() and world.leader().serves_clients, "nobody serves")
    world.propose(world.serving(), count)
    world.wait(1.0)


def power_off(world: Forks) -> list[DiskCopy]:
    """Kill all nodes, and return copies of their disks."""
    for process in world.group.running():
        process.kill()
    return [world.group.copy_disk(host) for host in world.hosts.values()]


def fork(world: Forks, *, lost: int, new: int, elections: int = 1) -> None:
    """Let all nodes commit `lost` entries. Then revert n1 and n2, and let them commit `new` others without n3."""
    copies = power_off(world)
    for _ in range(elections):
        work(world, lost, *world.hosts)
        power_off(world)
    world.revert(world.hosts["n1"], copies[0])
    world.revert(world.hosts["n2"], copies[1])
    work(world, new, "n1", "n2")


@forking("n3")
def odd_node_is_ahead(world: Forks) -> None:
    """Two of three disks revert and the term is reused.

    The third node, whose log is longer, must be marked diverged.
    """
    fork(world, lost=40, new=5)
    world.start(world.hosts["n3"])


@forking("n3")
def odd_node_is_level(world: Forks) -> None:
    """Two of three disks revert. The third node has diverged although its log ends with the same index and term."""
    fork(world, lost=5, new=5)
    world.start(world.hosts["n3"])


@forking("n3")
def odd_node_is_behind(world: Forks) -> None:
    """Two of three disks revert.

    The third node has diverged although the leader's longer log seems to continue its own.
    """
    fork(world, lost=5, new=40)
    world.start(world.hosts["n3"])


@forking("n3", trailing_entries=0)
def odd_node_is_offered_a_snapshot(world: Forks) -> None:
    """A diverged node keeps its state instead of installing the leader's snapshot, also after a restart."""
    fork(world, lost=5, new=40)
    world.start(world.hosts["n3"])
    world.wait(5.0)
    world.process("n3").kill()
    world.start(world.hosts["n3"])


@forking("n3")
def odd_node_starts_first(world: Forks) -> None:
    """Two nodes with different histories elect no leader, although one has the latest term and the longest log."""
    fork(world, lost=20, new=5, elections=3)
    power_off(world)
    world.start(world.hosts["n3"])
    world.start(world.hosts["n1"])
    if world.time.run_until(lambda: any(one.node.leader for one in world.group.running()), world.time.now + 8.0):
        raise ViolationError("diverged", "two nodes with different histories have elected a leader")
    world.start(world.hosts["n2"])


@forking("n1")
def odd_node_still_leads(world: Forks) -> None:
    """A partitioned leader returns after both followers have reverted and elected another.

    Only it is marked diverged.
    """
    copies = [world.group.copy_disk(host) for host in world.hosts.values()]
    for node_id in ("n2", "n3", "n1"):
        world.hand_over(node_id)
        work(world, 5)
    odd = world.process("n1")
    odd.node._consensus.conf.leaderFallbackTimeout = 8.0  # it keeps its role for as long as a slow timer would let it
    heal = world.part("n1", ["n2", "n3"])
    for number in (1, 2):
        world.revert(world.hosts[f"n{number + 1}"], copies[number])
        world.start(world.hosts[f"n{number + 1}"])
    world.until(lambda: any(world.process(one).serves_clients for one in ("n2", "n3")), "no second leader")
    world.wait(1.0)
    heal()
    world.wait(8.0)


@forking()
def reused_term_in_an_uncommitted_tail(world: Forks) -> None:
    """Two disks revert, and the third node's conflicting entries were never committed. They are simply replaced."""
    world.wait(1.0)
    term = world.serving().node.term
    world.serving().give_way("n3")

    # The copies must have the entry that the leader commits as it gives way, but not the next term.
    world.until(lambda: world.process("n3").node.term > term, "n3 started no election")
    copies = [world.group.copy_disk(host) for host in world.hosts.values()]
    world.until(lambda: world.process("n3").node._consensus.is_leader, "n3 was not elected")
    heal = world.part("n3", ["n1", "n2"])
    world.wait(0.1)
    world.process("n3").kill()
    heal()
    world.revert(world.hosts["n1"], copies[0])
    world.revert(world.hosts["n2"], copies[1])
    work(world, 0, "n1", "n2")
    world.start(world.hosts["n3"])


@forking()
def all_disks_revert_together(world: Forks) -> None:
    """If all disks revert to copies from the same moment, no node diverges and the cluster recovers by itself."""
    work(world, 5)
    copies = [world.group.copy_disk(host) for host in world.hosts.values()]
    power_off(world)
    work(world, 20, *world.hosts)
    for host, copy in zip(world.hosts.values(), copies, strict=True):
        world.revert(host, copy)
    work(world, 5, *world.hosts)


@forking(trailing_entries=3)
def one_disk_reverts(world: Forks) -> None:
    """A follower's disk and then the leader's reverts while the other nodes keep running. Both nodes catch up."""
    copies = {node_id: world.group.copy_disk(host) for node_id, host in world.hosts.items()}
    world.hand_over("n2")
    work(world, 20)
    for node_id in ("n3", "n2"):
        world.revert(world.hosts[node_id], copies[node_id])
        work(world, 20, node_id)
        world.form()


def _overrule_at_once(sender: LogSender, member: Member, message: Dispute, _confirmed_s: float) -> None:
    sender._send(member, Overruled(message.leadership))


DEFECTS["unchecked_history"] = Defect(
    "index and term identify an entry",
    lambda: [(HistoryCheck, "first_conflict", lambda *_: None)],
    "odd_node_is_behind",
    ("R6",),
)
DEFECTS["vote_for_another_history"] = Defect(
    "a node votes for a candidate that lacks what the node has committed",
    lambda: [(HistoryCheck, "refuses", lambda *_: False)],
    "odd_node_starts_first",
    ("diverged",),
)
DEFECTS["overruled_without_a_quorum"] = Defect(
    "any leader may declare that a node has diverged",
    lambda: [(LogSender, "disputed", _overrule_at_once)],
    "odd_node_still_leads",
    ("diverged",),
)
