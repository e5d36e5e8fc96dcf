"""The slow layer: the store's real state machine, running real operations in the simulated cluster.

Every node keeps the store's state in addition to the hash chain, and its digests must be equal at equal indexes (R6).
The durable state is a prefix of the entries: a restart rebuilds the state from that prefix, and a snapshot carries it.
Each node also writes a real LMDB file that is compacted continuously. After a crash, and at the end, that file must
hold exactly the durable prefix.
"""

import hashlib
import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from raft.errors import NotLeaderError
from raft.node.proposals import Applied, Outcome
from raft.state_machine import CommittedEntry, PreparedSnapshot
from store.entries import entry
from store.entries.operations import CreateChannel, InitCluster, Operation
from store.files.directory import private_directory
from store.machine import cluster
from store.machine.apply import apply_entry
from store.machine.state import Changes
from store.machine.state import State as StoreState
from tests.support.store_digest import digest_state
from tests.unit.store.builders import NoReader, connect
from tests.unit.store.random_log import LIMITS, RandomLog

from .host import Process, World
from .machine import ChainMachine, PreparedState, State, StoreImage, decode_state, encode_state
from .profile import Profile
from .proposals import Proposals
from .simulation import Simulation
from .sizes import OUTSTANDING_MAX
from .store_file import StoreFile
from .violation import ViolationError
from .workload import Workload

COMPARED_EVERY: Final = 7
"""Digests are compared at multiples of this index, because they cost more than applying entries."""

_ENTRY: Final = struct.Struct("<QQ?I")


@dataclass(slots=True)
class PreparedEntries(PreparedState):
    """A snapshot with the entries that lead to its state."""

    entries: list[CommittedEntry]


class StoreMachine(ChainMachine):
    """The chain, and the store's state."""

    digests: dict[int, str]
    """The digests of the whole cluster, by index."""

    def begin(self, digests: dict[int, str], files: "Files") -> None:
        """Build the state from what is durable."""
        self.digests = digests
        self._files = files
        self.store = StoreState()
        self._image.entries = self._image.entries[: self.state.index]
        self._entries: list[CommittedEntry] = []
        self._apply_all(self._image.entries)
        self._file = files.recover(self._image, self.store)

    def apply(self, entries: Iterable[CommittedEntry]) -> Sequence[object]:
        """Apply entries to both the hash chain and the store's state."""
        entries = list(entries)
        results = self._apply_all(entries)
        super().apply(entries)
        return results

    def _write_behind(self) -> None:
        was_writing = self._is_writing
        super()._write_behind()
        if self._is_writing and not was_writing:
            self._transaction = self._file.collect(self.store, self.state.index, self.state.term)

    def _persist(self, state: State) -> None:
        self._transaction.commit()
        super()._persist(state)

    def _apply_all(self, entries: Sequence[CommittedEntry]) -> list[object]:
        results: list[object] = []
        for one in entries:
            if one.is_configuration:
                cluster.configure(self.store, bytes(one.data))
            results.append(
                apply_entry(self.store, entry.decode(one.data), one.index, NoReader())
                if one.data and not one.is_configuration
                else None
            )
            self._entries.append(one)
            if one.index % COMPARED_EVERY == 0:
                self._compare(one.index)
        self._image.entries = self._entries  # only what the durable state covers counts
        return results

    def _compare(self, index: int) -> None:
        content = hashlib.sha256(digest_state(self.store).encode())
        for channel_id in sorted(self.store.channels_by_id):
            for block in self.store.channels_by_id[channel_id].tail:
                content.update(block.data)
        digest = content.hexdigest()
        if self.digests.setdefault(index, digest) != digest:
            raise ViolationError("R6", f"stores differ at index {index}")

    def encode(self, state: State) -> bytes:
        """The entries up to a state."""
        parts = [encode_state(state, 0)]
        for one in self._entries[: state.index]:
            parts += [_ENTRY.pack(one.index, one.term, one.is_configuration, len(one.data)), bytes(one.data)]
        return len(parts[0]).to_bytes(4, "little") + b"".join(parts)

    def decode(self, content: bytes) -> PreparedState:
        """Decode the output of `encode`."""
        end = 4 + int.from_bytes(content[:4], "little")
        state = decode_state(content[4:end])
        entries: list[CommittedEntry] = []
        while end < len(content):
            index, term, is_configuration, size = _ENTRY.unpack_from(content, end)
            end += _ENTRY.size
            entries.append(CommittedEntry(index, term, memoryview(content)[end : end + size], is_configuration))
            end += size
        return PreparedEntries(state, entries)

    def _install(self, prepared: PreparedSnapshot) -> None:
        assert isinstance(prepared, PreparedEntries)
        super()._install(prepared)
        self.store = StoreState()
        self._entries = []
        self._apply_all(prepared.entries)
        self._file = self._files.create(self._image, self.store)


class Files:
    """The LMDB files of one simulation, by the image of the store that they belong to."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files: dict[int, tuple[StoreImage, StoreFile]] = {}
        self.compaction_count = 0

    def create(self, image: StoreImage, state: StoreState) -> StoreFile:
        """A new file with `state`, which was replayed from the beginning."""
        file = StoreFile(self._directory)
        file.collect(state, image.state.index, image.state.term).commit()
        return self._replace(image, file)

    def recover(self, image: StoreImage, state: StoreState) -> StoreFile:
        """The file that a restart finds. `state` is what it must hold."""
        if id(image) not in self._files:  # the store is new, or a fault has replaced it
            return self.create(image, state)
        file = self._replace(image, StoreFile(self._directory, self._files[id(image)][1]))
        file.check(state, image.state.index)
        state.changes = Changes()
        return file

    def _replace(self, image: StoreImage, file: StoreFile) -> StoreFile:
        if id(image) in self._files:
            self._close(self._files[id(image)][1])
        self._files[id(image)] = image, file
        return file

    def close(self) -> None:
        """Closes all files."""
        for _, file in self._files.values():
            self._close(file)

    def _close(self, file: StoreFile) -> None:
        self.compaction_count += file.compaction_count
        file.close()


class StoreWriters(Workload):
    """Writers that derive pipelined operations from the leader's state, so that all nodes refuse some of them."""

    def __init__(self, world: World, profile: Profile, proposals: Proposals) -> None:
        super().__init__(world, profile, proposals)
        self._log = RandomLog(Random(0))
        self._log.random = self._random

    def propose(self, process: Process, size: int) -> None:
        """One entry of a few operations."""
        machine = process.machine
        assert isinstance(machine, StoreMachine)
        self._log.machine.state = machine.store
        blocks: list[bytes] = []
        operations: list[Operation] = [
            InitCluster("c", "t"),
            CreateChannel(machine.store.next_channel_id, "foo", LIMITS[0]),
            connect("a"),
        ]
        if machine.store.clients and self._random.random() < 0.95:
            operations = [
                self._log.append(blocks) if self._random.random() < 0.5 else self._log.other()
                for _ in range(self._random.randint(1, 4))
            ]
        parts = entry.encode(operations, blocks, len(self._proposals.all))
        self.log_entry(process, parts)

    def log_entry(self, process: Process, parts: Sequence[bytes]) -> None:
        """Propose it."""
        proposal = self._proposals.new(self._world.time.now, parts)

        def done(outcome: Outcome) -> None:
            self._waiting[process] -= 1
            if isinstance(outcome, Applied):
                self._proposals.applied(proposal, self._world.time.now)

        try:
            proposal.index = process.node.propose(parts, done)
        except NotLeaderError:
            return
        self._waiting[process] = self._waiting.get(process, 0) + 1
        assert self._waiting[process] <= OUTSTANDING_MAX


class StoreSimulation(Simulation):
    """A seed of this layer."""

    def __init__(self, seed: int, profile: Profile, *, is_traced: bool = False) -> None:
        self.digests: dict[int, str] = {}
        super().__init__(seed, profile, is_traced=is_traced)

    def run(self) -> None:
        """Run the whole simulation with its files in a temporary directory."""
        with private_directory() as directory:
            self._files = Files(directory)
            try:
                super().run()
                for host in self.hosts.values():
                    if host.process is not None:
                        self.make_machine(host.process)  # checks its file as a restart would
            finally:
                self._files.close()
                self.compaction_count = self._files.compaction_count

    def make_proposals(self) -> Proposals:
        """The number of a proposal is its entry's time."""
        return Proposals(lambda data: entry.decode(data).time_ns)

    def make_workload(self) -> Workload:
        """Writers of operations."""
        return StoreWriters(self, self.profile, self.proposals)

    def make_machine(self, process: Process) -> ChainMachine:
        """The store's state machine."""
        machine = self.machine_of(StoreMachine, process)
        machine.begin(self.digests, self._files)
        return machine
