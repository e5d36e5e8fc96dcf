"""Real replicas with real logs and fsync gates, connected by a message queue and driven by a manual clock.

The test drives every step: messages wait in `queue` until it delivers them, and a peer with a slow disk fsyncs only on
request.
"""

import random
from collections import deque

from raft.consensus.replica import Replica
from raft.engine import CONFIGURATION, NO_OP, REGULAR, Role, Timing
from raft.journal.log import Log, LogEntry
from raft.membership import Configuration, Member, decode_configuration
from raft.messages import AppendEntries, AppendResponse
from raft.node.driver import FsyncGate

GENESIS = b"one cluster only"
DELIVERIES_MAX = 20_000


def member(name):
    """Return the member for the node `name`, with the same journal identity in every test."""
    return Member(name, f"{ord(name[-1]):032x}")


def configuration(names):
    """Return the configuration of these nodes. Each name is one letter."""
    return Configuration.of(GENESIS, map(member, names))


def config_entry(index, names, term=0):
    return CONFIGURATION + configuration(names).encode(), index, term


def founded(names):
    """Return the entries that begin the log of every member of a new cluster."""
    return [(NO_OP, 1, 0), config_entry(2, names)]


def entries(first, last, term, text="x"):
    """Return log entries whose commands differ by index and text."""
    return [(REGULAR + f"{text}{index}".encode(), index, term) for index in range(first, last + 1)]


class Store:
    """A state machine that remembers what it applied, and returns the data as the result."""

    def __init__(self, index=0, term=0, names=None):
        self.at = (index, term)
        self.applied = []
        self.error = None
        self.on_applied = lambda: None
        self.waits_for_disk = False
        self.config = b"" if names is None else configuration(names).encode()

    def last_applied(self):
        return self.at

    def is_ready_for(self, _entry, _resume):
        return True

    def is_full(self):
        return self.waits_for_disk

    def durable_index(self):
        return self.at[0]

    def configuration(self):
        return self.config

    def apply(self, entries):
        if self.error is not None:
            raise self.error
        results = []
        for entry in entries:
            assert entry.index == self.at[0] + 1
            self.at = (entry.index, entry.term)
            if entry.is_configuration:
                self.config = bytes(entry.data)
            elif entry.data:
                self.applied.append((entry.index, bytes(entry.data)))
            results.append(bytes(entry.data))
            self.on_applied()
        return results

    def restored(self, index, term):
        """Return a copy of the store as it was when `index` was its last applied entry."""
        older = Store(index, term)
        older.applied = [(at, data) for at, data in self.applied if at <= index]
        older.config = self.config if index >= 2 else b""  # the configuration is entry 2
        return older


class Peer:
    """One member: its replica and the components that surround it in a node."""

    def __init__(self, cluster, me, log, store, *, seed=1):
        self.cluster, self.me, self.log, self.store = cluster, me, log, store
        self.is_disk_slow = False
        self.is_applying = True
        self.roles, self.needed, self.changes = [], [], 0
        self.gate = FsyncGate(log)
        self.replica = Replica(
            me=me,
            log=log,
            store=store,
            ports=self,
            applied=decode_configuration(store.config) if store.config else None,
            clock=lambda: cluster.now,
            random=random.Random(seed),
            timing=cluster.timing,
            claim_space=lambda _size: True,
            records_history=False,
            is_diverged=False,
        )
        self.consensus = self.replica.consensus

    def is_up(self, to):
        return self.cluster.is_up(self.me, to)

    def is_full(self, _member):
        return False

    def send(self, to, message):
        if not self.gate.hold(to, message):
            self.cluster.queue.append((self.me, to, message))

    def _release(self):
        self.cluster.queue.extend((self.me, to, message) for to, message in self.gate.release())

    def may_apply(self):
        return self.is_applying

    def encoded_from(self, _index, _term):
        return None

    def on_applied(self, entries):
        if any(entry.command[:1] == CONFIGURATION for entry in entries):
            self.replica.configuration_applied(entries[-1].index)

    def on_heartbeat_due(self):
        return self.replica.send_heartbeats()

    def on_role_changed(self, old, new):
        self.replica.role_changed(old, new)
        self.roles.append((old, new))

    def on_snapshot_needed(self, leader, index):
        self.needed.append((leader, index))

    def on_configuration_changed(self):
        self.changes += 1

    @property
    def is_leader(self):
        return self.consensus.is_leader

    @property
    def names(self):
        """Return the members of the configuration as a string of letters."""
        return "" if self.replica.configuration is None else "".join(self.replica.configuration.node_ids)

    @property
    def commands(self):
        """Return the log's commands as text, without configurations and no-ops."""
        return [command[1:].decode() for command, _, _ in self.log[:] if command[:1] == REGULAR]

    def propose(self, *texts):
        for text in texts:
            self.consensus.propose([text.encode()])
        self.replica.flush()
        self.work()

    def sync(self):
        """Complete the pending disk writes and notify the replica."""
        group = self.log.take()
        if group is not None:
            self.log.done(group)
        self._release()
        if self.is_leader:
            self.replica.tick()

    def work(self):
        """Do the work that a node does after each event."""
        for _ in range(100):
            if self.is_leader or self.consensus.has_committed_unapplied:
                self.replica.tick()
            if self.is_disk_slow or not self.log.is_dirty:
                self._release()
                return
            self.sync()
        raise AssertionError("work without end")

    def take(self):
        """Remove this peer's messages from the queue and return them as (receiver name, message) pairs."""
        mine = [(to.node_id, message) for source, to, message in self.cluster.queue if source == self.me]
        self.cluster.queue = deque(item for item in self.cluster.queue if item[0] != self.me)
        return mine

    def receive(self, name, message):
        """Deliver a message that the test has constructed or is repeating."""
        self.replica.receive(member(name) if isinstance(name, str) else name, message)
        self.work()


class Replicas:
    """Peers by name, all reachable until `cut`."""

    def __init__(self, names="abc", *, of=None, logs=None, stores=None, timing=None):
        """Start the peers, with `of` as the initial members: all of `names` by default, or none if it is empty."""
        self.now = 100.0
        self.timing = Timing() if timing is None else timing
        self.queue = deque()
        self.down = set()  # pairs of names
        self.lose = lambda source, to, message: False
        self.peers = {}
        of = names if of is None else of
        for number, name in enumerate(names):
            log = (logs or {}).get(name)
            if log is None:
                log = founded(of) if of else []
            self.start(name, Log(log, term=log[-1][2] if log else 0), (stores or {}).get(name), seed=number)

    def start(self, name, log, store=None, *, seed=1, me=None):
        """Start or restart a peer."""
        me = member(name) if me is None else me
        peer = self.peers[name] = Peer(self, me, log, Store() if store is None else store, seed=seed)
        return peer

    def __getitem__(self, name):
        return self.peers[name]

    def is_up(self, source, to):
        peer = self.peers.get(to.node_id)
        return peer is not None and peer.me == to and frozenset((source.node_id, to.node_id)) not in self.down

    def cut(self, name, *others):
        """Cut the links between `name` and `others`, by default all other peers."""
        for other in others or set(self.peers) - {name}:
            self.down.add(frozenset((name, other)))

    def heal(self):
        """Restore all links."""
        pairs, self.down = self.down, set()
        for pair in pairs:
            first, second = sorted(pair)
            if first in self.peers and second in self.peers:
                self[first].replica.connected(self[second].me)
                self[second].replica.connected(self[first].me)

    def deliver(self, count=1):
        """Deliver the oldest messages; those of a link that is cut are lost."""
        for _ in range(count):
            source, to, message = self.queue.popleft()
            peer = self.peers.get(to.node_id)
            if peer is None or peer.me != to or not self.is_up(source, to) or self.lose(source, to, message):
                continue
            peer.replica.receive(source, message)
            peer.work()

    def settle(self):
        """Deliver messages until the queue is empty, and return their number."""
        count = 0
        while self.queue:
            self.deliver()
            count += 1
            assert count < DELIVERIES_MAX, "messages without end"
        return count

    def move(self, seconds, *, step=0.05):
        """Advance the time. Each peer ticks when due, and messages arrive at once."""
        end = self.now + seconds
        while self.now < end:
            self.now = min(end, self.now + step)
            for peer in list(self.peers.values()):
                if peer.replica.next_deadline_s < self.now:
                    peer.replica.tick()
                    peer.work()
            self.settle()

    def elect(self, name):
        """Elect `name` by the production rules: all timeouts have expired, and it requests votes first."""
        peer = self[name]
        self.now = max(other.consensus.election_deadline_s for other in self.peers.values()) + 0.01
        for other in self.peers.values():
            if other is not peer:
                other.consensus.postpone_election()
        peer.replica.tick()
        peer.work()
        self.settle()
        assert peer.is_leader, peer.consensus.role
        return peer

    @property
    def leaders(self):
        return [name for name, peer in self.peers.items() if peer.consensus.role is Role.LEADER]


def append(term, new=(), *, after=(2, 0), commit=0, number=1):
    """Build an append from the leader of `term`."""
    return AppendEntries(term, commit, after[0], after[1], number, [LogEntry(*entry) for entry in new])


def success(term, next_index, number):
    """Build a follower's reply that all entries before `next_index` are durable."""
    return AppendResponse(term, next_index, number, is_success=True, is_rejection=False)


def rejection(term, next_index, number):
    """Build a follower's rejection of an append, which asks the leader to resume at `next_index`."""
    return AppendResponse(term, next_index, number, is_success=False, is_rejection=True)


def sign_of_life(term, next_index, number):
    """Build a reply that only confirms that the follower was reached."""
    return AppendResponse(term, next_index, number, is_success=False, is_rejection=False)
