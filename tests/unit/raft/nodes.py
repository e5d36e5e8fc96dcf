"""Complete nodes on an event loop with a manual clock, real links over an in-memory switch, and blockable disks."""

import json
import random
from pathlib import Path
from types import SimpleNamespace

from raft.journal.log import Log
from raft.membership import Configuration, Member
from raft.node import RaftNode
from raft.peers.peers import Network
from tests.unit.raft.replicas import GENESIS, Store, founded, member
from tests.unit.raft.snapshot.fakes import MemorySink, MemorySnapshot

WIRE_MAX_BYTES = 1024 * 1024


def node_events(**handlers):
    """Return a `NodeEvents` that calls `handlers["lost"]` for `on_lost`, and so on."""
    ignored = dict.fromkeys(("suspended", "resumed", "removed", "link_changed"), lambda: None)
    return SimpleNamespace(**{f"on_{name}": handler for name, handler in (ignored | handlers).items()})


class HeldWriter:
    """A writer whose writes complete only when the test allows it."""

    def __init__(self):
        self.groups = []
        self.done = None

    def submit(self, group, done):
        assert not self.groups, "one write at a time"
        self.groups.append(group)
        self.done = done

    def complete(self):
        self.done(self.groups.pop())


class Disk(HeldWriter):
    """Completes writes in the next loop iteration, unless it is held."""

    def __init__(self, loop):
        super().__init__()
        self.loop, self.is_held = loop, False

    def submit(self, group, done):
        super().submit(group, done)
        self.loop.call_soon(self.finish)

    def finish(self):
        if not self.is_held and self.groups:
            self.complete()

    def release(self):
        self.is_held = False
        self.loop.call_soon(self.finish)


class Harness:
    """A single node with its dependencies, and an ordered record of its notifications."""

    def __init__(self, loop, log, store=None, *, is_formed=None, **options):
        """Set up the node. It forms a cluster if `is_formed`, which by default means that log and store are new."""
        self.loop, self.log = loop, log
        self.store = Store() if store is None else store
        self.writer = HeldWriter()
        self.told = []
        self.on_leading = lambda: None
        self.me = member("a")
        self.node = RaftNode(
            member=self.me,
            log=log,
            writer=self.writer,
            state_machine=self.store,
            events=node_events(
                leading=self._leading,
                lost=lambda: self.told.append("lost"),
                fatal=lambda error: self.told.append(("fatal", str(error))),
                suspended=lambda: self.told.append("held"),
                resumed=lambda: self.told.append("released"),
            ),
            loop=loop,
            claim_space=lambda _size: True,
            is_diverged=False,
            **options,
        )
        if self.node.is_new if is_formed is None else is_formed:
            self.node.form(Configuration.of(GENESIS, [self.me]))

    def _leading(self, term):
        self.told.append(("leading", term))
        self.on_leading()

    def started(self):
        """Start the node, wait until it leads, and clear the recorded notifications."""
        self.node.start()
        self.sync()
        assert self.node.is_serving
        self.told.clear()
        return self

    def propose(self, data):
        return self.node.propose([data], lambda outcome: self.told.append((data, outcome)))

    def sync(self):
        """Complete the pending disk writes and run the resulting callbacks."""
        while self.writer.groups:
            self.writer.complete()
            self.loop.run()


class Wire:
    """A node's transport. Frames arrive in the next loop iteration, at every process with the node ID."""

    max_bytes = WIRE_MAX_BYTES

    def __init__(self, nodes, name):
        self.nodes, self.name = nodes, name
        self.is_dead = False

    def flush(self):
        """Do nothing, because no frame is buffered."""

    def send(self, node_id, parts):
        if self.is_dead:
            return
        data = b"".join(parts)
        self.nodes.loop.call_soon(lambda: self.nodes.carry(self.name, node_id, data))


class Prepared:
    """A fetched snapshot that is ready to be installed."""

    def __init__(self, content):
        self.found = json.loads(content)
        self.is_discarded = False

    @property
    def index(self):
        return self.found["index"]

    @property
    def term(self):
        return self.found["term"]

    @property
    def configuration(self):
        return bytes.fromhex(self.found["config"])

    def discard(self):
        self.is_discarded = True


class Snapshots:
    """Creates snapshots of an in-memory store, and restores a store from fetched ones."""

    def __init__(self, loop, store):
        self.loop, self.store = loop, store
        self.sinks, self.installed, self.made, self.discarded = [], [], 0, []
        self.can_create = True

    def is_small(self):
        return False

    def create(self, done):
        self.made += 1
        if not self.can_create:
            self.loop.call_soon(lambda: done(OSError("no space left")))
            return
        store = self.store
        content = json.dumps(
            {
                "index": store.at[0],
                "term": store.at[1],
                "config": store.config.hex(),
                "applied": [(index, data.decode()) for index, data in store.applied],
            }
        ).encode()
        snapshot = MemorySnapshot(content, number=self.made, index=store.at[0], term=store.at[1])
        self.loop.call_soon(lambda: done(snapshot))

    def open_sink(self, _size):
        self.sinks.append(MemorySink(Path(f"copy{len(self.sinks)}")))
        return self.sinks[-1]

    def prepare(self, directory, key, done):
        assert key == b"key"
        sink = next(sink for sink in self.sinks if sink.directory == directory)
        prepared = Prepared(bytes(sink.content))
        self.loop.call_soon(lambda: done(prepared))

    def install(self, prepared):
        self.installed.append(prepared.index)
        self.store.at = (prepared.index, prepared.term)
        self.store.config = prepared.configuration
        self.store.applied = [(index, data.encode()) for index, data in prepared.found["applied"]]


class Machine:
    """One node of `Nodes`, with its store, disk and recorded notifications."""

    def __init__(self, nodes, me, log, store, *, has_snapshots=True, is_diverged=False, **options):
        self.nodes, self.me, self.log, self.store = nodes, me, log, store
        self.disk = Disk(nodes.loop)
        self.snapshots = Snapshots(nodes.loop, store)
        self.told, self.links_changed = [], 0
        self.has_space = True
        sessions = nodes.sessions

        def new_session():
            sessions[0] += 1
            return sessions[0]

        self.wire = Wire(nodes, me.node_id)
        self.node = RaftNode(
            member=me,
            log=log,
            writer=self.disk,
            state_machine=store,
            events=node_events(
                leading=lambda term: self.told.append(("leading", term)),
                lost=lambda: self.told.append("lost"),
                fatal=lambda error: self.told.append(("fatal", error)),
                suspended=lambda: self.told.append("held"),
                resumed=lambda: self.told.append("released"),
                removed=lambda: self.told.append("removed"),
                diverged=lambda: self.told.append("diverged"),
                link_changed=self._link_changed,
            ),
            claim_space=lambda _size: self.has_space,
            is_diverged=is_diverged,
            network=Network(
                cluster_id="c",
                secret=None,
                carrier=self.wire,
                new_session=new_session,
                settings_digest=lambda: 0,
                yields_settings=lambda: False,
                release="1.2.3",
                feature_level=0,
                copies_messages=False,
                accepts_level=lambda _level: True,
            ),
            snapshots=self.snapshots if has_snapshots else None,
            loop=nodes.loop,
            random=random.Random(nodes.chance.random()),
            **options,
        )

    def _link_changed(self):
        self.links_changed += 1

    @property
    def data(self):
        """Return the data that the state machine has applied, in order."""
        return [data.decode() for _, data in self.store.applied]

    @property
    def names(self):
        """Return the members of the configuration as a string of letters."""
        return "" if self.node.configuration is None else "".join(self.node.configuration.node_ids)

    @property
    def failures(self):
        return [told[1] for told in self.told if told[0] == "fatal"]

    def propose(self, *texts):
        for text in texts:
            self.node.propose([text.encode()], lambda outcome, text=text: self.told.append((text, outcome)))


class Nodes:
    """Machines by name on one event loop. A replaced or stopped machine receives nothing more."""

    def __init__(self, loop, names="abc", *, of=None, seed=1, **options):
        """Start the nodes, with `of` as the initial members: all nodes by default, or none if it is empty."""
        self.loop, self.options = loop, options
        self.chance = random.Random(seed)
        self.sessions = [0]
        self.machines = {}
        self.running = []
        self.cuts = set()  # (from, to)
        of = names if of is None else of
        for name in names:
            self.start(name, founded(of) if of else [])

    def start(self, name, log_entries=(), store=None, *, me=None, term=None, **options):
        """Start a machine with this journal and store."""
        if isinstance(log_entries, Log):
            log = log_entries
        else:
            last_term = log_entries[-1][2] if log_entries else 0
            log = Log(log_entries, term=last_term if term is None else term)
        machine = Machine(
            self, member(name) if me is None else me, log, Store() if store is None else store, **self.options | options
        )
        self.machines[name] = machine
        self.running.append(machine)
        machine.node.start()
        return machine

    def stop(self, name):
        """Kill a machine's process."""
        machine = self.machines.pop(name)
        self.running.remove(machine)
        machine.wire.is_dead = True
        return machine

    def __getitem__(self, name):
        return self.machines[name]

    def carry(self, source, to, data):
        if (source, to) in self.cuts:
            return
        for machine in list(self.running):
            if machine.me.node_id == to:
                machine.node.receive([data])

    def cut(self, name, *others):
        for other in others or set(self.machines) - {name}:
            self.cuts |= {(name, other), (other, name)}

    def heal(self):
        self.cuts.clear()

    def move(self, seconds):
        self.loop.move(seconds)
        assert self.loop.errors == []

    def until(self, is_so, *, within=30.0, step=0.05):
        """Advance the time until a condition holds."""
        end = self.loop.time() + within
        self.loop.run()
        while not is_so():
            assert self.loop.time() < end, "it did not come to that"
            self.move(step)

    def leader(self, *, among=None):
        """Advance the time until a machine serves with a confirmed lease, and return it."""
        found = [*(among or self.machines)]
        self.until(lambda: any(self[name].node.is_confirmed and self[name].node.is_serving for name in found))
        return next(self[name] for name in found if self[name].node.is_confirmed and self[name].node.is_serving)

    def followers(self, leader):
        return [machine for machine in self.machines.values() if machine is not leader]


def other_journal(name):
    """Return the identity that a node has after losing its journal."""
    return Member(name, f"{ord(name) + 0x1000:032x}")


def begun(loop, coroutine):
    """Return a task that has run up to its first wait."""
    task = loop.create_task(coroutine)
    loop.turn()
    return task


def result(task):
    """Return the result of a task that must finish without any time passing."""
    task.get_loop().run()
    return task.result()
