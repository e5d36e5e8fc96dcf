"""A simulated host, whose journal, store and identity outlive its processes, and a process that runs a real node.

The process drives the node as the server does: it forms or joins the cluster, reports the store's durable index to the
node, and transfers leadership before an orderly shutdown.
"""

import asyncio
import functools
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Final, Protocol

from raft.engine import consensus
from raft.journal.log import Log
from raft.journal.trailing import TrailingBounds
from raft.membership import GENESIS_BYTES, Configuration, Member
from raft.node import NodeEvents, RaftNode
from raft.peers import formation
from raft.peers.peers import Network as NodeNetwork

from .clock import ProcessLoop, VirtualTime
from .disk import DiskSpeed, JournalImage, SimulatedWriter
from .machine import ChainMachine, StoreImage
from .network import Network

CLUSTER_ID: Final = "simulated"
ASK_S: Final = 1.0
"""Time between two requests to join, seconds."""

HAND_OVER_S: Final = 5.0
"""How long an orderly stop waits for another leader, seconds."""

# Each of the many nodes would look at the same library, which takes a tenth of the time.
consensus.check = functools.cache(consensus.check)


class Observer(Protocol):
    """The events that a process reports to the checks."""

    def sends(self, process: "Process", data: bytes) -> None:
        """Report an outgoing payload."""

    def leads(self, process: "Process", term: int) -> None:
        """Report that the node has started serving."""

    def failed(self, process: "Process", error: BaseException) -> None:
        """Report a fatal error of the node."""

    def note(self, text: str) -> None:
        """Add a line to the trace."""


class World(Protocol):
    """The services that a process needs from the simulation."""

    time: VirtualTime
    random: Random
    network: Network
    observer: Observer
    numbers: "count[int]"
    hosts: dict[str, "Host"]
    journals: dict[Member, JournalImage]
    """The journals of all past and present members. A member that lost its disk keeps its last state here."""
    trailing: TrailingBounds
    secret: bytes | None
    payload_max_bytes: int

    def make_machine(self, process: "Process") -> ChainMachine:
        """The state machine of a process."""


@dataclass(slots=True, eq=False)
class Host:
    """One machine of the cluster. It forms a new cluster with `peers`, or joins one if `peers` is empty."""

    node_id: str
    number: int
    peers: tuple[str, ...]
    incarnation: str
    journal: JournalImage = field(default_factory=JournalImage)
    store: StoreImage = field(default_factory=StoreImage)
    speed: DiskSpeed = field(default_factory=lambda: DiskSpeed(0.001))
    process: "Process | None" = None
    is_wanted: bool = True
    """The operator has not removed it."""
    lacks_to: int = 0
    """The host lost its data up to this index, and counts as damaged until it has recovered it."""
    start_count: int = 0

    @property
    def member(self) -> Member:
        """The node ID and incarnation."""
        return Member(self.node_id, self.incarnation)

    @property
    def is_alive(self) -> bool:
        """Whether a process runs."""
        return self.process is not None


class Carrier:
    """Implements `Carrier` by buffering payloads until they are flushed."""

    def __init__(self, world: World, process: "Process") -> None:
        self._world = world
        self._process = process
        self._waiting: list[tuple[str, bytes]] = []
        self.max_bytes = world.payload_max_bytes

    def send(self, node_id: str, parts: Sequence[bytes | memoryview]) -> None:
        """Send with the next flush."""
        self._waiting.append((node_id, b"".join(parts)))

    def flush(self) -> None:
        """Send the buffered payloads."""
        waiting, self._waiting = self._waiting, []
        source = self._process.host.node_id
        for node_id, data in waiting:
            self._world.observer.sends(self._process, data)
            self._world.network.send(source, node_id, data)

    def drop(self) -> None:
        """Discard the buffered payloads, because the connection was lost."""
        self._waiting.clear()


class Process:
    """One run of a node."""

    def __init__(self, world: World, host: Host) -> None:
        self.world = world
        self.host = host
        self.loop = ProcessLoop(world.time, host.number)
        self.started_at = world.time.now
        self.is_stopping = False
        self.is_starved = False
        self._step_down: asyncio.Task[object] | None = None
        self.trip: str | None = None
        """The point at which the process will be killed, or None."""
        host.start_count += 1
        host.process = self
        self.log: Log = host.journal.recovered()
        self.entries_at_start = len(self.log)
        self.writer = SimulatedWriter(
            host.journal, time=world.time, loop=self.loop, speed=host.speed, random=world.random, tripwire=self.moment
        )
        self.machine = world.make_machine(self)
        self.carrier = Carrier(world, self)
        self.node = RaftNode(
            member=host.member,
            log=self.log,
            writer=self.writer,
            state_machine=self.machine,
            events=NodeEvents(
                leading=self._leading,
                lost=lambda: self.note("lost"),
                fatal=lambda error: world.observer.failed(self, error),
                suspended=lambda: self.note("held"),
                resumed=lambda: self.note("released"),
                removed=self.stop,
                link_changed=self._found,
            ),
            network=NodeNetwork(
                cluster_id=CLUSTER_ID,
                secret=world.secret,
                carrier=self.carrier,
                new_session=lambda: next(world.numbers),
                flush=self.carrier.flush,
            ),
            snapshots=self.machine.ports(),
            trailing=world.trailing,
            loop=self.loop,
            random=Random(world.random.getrandbits(64)),
        )
        self.machine.durable = self.node.trim
        world.network.subscribe(host.node_id, self._receive)
        self.loop.call_soon(self._start)

    @property
    def is_member(self) -> bool:
        """Whether this node regards itself as a cluster member."""
        configuration = self.node.configuration
        return configuration is not None and self.host.member in configuration.members

    @property
    def takes_proposals(self) -> bool:
        """Whether this node is serving and is not about to transfer leadership."""
        return self.node.is_serving and not self.is_stopping and not self.is_stepping_down

    @property
    def is_stepping_down(self) -> bool:
        """Whether this node is transferring leadership in order to continue as a follower."""
        return self._step_down is not None and not self._step_down.done()

    def note(self, text: str) -> None:
        """A line for the trace."""
        self.world.observer.note(f"{self.host.node_id}: {text} term={self.node.term} applied={self.node.last_applied}")

    def _receive(self, data: bytes) -> None:
        self.loop.call_soon(self.node.receive, [data])

    # ---- its life

    def _start(self) -> None:
        self.node.start()
        peers = self.host.peers
        if self.node.is_new and peers:
            self.node.set_hello_targets(peers, formation.peers_digest(self.host.node_id, peers))
        self._ask_again()

    def kill(self) -> None:
        """Simulate a power failure, which loses all data that is not durable."""
        self._end()
        self.writer.crash()

    def stop(self) -> None:
        """Shut down in an orderly way: transfer leadership and finish the writes in progress."""
        if not self.is_stopping:
            self.is_stopping = True
            self.note("stops")
            if self._step_down is not None:
                self._step_down.cancel()
            self.loop.run(self._stop())

    def give_way(self) -> None:
        """Transfer leadership and keep running as a follower."""
        if not self.is_stopping and not self.is_stepping_down:
            self.note("gives way")
            self._step_down = self.loop.run(self.node.transfer(HAND_OVER_S, keep_running=True))

    async def _stop(self) -> None:
        await self.node.transfer(HAND_OVER_S)
        await self.node.close()
        self.world.time.later(0.0, self._ended)

    def _ended(self) -> None:
        if self.host.process is self:
            self._end()
            self.writer.finish()

    def _end(self) -> None:
        if self.host.process is self:
            self.note("ends")
            self.host.process = None
            self.world.network.unsubscribe(self.host.node_id)
            self.loop.kill()

    def moment(self, name: str) -> None:
        """A moment at which the process may be killed."""
        if self.trip == name:
            self.trip = None
            self.world.time.later(0.0, self._trip)

    def _trip(self) -> None:
        if self.host.process is self:
            self.note("killed at a chosen moment")
            self.kill()

    def _leading(self, term: int) -> None:
        self.note("serves")
        self.world.observer.leads(self, term)
        self.moment("leading")

    def lose_connection(self) -> None:
        """Drop or restore the connection to NATS."""
        self.carrier.drop()
        self.node.link_restarted()

    # ---- its way into the cluster

    def _found(self) -> None:
        """Form the cluster if this node is now responsible for doing so."""
        if self.is_stopping or self.loop.is_dead or not self.host.peers or not self.node.is_new:
            return
        decision = formation.decide(self.host.member, self.host.peers, self.node.peer_infos())
        if isinstance(decision, formation.Form):
            self.note("forms a cluster")
            genesis = self.world.random.randbytes(GENESIS_BYTES)
            self.node.form(Configuration.of(genesis, decision.members))

    def _ask_again(self) -> None:
        if not self.is_stopping:
            self._found()
            if not self.is_member and not self._forms_later:
                for other in self.world.hosts.values():
                    if other is not self.host:
                        self._request(other)
            elif self.node.configuration is not None:
                self.node.set_hello_targets(())
            self.loop.call_later(ASK_S, self._ask_again)

    @property
    def _forms_later(self) -> bool:
        if not self.node.is_new or not self.host.peers:
            return False
        decision = formation.decide(self.host.member, self.host.peers, self.node.peer_infos())
        return not isinstance(decision, formation.Join)

    def _request(self, other: Host) -> None:
        """Send a join request to one node. The leader responds."""
        network, time = self.world.network, self.world.time
        source, destination = self.host.node_id, other.node_id

        def ask() -> None:
            leader = other.process
            if leader is not None and network.reaches(source, destination):
                leader.loop.call_soon(admit, leader)

        def admit(leader: Process) -> None:
            if leader.takes_proposals:
                leader.node.admit(self.host.member, answer)

        def answer(error: str | None) -> None:
            if error is None:
                time.later(network.delay(), accepted)

        def accepted() -> None:
            if not self.loop.is_dead and network.reaches(destination, source):
                self.loop.call_soon(self.node.set_hello_targets, (destination,))

        time.later(network.delay(), ask)


def incarnation_of(random: Random) -> str:
    """Return the incarnation of a new journal."""
    return f"{random.getrandbits(128):032x}"
