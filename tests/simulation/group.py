"""A simulated cluster group: its hosts, their configuration, and its checks and faults."""

import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from raft.journal.replay import ReplayedLog
from raft.membership import Member
from server.config.models.channel_limits import ChannelLimits
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options, StoreLimits

from .checks import Checks
from .disk import DiskSpeed, JournalImage
from .faults import Faults
from .host import Host, Process
from .profile import CLUSTER_ID, LISTS
from .stores import Ranges, offline_store

if TYPE_CHECKING:
    from store.machine.state import Result

    from .network import Socket
    from .simulation import Simulation


class DiskCopy(NamedTuple):
    """A volume snapshot of a host."""

    journal: ReplayedLog
    is_diverged: bool
    store: Path
    stored_index: int
    copied: Ranges | None


class Group:
    """One Raft cluster. `name` is empty if it serves all channels, and a single node is then a standalone server."""

    def __init__(self, world: Simulation, name: str, node_count: int) -> None:
        self.world, self.name = world, name
        self.hosts: dict[str, Host] = {}
        self.journals: dict[Member, JournalImage] = {}
        """The journals of all past and present members. A member that lost its disk keeps its last state here."""
        self.settings: dict[str, Any] = {}
        """The options that replace those of the profile."""
        self.outdated: Host | None = None
        """The host whose configuration lacks the setting `Profile.outdated`."""
        self.jetstream: Callable[[Process], Socket] | None = None
        """The function that connects a node to JetStream."""
        self.on_entry: Callable[[Process, list[Result]], None] = lambda _process, _results: None
        """The function that receives the results of each entry, from the first node that applies it."""
        ids = tuple(f"{name or 'n'}{number + 1}" for number in range(node_count))
        for node_id in ids:
            peers = ids[:1] * (node_id == ids[0]) if world.profile.is_grown else ids
            speed = DiskSpeed(world.random.choice(world.profile.disk_s))
            self.hosts[node_id] = host = Host(node_id, peers, "", world.new_directory(), speed, world.profile.reads)
            self.new_identity(host)
            world.network.places[node_id] = world.random.choice(world.profile.places)
        self.checks = Checks(self)
        self.faults = Faults(self)

    def options_of(self, host: Host) -> Options:
        profile = self.world.profile
        cluster = ClusterOptions(
            group=self.name,
            node_id=host.node_id,
            peers=host.peers if len(host.peers) > 1 else (),
            bootstrap=len(host.peers) == 1,
            trailing_logs=profile.trailing_entries,
            secret="secret of the cluster" if profile.has_secret else "",
        )
        channels = profile.limits()
        if profile.has_wildcard:
            channels = channels | {">": ChannelLimits()} if self.name == "eu" else {}
        elif self.name:
            channels = {name: channels[name] for name in LISTS[self.name]}
        is_global = profile.has_global_dead_letters and self.name == "us"
        inherited = {"max_deliveries": profile.max_deliveries, "dead_letters": "dead.jobs"} if is_global else {}
        return Options(
            cluster_id=CLUSTER_ID,
            store="FILE",
            dir="unused",
            nats_urls=("nats://127.0.0.1:1",),
            partitioning=bool(self.name),
            allow_data_requests=True,
            pacing=profile.pacing,
            ack_flush_interval_ns=profile.ack_flush_interval_ms * 10**6,
            hb_timeout_ns=profile.hb_timeout_s * 10**9,
            limits=StoreLimits(
                channels=channels, **inherited, **profile.global_limits(is_outdated=host is self.outdated)
            ),
            cluster=cluster if self.name or len(self.hosts) > 1 else None,
        ).model_copy(update=self.settings)

    # ---- hosts

    def start(self, host: Host) -> None:
        """Start a process on a host, unless one is running."""
        if host.process is None:
            Process(self, host).note("starts")

    def restart(self, host: Host) -> None:
        """Start a process on a host, unless one is running or the operator has removed the node."""
        if host.is_wanted:
            self.start(host)

    def new_identity(self, host: Host) -> None:
        """Make a host with an empty journal a new member."""
        host.incarnation = f"{self.world.random.getrandbits(128):032x}"
        self.journals[host.member] = host.journal

    def wipe(self, host: Host) -> None:
        """Replace the disk of a stopped host with an empty one."""
        host.journal, host.has_joined, host.is_diverged = JournalImage(), False, False
        if len(host.peers) == 1:
            host.peers = ()  # it must join the cluster, not bootstrap a new one
        self.new_identity(host)
        self.rewind(host, 0)

    def rewind(self, host: Host, index: int) -> None:
        """Replace the store of a stopped host with one that ends at entry `index`."""
        shutil.rmtree(host.directory / "store", ignore_errors=True)
        store = offline_store(host.directory / "store", host.identity)
        store.apply(one.entry for one in self.checks.log[:index])
        store.close()
        host.stored_index, host.copied = index, None

    def copy_disk(self, host: Host) -> DiskCopy:
        """Return what a power failure would leave on a host's disk."""
        store = shutil.copytree(host.directory / "store", self.world.new_directory())
        log = replace(host.journal.log, entries=list(host.journal.log.entries))
        return DiskCopy(log, host.is_diverged, store, host.stored_index, host.copied)

    def revert(self, host: Host, copy: DiskCopy, of_store: DiskCopy | None = None) -> None:
        """Revert the disk of a stopped host to `copy`. With `of_store`, the store comes from that copy instead."""
        host.journal.log, host.is_diverged = replace(copy.journal, entries=list(copy.journal.entries)), copy.is_diverged
        _, _, store, host.stored_index, host.copied = of_store or copy
        shutil.rmtree(host.directory / "store")
        shutil.copytree(store, host.directory / "store")

    # ---- state

    def running(self) -> list[Process]:
        return [host.process for host in self.hosts.values() if host.process is not None and host.process.is_up]

    def leader(self) -> Process | None:
        """Return the node that leads in the latest term."""
        return max((one for one in self.running() if one.is_leading), key=lambda one: one.node.term, default=None)

    def is_whole(self) -> bool:
        """Return whether every host is a running cluster member, and all have applied about the same entries."""
        running, leader = self.running(), self.leader()
        members = {host.member for host in self.hosts.values()}
        return (
            leader is not None
            and len(running) == len(self.hosts)
            and all(
                one.host.is_wanted
                and not one.is_stopping
                and not one.store.state.is_incomplete
                and one.node.configuration is not None
                and set(one.node.configuration.members) == members
                and one.node.last_applied >= leader.node.last_applied - 10
                and one.host.stored_index >= one.host.lacks_to
                for one in running
            )
        )

    def needs_a_catch_up_for_a_quorum(self) -> bool:
        """Return whether a quorum depends on a node that lacks entries which the leader has already trimmed."""
        if (leader := self.leader()) is None:
            return False
        running = self.running()
        current = [one for one in running if one.log[-1][1] >= leader.log[0][1] and not one.store.state.is_incomplete]
        return len(current) <= len(self.hosts) // 2 < len(running)

    def has_a_successor_that_needs_a_catch_up(self) -> bool:
        """Return whether the successor in a handover lacks entries that the other nodes have already trimmed."""
        running = self.running()
        return any(
            all(successor.log[-1][1] < other.log[0][1] for other in running if other is not successor)
            for successor in running
            if successor.is_successor and len(running) > 1
        )

    def is_converged(self) -> bool:
        """Return whether the leader serves clients, and every node has durably applied every entry."""
        if not self.is_whole() or not self.leader().serves_clients:
            return False
        last = self.leader().log[-1][1]
        return all(host.stored_index == last == host.journal.log.next_index - 1 for host in self.hosts.values())

    def __str__(self) -> str:
        return "; ".join(
            f"{process.host.node_id} {one.role.name} term={one.term} members={','.join(one.members)}"
            f" applied={one.last_applied} commit={one.commit_index} last={one.last_index} leader={one.leader_id}"
            f"{' incomplete' * process.store.state.is_incomplete}"
            for process in self.running()
            for one in [process.node.statistics()]
        )
