"""Host and network faults. The seed determines their kind, start and end.

Faults stay within the cluster's guarantees: at most a minority of the members is damaged at a time, and a member counts
as damaged until it has recovered the data that it lost.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from raft.membership import Configuration, Member

from .host import Host, Process
from .profile import ALONE, HARMLESS_S

if TYPE_CHECKING:
    from .group import Group

MOMENTS: Final = ("written", "persisted", "installed", "leading")
"""The points at which a process can be killed: just after its journal, its store or a snapshot became durable."""

OPERATOR_S: Final = 1.0
"""How often the operator restarts stopped hosts and adds removed nodes once the faults are over, in seconds."""

RECONNECT_MAX_S: Final = 1.5
"""The longest time for which NATS refuses a node's connections, in seconds."""


class Faults:
    """Injects faults into one cluster group until `heal` is called."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._world = group.world
        self._profile = group.world.profile
        self._random = group.world.random
        self._names = [one for one in self._profile.faults if len(group.hosts) > 1 or one in ALONE]
        self._is_over = False
        self._removing: Process | None = None
        """The process that was asked to remove a node and has not reported the result."""

    def begin(self) -> None:
        if self._names:
            self._next()

    def heal(self) -> None:
        """End all faults, and restore the cluster as an operator would."""
        self._is_over = True
        for host in self._group.hosts.values():
            host.speed.slow_s = 0.0
            host.reads = replace(host.reads, stall=0.0)
            if host.process is not None:
                host.process.trip = None
        self._restore()

    def _restore(self) -> None:
        leader = self._group.leader()
        for host in self._group.hosts.values():
            if leader is not None and leader.node.configuration.find(host.node_id) is None:
                host.is_wanted = True
                self._add_again(leader, host)
            self._group.restart(host)
        self._world.time.later(OPERATOR_S, self._restore)

    def _next(self) -> None:
        delay = self._random.expovariate(1 / self._profile.fault_interval_s)
        self._world.time.later(delay, self._one)

    def _one(self) -> None:
        if self._is_over:
            return
        self._world.counts["faults"] += 1
        getattr(self, self._random.choice(self._names))()
        self._next()

    def _later(self, low_s: float, high_s: float, end: Callable[[], None]) -> None:
        """Schedule the end of a fault, unless everything is healed first."""

        def run() -> None:
            if not self._is_over:
                end()

        self._world.time.later(self._random.uniform(low_s, high_s), run)

    def _note(self, text: str) -> None:
        self._world.note(f"-- {text}")

    # ---- choosing a victim

    def _any(self) -> Process | None:
        running = self._group.running()
        leader = self._group.leader()
        if leader is not None and self._random.random() < 0.4:
            return leader
        return self._random.choice(running) if running else None

    def _pair(self) -> tuple[str, str] | None:
        ids = list(self._group.hosts)
        if len(ids) < 2:
            return None
        first, second = self._random.sample(ids, 2)
        return first, second

    # ---- processes

    def _kill(self, process: Process) -> None:
        self._note(f"kill {process.host.node_id}")
        self._world.counts["crashes"] += 1
        process.kill()

    def _restart_later(self, host: Host, low_s: float = 0.01, high_s: float = 5.0) -> None:
        self._later(low_s, high_s, lambda: self._group.restart(host))

    def crash(self) -> None:
        process = self._any()
        if process is not None:
            self._kill(process)
            self._restart_later(process.host)

    def crash_leader(self) -> None:
        process = self._group.leader()
        if process is not None:
            self._kill(process)
            self._restart_later(process.host)

    def crash_all(self) -> None:
        for process in self._group.running():
            self._kill(process)
            self._restart_later(process.host, 0.01, 2.0)

    def crash_at_moment(self) -> None:
        """Kill one process as soon as its disk completes a write."""
        process = self._any()
        if process is not None:
            process.trip = self._random.choice(MOMENTS)
            self._note(f"plan to kill {process.host.node_id} when {process.trip}")
            self._world.counts["crashes"] += 1
            self._restart_later(process.host, 0.5, 5.0)

    def crash_at_step(self) -> None:
        """Do nothing, because `stepped` injects this fault."""

    def stepped(self) -> None:
        """Possibly crash a leader or transfer leadership, just after a step of a channel move or a dead letter."""
        if "crash_at_step" in self._names and self._random.random() < 0.15:
            faults = self._random.choice(self._world.groups).faults
            end = self._random.choice((faults.crash_leader, faults.crash_leader, faults.give_way))
            self._later(0.0, self._random.choice((0.00002, 0.001, 0.02, 0.3)), end)

    def crash_in_copy(self) -> None:
        """Kill a follower for long enough that it may have to copy messages. `copied` then interrupts that copy."""
        followers = [one for one in self._group.running() if not one.is_leading]
        if followers and len(self._group.running()) == len(self._group.hosts):
            process = self._random.choice(followers)
            self._kill(process)
            self._restart_later(process.host, 0.5, 2.0)

    def copied(self, process: Process) -> None:
        """Possibly crash a node that has just written copied messages, or replace its leader."""

        def crash() -> None:
            if not process.loop.is_dead:
                self._kill(process)
                self._restart_later(process.host, 0.01, 0.5)

        if "crash_in_copy" in self._names and self._random.random() < 0.2:
            end = self._random.choice((crash, crash, self.crash_leader, self.give_way))
            self._later(0.0, self._random.choice((0.00002, 0.02, 0.2)), end)

    def stop(self) -> None:
        """Shut one process down gracefully. A leader transfers leadership first."""
        process = self._any()
        if process is not None:
            process.stop()
            self._restart_later(process.host, 0.3, 4.0)

    def give_way(self) -> None:
        """Make the leader transfer leadership and continue as a follower."""
        leader = self._group.leader()
        if leader is not None:
            leader.give_way()

    def planned_change(self) -> None:
        """Transfer leadership or restart the leader, as a careful operator does: only while all nodes are healthy."""
        if self._group.is_whole() and (leader := self._group.leader()).serves_clients:
            self._world.counts["planned changes"] += 1
            if self._random.random() < 0.5:
                leader.give_way()
            else:
                leader.stop()
                self._restart_later(leader.host, 1.0, 2.0)

    def pause(self) -> None:
        """Pause a process, as SIGSTOP does."""
        process = self._any()
        if process is not None:
            seconds = self._random.choice((0.4, 1.0, 3.0)) * self._random.uniform(0.5, 1.5)
            self._note(f"pause {process.host.node_id} for {seconds:.3f} s")
            process.loop.pause(seconds, timers_late_s=self._random.choice((0.0, 0.002)))

    def starve(self) -> None:
        """Repeatedly deny a process the CPU for a while."""
        process = self._any()
        if process is None or process.is_starved:
            return
        process.is_starved = True
        rounds = self._random.randint(3, 20)
        self._note(f"starve {process.host.node_id} {rounds} times")

        def stall(left: int) -> None:
            if self._is_over or process.loop.is_dead:
                return
            seconds = self._random.uniform(0.05, HARMLESS_S)
            process.loop.pause(seconds)
            process.is_starved = left > 0
            if left:
                self._world.time.later(seconds + self._random.uniform(0.005, 0.1), stall, left - 1)

        stall(rounds)

    # ---- disks

    def slow_disk(self) -> None:
        """Make one host's journal writes take longer for a while."""
        host = self._random.choice(list(self._group.hosts.values()))
        seconds = self._profile.slow_disk_s - (host.speed.base_s * 2 if self._profile.slow_disk_s <= HARMLESS_S else 0)
        self._note(f"slow disk of {host.node_id}: up to {seconds:.3f} s")
        host.speed.slow_s = seconds

        def end() -> None:
            host.speed.slow_s = 0.0

        self._later(0.5, 4.0, end)

    def _to_damage(self) -> Process | None:
        """Choose a process whose host may lose data while a quorum still has everything."""
        leader = self._group.leader()
        process = self._any()
        if leader is None or process is None or leader.node.configuration is None:
            return None
        if self._removing is not None and not self._removing.loop.is_dead:
            return None  # a paused leader may still remove a node, and then both remaining ones need all their data
        members = leader.node.configuration.members
        for host in self._group.hosts.values():
            if host.process in self._group.running() and host.process.is_member and host.stored_index >= host.lacks_to:
                host.lacks_to = 0
        damaged = [one for one in members if not self._is_sound(one)]
        may_be = not damaged and len(members) >= 3 and process.host.member in members and self._is_settled(leader)
        return process if may_be else None

    def _is_sound(self, member: Member) -> bool:
        """Whether the cluster member's host has not lost any data, or has recovered it."""
        host = self._group.hosts.get(member.node_id)
        return host is not None and host.member == member and not host.lacks_to

    def _is_settled(self, leader: Process) -> bool:
        """Whether every member is running and has the leader's configuration.

        Only then can a member be damaged without its old state still counting in another configuration.
        """
        configuration = leader.node.configuration
        assert configuration is not None
        running = [one for one in self._group.running() if one.host.member in configuration.members]
        return len(running) == len(configuration.members) and all(
            one.node.configuration == configuration for one in running
        )

    def old_store(self) -> None:
        """Replace the store with an older copy of itself, and keep the journal."""
        self._lose_data(lambda host: self._group.rewind(host, max(0, host.stored_index - self._random.randint(1, 30))))

    def lost_store(self) -> None:
        """Delete the store and keep the journal."""
        self._lose_data(lambda host: self._group.rewind(host, 0))

    def empty_directory(self) -> None:
        """Delete all data, so that the node returns as a different member."""
        self._lose_data(self._group.wipe)

    def reverted_disk(self) -> None:
        """Copy a disk, and later revert to the copy once the other cluster members have everything that it lacks.

        `reverts.py` has seeds without that restriction, under which fewer guarantees hold.
        """
        process = self._to_damage()
        if process is None:
            return
        host, configuration, copy = process.host, process.node.configuration, self._group.copy_disk(process.host)
        member = host.member

        def revert(tries: int) -> None:
            if self._to_damage() is not None and host.member == member and self._may_forget(host, configuration):
                self._world.counts["reverts"] += 1
                self._damage(host.process, lambda host: self._group.revert(host, copy))
            elif tries:
                self._later(0.01, 0.2, partial(revert, tries - 1))

        self._later(0.1, 3.0, partial(revert, 20))

    def _may_forget(self, host: Host, configuration: Configuration) -> bool:
        """Whether the membership is unchanged, and all journals have this host's last entry, of its current term."""
        if host.process not in self._group.running() or self._group.leader().node.configuration != configuration:
            return False
        _, index, term = host.journal.log.entries[-1]
        journals = (self._group.journals[member] for member in configuration.members)
        return term == host.journal.log.term and all(journal.has(index, term) for journal in journals)

    def _lose_data(self, damage: Callable[[Host], None]) -> None:
        process = self._to_damage()
        if process is not None:
            self._damage(process, damage)

    def _damage(self, process: Process, damage: Callable[[Host], None]) -> None:
        host = process.host
        self._kill(process)
        host.lacks_to = max(host.stored_index, min(host.journal.log.next_index - 1, len(self._group.checks.log)))
        damage(host)
        self._note(f"the store of {host.node_id} goes back from {host.lacks_to} to {host.stored_index}")
        self._restart_later(host)

    # ---- network

    def lose_messages(self) -> None:
        """Drop the messages in flight between two nodes."""
        pair = self._pair()
        if pair is not None:
            self._world.network.lose(*pair)

    def _cut(self, pairs: list[tuple[str, str]], low_s: float, high_s: float) -> None:
        self._note(f"cut {' '.join(f'{source}>{destination}' for source, destination in pairs)}")
        self._later(low_s, high_s, self._world.network.cut(pairs))

    def cut(self) -> None:
        """Partition two nodes from each other."""
        pair = self._pair()
        if pair is not None:
            self._cut([pair, pair[::-1]], 0.2, 5.0)

    def one_way_cut(self) -> None:
        """Block the messages from one node to another."""
        pair = self._pair()
        if pair is not None:
            self._cut([pair], 0.2, 5.0)

    def isolate(self) -> None:
        """Block a node's outgoing messages, its incoming messages, or both."""
        process = self._any()
        if process is None:
            return
        me = process.host.node_id
        others = [one for one in self._group.hosts if one != me]
        ways = self._random.choice((1, 2, 3))
        out = [(me, other) for other in others] if ways & 1 else []
        into = [(other, me) for other in others] if ways & 2 else []
        self._cut([*out, *into], 0.5, 6.0)

    def bridge(self) -> None:
        """Split the cluster into two halves that only one node connects."""
        ids = list(self._group.hosts)
        self._random.shuffle(ids)
        middle = len(ids) // 2
        pairs = [pair for one in ids[:middle] for other in ids[middle + 1 :] for pair in ((one, other), (other, one))]
        if pairs:
            self._cut(pairs, 0.5, 6.0)

    def slow_link(self) -> None:
        """Delay the messages from one node to another, or to all others."""
        pair = self._pair()
        if pair is None:
            return
        source, destination = pair
        seconds = self._random.choice((0.1, 0.4, 1.0)) * self._random.uniform(0.5, 1.5)
        others = [destination] if self._random.random() < 0.5 else [one for one in self._group.hosts if one != source]
        pairs = [(source, one) for one in others]
        if self._random.random() < 0.5:
            pairs = [pair[::-1] for pair in pairs]
        self._note(f"slow by {seconds:.3f} s: {' '.join(f'{one}>{other}' for one, other in pairs)}")
        for one, other in pairs:
            self._world.network.slow(one, other, seconds)

        def end() -> None:
            for one, other in pairs:
                self._world.network.slow(one, other, 0.0)

        self._later(1.0, 8.0, end)

    def reconnect(self) -> None:
        """Break some of a node's connections to NATS, and refuse new ones for a while."""
        process = self._any()
        if process is not None:
            self._note(f"{process.host.node_id} loses NATS")
            self._world.network.offline.add(process.host.node_id)
            self._world.note_link_fault(RECONNECT_MAX_S + 0.5)
            for socket in self._random.choice((process.sockets, [self._random.choice(process.sockets)])):
                socket.abort()
            self._later(0.01, RECONNECT_MAX_S, lambda: self._world.network.offline.discard(process.host.node_id))

    # ---- between clients and nodes

    def _disturb(self, text: str, longest_s: float, end: Callable[[], None], lag_s: float = 0.0) -> None:
        """Schedule the end of a fault that clients notice. Messages may stay delayed for `lag_s` after that."""
        time, seconds = self._world.time, self._random.uniform(0.05, longest_s)
        self._note(f"{text} for {seconds:.3f} s")
        self._world.disturb(time.now, time.now + seconds + lag_s)
        self._world.note_link_fault(seconds + lag_s)
        time.later(seconds, end)

    def _server_of(self, group: Group) -> str:
        """Return the NATS server of a cluster group's leader, or that of any of its nodes."""
        leader = group.leader()
        node_id = leader.host.node_id if leader else self._random.choice(list(group.hosts))
        return self._world.network.shared.get(node_id, node_id)

    def _client_route(self) -> tuple[str, str]:
        route = self._random.choice(self._world.links).server, self._server_of(self._group)
        return self._random.choice((route, route[::-1]))

    def cut_client(self) -> None:
        """Break a client's connection to NATS. It reconnects to any of the clients' servers."""
        link = self._random.choice(self._world.links)
        if link.is_up:
            server = f"c{self._random.randrange(len(self._profile.places))}"
            link.leave_for(link.server if link.is_blocked else server)  # postponed sends must keep their order
            self._disturb(f"{link.name} loses NATS, next is {link.server}", 1.0, link.reconnect)

    def block_client(self) -> None:
        link = self._random.choice(self._world.links)
        if not link.is_blocked:
            link.is_blocked = True
            self._disturb(f"{link.name} is blocked", self._random.choice((0.3, 3.0)), link.unblock)

    def slow_routes(self) -> None:
        """Delay some directions of the routes between clients and leaders, and between leaders, each differently."""
        world, random, network = self._world, self._random, self._world.network
        leaders = [self._server_of(group) for group in world.groups]
        servers = dict.fromkeys((*leaders, *(link.server for link in world.links)))
        routes = [(one, other) for one in servers for other in servers if one != other and {one, other} & {*leaders}]
        for route in random.sample(routes, min(len(routes), random.randint(1, 2 * len(leaders)))):
            lag_s = random.random() * self._profile.lag_max_s
            network.slow(*route, lag_s)
            self._disturb(f"{route} is slow by {lag_s:.3f} s", 2.0 + lag_s, partial(network.slow, *route, 0.0), lag_s)

    def cut_client_route(self) -> None:
        """Silently drop the messages between some clients and a node, in one direction."""
        if self._group.running():
            route = self._client_route()
            self._disturb(f"cut {route}", 1.0, self._world.network.cut([route]))

    # ---- members

    def change_members(self) -> None:
        """Remove a node and add it again later, or replace it with an empty one, as an operator would."""
        leader = self._group.leader()
        removed = [host for host in self._group.hosts.values() if not host.is_wanted]
        if leader is None or leader.node.configuration is None:
            return
        if removed:
            self._add(leader, self._random.choice(removed))
            return
        members = leader.node.configuration.members
        if len(members) < 3 or self._to_damage() is None:
            return
        node_id = self._random.choice(members).node_id
        host = self._group.hosts[node_id]
        self._note(f"remove {node_id}")
        self._removing = leader

        def done(error: str | None) -> None:
            self._note(f"removed {node_id}: {error}")
            self._removing = None
            if error is None and not self._is_over:
                host.is_wanted = False
                if host.process is not None:
                    self._world.time.later(self._random.uniform(0.0, 2.0), self._leave, host)

        leader.loop.call_soon(leader.node.remove_node, node_id, done)

    def _leave(self, host: Host) -> None:
        if host.process is not None and not host.is_wanted:
            host.process.stop()

    def _add(self, leader: Process, host: Host) -> None:
        """Add a node: with its old journal by an operator's request, or by letting it join with an empty one."""
        self._note(f"add {host.node_id}")
        host.is_wanted = True
        if self._random.random() < 0.5 and host.process is None:
            host.peers = ()
            self._group.wipe(host)
        else:
            self._add_again(leader, host)
        self._group.start(host)

    def _add_again(self, leader: Process, host: Host) -> None:
        leader.loop.call_soon(leader.node.add_node, host.node_id, lambda error: self._note(f"added: {error}"))
