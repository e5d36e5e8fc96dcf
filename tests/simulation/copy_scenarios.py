"""Members catch up by copying the messages that they lack (O980, O981). `copy_defects.py` has the planted defects.

Each scenario runs with three nodes and with five. n1 leads first, and n2 succeeds it. The *laggards* are the largest
minority: n3 of three nodes, or n4 and n5 of five. A reply carries one block, which is written before the next one.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import Any, Final
from unittest.mock import patch

from raft.engine import Role
from store.errors import StoreError
from store.lmdb import layout

from .client import Client
from .host import Host
from .rot import files
from .rot.world import Rot
from .scenarios import Scenario, scenario
from .stores import COMPACTION_STEP_BYTES, Ranges
from .violation import ViolationError

SMALL_STEPS: Final = {"supplier.REPLY_BYTES": 2000, "target.UNWRITTEN_MAX_BYTES": 1}
CHANNEL: Final = "copied"


def only_catalogs() -> AbstractContextManager[object]:
    """Make leaders refuse to supply messages. A member flags its store once it has a catalog, and gets no further."""
    return patch("server.cluster.catch_up.supplier._parts", side_effect=StoreError("it supplies only catalogs"))


class Copies(Scenario):
    """The steps that these scenarios share."""

    @property
    def laggards(self) -> list[Host]:
        return list(self.hosts.values())[len(self.hosts) // 2 + 1 :]

    @property
    def spares(self) -> list[Host]:
        """The hosts other than n1, n2 and the laggards."""
        return list(self.hosts.values())[2 : -len(self.laggards)]

    def publish(self, blocks: int, channel: str = CHANNEL, *, padding: int = 2000, interval_s: float = 0.07) -> None:
        """Commit blocks of three messages, and wait for the stores. With the default size, none merges the blocks."""
        self.until(lambda: self.leader() and self.leader().serves_clients, "the service did not return")
        client = Client(self, f"p{next(self.numbers)}")
        self.do(client.connect())
        for _ in range(blocks):
            for _ in range(3):
                client.publish(channel, padding)
            self.wait(interval_s)
        self.until(lambda: not client.open, "a publish was not acknowledged", 1.0)
        index = self.serving().node.last_applied
        hosts = [one.host for one in self.group.running() if not one.host.is_store_stuck]
        self.until(lambda: all(one.copied is not None or one.stored_index >= index for one in hosts), "a store lags")

    def change(self, verb: str, channel: str, **fields: int) -> None:
        number = self.serving().store.state.channels[channel].channel_id
        operator = Client(self, f"operator{next(self.numbers)}")
        assert self.do(operator.command(f"change.channels.{verb}", channel=channel, id=number, **fields)) is not None

    def kill(self, hosts: Iterable[Host]) -> None:
        for host in hosts:
            host.process.kill()

    def start_all(self) -> None:
        for host in self.hosts.values():
            self.start(host)

    def fall_behind(self, blocks: int = 12) -> None:
        """Give all nodes messages 1 to 9 of `CHANNEL`, and publish further blocks while the laggards are down."""
        self.publish(3)
        self.kill(self.laggards)
        self.publish(blocks)

    def copy_up_to(self, seq: int) -> None:
        """Start the laggards, and wait until all are flagged and one has written message `seq` of `CHANNEL`."""
        laggards, number = self.laggards, self.serving().store.state.channels[CHANNEL].channel_id
        for host in laggards:
            self.start(host)
        with only_catalogs():
            self.until(lambda: all(host.copied is not None for host in laggards), "a store was not flagged")
        self.until(lambda: any((one.copied or {}).get(number, (0, 0))[1] >= seq for one in laggards), "no progress")

    def stall(self) -> None:
        """Make every read for a copy fail."""
        self.pace.snapshot_failure = 1.0

    def resume(self) -> None:
        self.pace.snapshot_failure = 0.0

    def complete(self) -> None:
        self.resume()
        self.until(lambda: all(host.copied is None for host in self.laggards), "a copy did not finish")

    def elect_by_laggards(self) -> None:
        """Stall the copies, and leave only n2 and the laggards. It needs all their votes, and then cannot commit."""
        self.stall()
        self.kill([self.hosts["n1"], *self.spares])
        self.until(lambda: self.process("n2").node.role is Role.LEADER, "the flagged members did not elect n2")
        self.wait(1.0)
        assert self.leader() is None

    def save_quorum(self) -> Callable[[], None]:
        """Copy the disks of all hosts but the laggards. The returned function restarts those hosts from the copies."""
        group, index = self.group, len(self.group.checks.log)
        disks = {host: group.copy_disk(host) for host in self.hosts.values() if host not in self.laggards}

        def revert() -> None:
            self.kill(disks)
            group.checks.abandon_after(index)
            for host, disk in disks.items():
                group.revert(host, disk)
                self.start(host)

        return revert

    def forbid_repeats(self) -> None:
        """Require that no laggard drops a message that it has written, and would have to fetch again."""
        written: dict[Host, Ranges] = {}

        def watch(host: Host, ranges: Ranges) -> None:
            for number, (_, last_seq) in written.get(host, {}).items():
                if ranges.get(number, (0, 0))[1] < last_seq:
                    raise ViolationError("lost block", f"{host.node_id} goes back from {written[host]} to {ranges}")
            written[host] = ranges

        self.group.checks.copies.watch = watch


class RottingCopies(Copies, Rot):
    """Runs the copy scenarios in a cluster that scrubs and heals."""

    healing_s = 20.0

    def damage(self, host: Host, seq: int) -> None:
        message = (self.checks.reference.state.channels[CHANNEL].channel_id, seq)
        self.damage_block(host, next(one for one in files.intact_blocks(host) if message in one.messages), "payload")


def copy_scenario(kind: type[Copies] = Copies, **fields: Any) -> Callable[[Callable[[Any], None]], None]:
    """Register a scenario for three nodes under its own name, and for five with the suffix `_of_five`."""
    fields |= {"weather": "rough", "trailing_entries": 0, "tail_max_bytes": 0, "copy_limits": SMALL_STEPS}
    fields["rot"] = ("scripted",) * issubclass(kind, Rot)

    def register(steps: Callable[[Copies], None]) -> None:
        def run(world: Copies) -> None:
            if world.begin().host.node_id != "n1":
                world.begin("n1")
            steps(world)
            world.complete()
            world.publish(1, "a")
            world.start_all()

        for count, suffix in ((3, ""), (5, "_of_five")):
            run.__name__ = steps.__name__ + suffix
            scenario(kind, node_counts=(count,), **fields)(run)

    return register


# ---- crashes and elections


@copy_scenario(is_encrypted=True)
def crashes_during_a_copy(world: Copies) -> None:
    """Laggards crash while they copy, and one again before its journal follows the completed store. All keys differ."""
    world.fall_behind(20)
    world.forbid_repeats()
    world.copy_up_to(15)
    world.kill(world.laggards)
    world.copy_up_to(24)
    host = world.laggards[0]
    host.process.trip = "installed"
    world.until(lambda: host.process is None, "the copy did not finish")


@copy_scenario()
def empty_node_restarts_during_a_copy(world: Copies) -> None:
    """The node has messages but no configuration. It must continue its copy, and join."""
    world.fall_behind()
    world.forbid_repeats()
    host = world.laggards[0]
    world.group.wipe(host)
    world.start_all()
    world.until(lambda: host.copied and max(host.copied.values())[1] >= 15, "the empty node did not copy")
    host.process.kill()
    world.start(host)


@copy_scenario()
def election_during_a_copy(world: Copies) -> None:
    """Flagged members vote, and finish their copies from a leader that cannot commit without them."""
    world.fall_behind()
    world.forbid_repeats()
    world.copy_up_to(15)
    world.elect_by_laggards()


@copy_scenario()
def leader_with_a_store_older_than_the_members(world: Copies) -> None:
    """The new leader has restarted, and learns what is committed only from the laggards' calls.

    Its log reaches back to theirs, so it sends them entries, which they must decline.
    """
    successor = world.hosts["n2"]
    successor.is_store_stuck = True
    world.fall_behind()
    world.copy_up_to(15)
    successor.process.kill()
    successor.is_store_stuck = False
    world.start(successor)
    world.elect_by_laggards()


@copy_scenario()
def leader_with_an_older_store(world: Copies) -> None:
    """Laggards must fetch purged messages again, drop their newest ones, and return to a channel that was recreated."""
    world.fall_behind(5)
    world.publish(2, "recreated")
    successor = world.hosts["n2"]
    successor.is_store_stuck = True
    world.change("purge", CHANNEL, first=17)  # within a block
    world.change("delete", "recreated")
    world.publish(12, "recreated")  # the larger channel is copied first
    world.publish(6)
    world.copy_up_to(30)
    world.stall()
    world.hand_over("n2")
    world.resume()
    world.until(lambda: world.counts["copies"], "no copy finished")
    assert successor.stored_index in [host.stored_index for host in world.laggards]
    successor.is_store_stuck = False


@copy_scenario()
def lost_store_with_a_current_journal(world: Copies) -> None:
    """Such a node acknowledges entries, does not stand with the longest log, and keeps it beside an older snapshot."""
    first = world.hosts["n1"]
    world.publish(6)
    world.kill(world.hosts.values())
    for host in world.laggards:
        world.group.rewind(host, 0)
        world.start(host)
    first.is_store_stuck = True
    world.start(first)  # the first entry of its new term gives the laggards a configuration
    with only_catalogs():
        world.publish(2, "a")
    world.stall()
    assert all(host.copied is not None for host in world.laggards)
    first.process.kill()
    world.start(world.hosts["n2"])
    world.wait(4.0)
    world.start(first)
    world.complete()
    first.is_store_stuck = False


@copy_scenario(snapshot_nodes=(2,))
def whole_snapshot_for_a_flagged_store(world: Copies) -> None:
    """The next leader cannot supply messages, like release 0.9.0."""
    world.fall_behind()
    world.copy_up_to(15)
    world.elect_by_laggards()


# ---- the contents of the stores


@copy_scenario()
def copy_beside_traffic(world: Copies) -> None:
    """The leader's store and log advance during the final round. One copy must suffice for each laggard (O981)."""
    world.fall_behind(4)
    world.copy_up_to(12)
    world.publish(40, padding=10, interval_s=0.05)
    if world.counts["copies"] != len(world.laggards):
        raise ViolationError("O981", f"{world.counts['copies']} copies have finished")


@copy_scenario()
def removals_before_a_copy(world: Copies) -> None:
    """Laggards must remove a deleted channel and purged messages before they add any."""
    world.publish(5, "deleted")
    world.fall_behind(6)
    world.change("delete", "deleted")
    world.change("purge", CHANNEL, first=5)
    world.wait(0.2)

    def watch(host: Host, ranges: Ranges) -> None:
        if sum(last + 1 - first for first, last in ranges.values()) > 15 + 9:
            raise ViolationError("room", f"{host.node_id} has more messages than before or after its copy: {ranges}")

    world.group.checks.copies.watch = watch
    world.copy_up_to(12)


@copy_scenario(is_encrypted=True)
def different_block_boundaries(world: Copies) -> None:
    """n1 merges all messages into one block. The laggards' messages end within it, and so do those of n2."""
    first, successor = world.hosts["n1"], world.hosts["n2"]
    first.is_store_stuck = True
    world.publish(2, padding=10)
    world.kill(world.laggards)
    world.publish(2, padding=10)
    successor.is_store_stuck = True
    world.publish(2, padding=10)
    first.is_store_stuck = False
    world.wait(0.3)
    assert len(files.intact_blocks(first)) == 1
    world.copy_up_to(18)
    world.stall()
    world.hand_over("n2")
    world.complete()
    successor.is_store_stuck = False


@copy_scenario()
def copied_messages_of_another_history(world: Copies) -> None:
    """The quorum's disks revert, and other messages get the sequences that the laggards have copied.

    The laggards have applied no lost entry, so they have not diverged, and only the comparison finds those messages.
    """
    world.fall_behind(0)
    revert = world.save_quorum()
    world.publish(10)
    world.copy_up_to(15)
    world.kill(world.laggards)
    revert()
    world.publish(8)
    world.start_all()


@copy_scenario()
def reverted_leader_returns_in_the_same_term(world: Copies) -> None:
    """The laggards keep running, and must compare their messages again although the leader and term are the same."""
    world.fall_behind(0)
    heal = world.part("n1", world.others("n1"))
    world.propose(world.serving(), 1)  # with the longest log, only n1 can be elected
    world.wait(0.1)
    revert = world.save_quorum()
    revert()
    heal()
    world.publish(10)
    term = world.serving().node.term
    world.copy_up_to(15)
    heals = [world.part(host.node_id, world.others(host.node_id)) for host in world.laggards]
    world.wait(0.5)
    revert()
    world.publish(12)
    assert (world.serving().host.node_id, world.serving().node.term) == ("n1", term)
    for heal in heals:
        heal()


@copy_scenario()
def compactions_during_a_copy(world: Copies) -> None:
    """Both sides replace their files during a round, and the leader again while a final round reads the old one."""
    world.fall_behind(20)
    world.forbid_repeats()
    world.copy_up_to(12)
    for process in world.group.running():
        process.loop.call_soon(process.store.maintenance.compact, 0, 4 * COMPACTION_STEP_BYTES)
    leader, member = world.serving(), world.laggards[0].process
    file = member.store._backend.view.environment
    sessions = leader.node._need._copier._supplier._sessions
    world.until(lambda: getattr(sessions.get(member.host.member), "final", None), "no final round began")
    assert member.store._backend.view.environment is not file
    member.loop.pause(0.4)
    leader.loop.call_soon(leader.store.maintenance.compact, 0)
    member.loop.call_soon(member.store.maintenance.compact, 0, 1)  # the end of the copy interrupts this one


# ---- damage


@copy_scenario(RottingCopies, is_encrypted=True)
def damage_on_both_sides_of_a_copy(world: RottingCopies) -> None:
    """The laggards cannot read the message to compare or one that they have copied, nor the leader one they lack."""
    world.fall_behind()
    world.forbid_repeats()
    for host in world.laggards:
        world.damage(host, 9)
    world.copy_up_to(21)
    world.damage(max(world.laggards, key=lambda host: max(host.copied.values())), 19)
    world.damage(world.hosts["n1"], 40)


@copy_scenario(RottingCopies)
def copy_from_the_only_damaged_leader(world: RottingCopies) -> None:
    """Service must return although no running node can read a message. Only the laggards have an older one (O961)."""
    world.fall_behind()
    world.forbid_repeats()
    world.copy_up_to(15)
    world.elect_by_laggards()
    for seq in (5, 40):
        world.damage(world.hosts["n2"], seq)


@copy_scenario(RottingCopies, is_encrypted=True)
def leader_change_while_a_damaged_store_is_replaced(world: RottingCopies) -> None:
    """A running node with a damaged record copies into a second store, and loses its leader meanwhile."""
    world.publish(12)
    host = world.laggards[0]
    world.damage_record(
        host, next(one for one in files.read_items(host, layout.META) if one.key == layout.IDENTITY_KEY)
    )
    world.until(lambda: world.counts["second stores"] and world.counts["copy transactions"] > 4, "no copy began", 30.0)
    world.process("n1").kill()
    world.publish(1)
    world.start_all()
    world.until(lambda: host.process.store.replacements, "the store was not replaced", 30.0)
