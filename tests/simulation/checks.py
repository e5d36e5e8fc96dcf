"""The invariants of one Raft cluster, which are checked while it runs. The numbers refer to the specification.

- R6: nodes apply the same entries, and their stores are equal at equal indexes, across restarts and snapshots.
- R7: a term has at most one leader, and two nodes never serve with a quorum's confirmation at the same time.
- R8: a vote or an acknowledgement leaves a node only when the state that it asserts is on that node's disk.
- Raft: a new leader has every entry committed before its term. Committed entries are durable on a quorum and are never
  revoked. The commit index never decreases.
- O656: no node diverges, because these faults never fork the history.
- R20: the log in memory and the data in flight are bounded.
- `salvage`: at each restart, a salvage of the node's journal and store has the same entries as the node.

`copying.py` has the invariants of a node whose store is incomplete, and `invariants` those of single objects.
"""

from collections.abc import Callable
from contextlib import closing
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from raft.consensus.sender import APPEND_BYTES, WINDOW_BYTES
from raft.engine import Role
from raft.engine.consensus import APPLY_ENTRIES_MAX
from raft.errors import WireError
from raft.journal.log import LogEntry
from raft.journal.replay import Salvage
from raft.journal.trailing import TRAILING_BYTES_MAX
from raft.membership import Configuration, Member
from raft.messages import AppendResponse, Message, VoteRequest, VoteResponse
from raft.peers.frame import MAC_BYTES, Frame, FrameKind, decode_frame
from raft.peers.wire import decode
from raft.state_machine import CommittedEntry
from server.protocol.stan_pb2 import MsgProto
from server.storage.backup.salvage import unapplied_entries
from store.entries import block
from store.entries.entry import decode as decode_entry
from store.entries.operations import AdoptChannel, Append, DeleteChannel, Operation, ReceiveChannel, ReleaseChannel
from store.machine.owners import mark_restored
from store.machine.tail import Block
from tests.support.stores.store_digest import digest, digest_state

from .copying import CopyChecks
from .disk import first_known_index
from .host import Process
from .invariants.process import check_invariants
from .stores import DirectReads, offline_store
from .violation import ViolationError

if TYPE_CHECKING:
    from .group import Group

SMALL_BYTES: Final = 1024
"""Frames larger than this many bytes carry neither votes nor acknowledgements."""

COMPARED_ENTRIES: Final = 50
"""The number of most recent committed entries that a new leader is checked for."""

STATISTICS_EVERY: Final = 64
"""The number of callbacks between two checks of a process's statistics, which are expensive."""

DIGEST_EVERY: Final = 16
"""States are compared at multiples of this index, because a digest costs more than applying an entry."""

ENTRY_MAX_BYTES: Final = 3_000_000
"""More than the largest entry that the simulated clients cause."""

MEMORY_MAX_BYTES: Final = TRAILING_BYTES_MAX + WINDOW_BYTES + 32 * 1024 * 1024
"""The bound on a log's size: its tail, plus entries in flight or waiting to be committed, applied or written."""

STEPS: Final = (ReceiveChannel, ReleaseChannel, AdoptChannel, DeleteChannel)
"""The operations that record a channel move in the log."""


class Canonical(NamedTuple):
    """The entry that was first applied at an index, and the current term of the node that applied it."""

    entry: CommittedEntry
    committed_term: int


class Checks:
    """Observes every event of a cluster group, and raises ViolationError if an invariant is broken."""

    def __init__(self, group: Group) -> None:
        self.restored_index: int | None = None
        """The index after which the state was marked as restored, which no log entry records."""
        self._group = group
        self.copies = CopyChecks(group)
        self.log: list[Canonical] = []
        """The applied entries, from index 1."""
        self._leaders: dict[tuple[bytes, int], Member] = {}
        self._salvaged: dict[Process, tuple[Salvage, list[LogEntry], set[LogEntry]]] = {}
        self._seen: dict[Process, tuple[Role, int, bool]] = {}
        self._commit: dict[Process, int] = {}
        self._configurations: dict[Process, Configuration | None] = {}
        self._committed_by: dict[Process, tuple[int, Configuration]] = {}
        """The commit index at each process's last change of configuration, and the configuration before it."""
        self._calls = 0
        self._states: dict[int, str] = {}
        """Digests of the state without the messages, by index."""
        self._loaded: list[tuple[int, str, str]] = []
        """The index, the complete digest and the node ID of each store that was read from a file."""
        self.watch: Callable[[Process, str, Message], None] = lambda process, destination, message: None
        """Called with every small outgoing message and its destination."""

    # ---- outgoing messages

    def sends(self, process: Process, subject: str, data: bytes) -> None:
        """Check that the term, vote or entries that an outgoing message confirms are on this node's disk (R8)."""
        if len(data) <= SMALL_BYTES and subject.rpartition(".")[2] in self._group.hosts:
            try:
                self._check_frame(
                    process, decode_frame(data[:-MAC_BYTES] if process.world.profile.has_secret else data)
                )
            except ViolationError as error:
                process.world.time.fail(error)

    def _check_frame(self, process: Process, frame: Frame) -> None:
        if frame.header.kind is not FrameKind.DATA or frame.header.fragment_count != 1:
            return
        try:
            message = decode(frame.body)
        except WireError as error:
            raise ViolationError("wire", f"{process.host.node_id} sends what cannot be read: {error}") from error
        self.watch(process, frame.header.destination, message)
        image = process.host.journal.log
        if isinstance(message, AppendResponse):
            if message.is_success:
                self._check_acknowledgement(process, message)
        elif isinstance(message, VoteResponse):
            destination = self._key_of(frame.header.destination)
            if image.term < message.term or (image.term == message.term and image.voted_for not in destination):
                raise ViolationError(
                    "R8",
                    f"{process.host.node_id} votes for {frame.header.destination} in term {message.term}, on disk are"
                    f" term {image.term} and vote {image.voted_for}",
                )
        elif isinstance(message, VoteRequest) and (
            image.term < message.term or (image.term == message.term and image.voted_for != process.host.member.key)
        ):
            raise ViolationError("R8", f"{process.host.node_id} stands in term {message.term} before its disk knows")

    def _key_of(self, node_id: str) -> set[str]:
        """Return all the cluster member keys that a node has had, one for each of its journals."""
        return {member.key for member in self._group.journals if member.node_id == node_id}

    def _check_acknowledgement(self, process: Process, message: AppendResponse) -> None:
        last = message.next_index - 1
        image, log = process.host.journal.log, process.log
        if image.term < message.term:
            raise ViolationError(
                "R8", f"{process.host.node_id} acknowledges in term {message.term}, on disk is term {image.term}"
            )
        if image.next_index <= last:
            raise ViolationError(
                "R8",
                f"{process.host.node_id} acknowledges entries up to {last}, its disk ends with {image.next_index - 1}",
            )
        first = log[0][1]
        if last >= image.start_index and first <= last <= log[-1][1] and process.node.term == message.term:
            durable_term = image.entries[last - image.start_index][2]
            if durable_term != log[last - first][2]:
                raise ViolationError(
                    "R8",
                    f"{process.host.node_id} acknowledges entry {last} of term {log[last - first][2]}, on disk it is of"
                    f" term {durable_term}",
                )

    # ---- after every call of a process

    def after_call(self, process: Process) -> None:
        """Check the state that a callback can change: role, term, serving nodes and commit index."""
        self.copies.after_call(process)
        node = process.node
        seen, before = (node.role, node.term, node.is_serving), self._seen.get(process, ())
        if not before:
            self._check_salvage(process)
        if before != seen:
            self._seen[process] = seen
            if node.role is Role.LEADER and before[:2] != seen[:2]:
                self._elected(process, node.term)
            if node.is_serving:
                if node.role is not Role.LEADER:
                    raise ViolationError("R7", f"{process.host.node_id} serves in term {node.term} without leading it")
                process.moment("leading")
        if (previous := self._configurations.get(process)) != node.configuration:
            self._configurations[process] = node.configuration
            if previous is not None:
                self._committed_by[process] = (node.statistics().commit_index, previous)
        if node.is_serving and not process.is_stopping and node.is_confirmed:
            for other in self._group.running():
                if other is not process and not other.is_stopping and other.node.is_serving and other.node.is_confirmed:
                    raise ViolationError(
                        "R7",
                        f"{process.host.node_id} in term {node.term} and {other.host.node_id} in term"
                        f" {other.node.term} both serve",
                    )
        check_invariants(process)
        self._calls += 1
        if self._calls % STATISTICS_EVERY == 0:
            self._look(process)

    def _look(self, process: Process) -> None:
        statistics = process.node.statistics()
        before = self._commit.get(process, 0)
        if statistics.commit_index < before:
            raise ViolationError(
                "commit index falls", f"{process.host.node_id}: from {before} to {statistics.commit_index}"
            )
        self._commit[process] = statistics.commit_index
        if statistics.journal_bytes_in_memory > MEMORY_MAX_BYTES:
            raise ViolationError(
                "R20",
                f"{process.host.node_id} keeps {statistics.journal_bytes_in_memory} bytes; allowed: {MEMORY_MAX_BYTES}",
            )
        for peer in statistics.peers:
            if peer.in_flight_bytes > WINDOW_BYTES + ENTRY_MAX_BYTES + APPEND_BYTES:
                raise ViolationError(
                    "R20", f"{process.host.node_id} has {peer.in_flight_bytes} bytes under way to {peer.node_id}"
                )

    def _elected(self, process: Process, term: int) -> None:
        """Check that the term has one leader (R7), and that it has every entry committed in earlier terms."""
        process.world.counts["elections"] += 1
        process.world.leader_changes.append(process.world.time.now_ns)
        member = process.host.member
        configuration = process.node.configuration
        genesis = (
            b"" if configuration is None else configuration.genesis
        )  # an abandoned formation counts as another cluster
        other = self._leaders.setdefault((genesis, term), member)
        if other != member:
            raise ViolationError("R7", f"term {term} has two leaders: {other.key} and {member.key}")
        log, checked = process.log, 0
        first, last = log[0][1], log[-1][1]
        for index in range(len(self.log), max(first_known_index(log[:2]), 1) - 1, -1):
            known = self.log[index - 1]
            if known.committed_term >= term:
                continue
            if index > last or log[index - first][2] != known.entry.term:
                found = "nothing" if index > last else f"an entry of term {log[index - first][2]}"
                raise ViolationError(
                    "leader completeness",
                    f"{process.host.node_id} leads term {term} with {found} at {index}; committed in term"
                    f" {known.committed_term}: an entry of term {known.entry.term}",
                )
            checked += 1
            if checked == COMPARED_ENTRIES:
                return

    def diverged(self, process: Process) -> None:
        """Fail the run, because a node claims that its history differs from the quorum's."""
        process.world.time.fail(ViolationError("false alarm", f"{process.host.node_id} has diverged"))

    # ---- what is applied

    def applied(self, process: Process, entry: CommittedEntry) -> None:
        """Check that all nodes apply the same entry (R6), and that a leader applies it only once a quorum stores it."""
        index, node_id = entry.index, process.host.node_id
        if index > len(self.log):
            self.log.append(Canonical(entry._replace(encoded_from=None), process.node.term))
            if process.node.role is Role.LEADER and index > 1:  # every log begins with the same no-op
                self._check_majority(process, index, entry.term)
            letters = process.store.state.channels.get("dead.jobs")
            for operation in entry.encoded_from or _noted_operations(entry):
                if isinstance(operation, STEPS):
                    process.note(type(operation).__name__)
                    if isinstance(operation, AdoptChannel):
                        process.world.counts["moves"] += 1
                        process.world.leader_changes.append(process.world.time.now_ns)
                    self._group.faults.stepped()
                elif isinstance(operation, Append) and letters and operation.channel_id == letters.channel_id:
                    self._group.faults.stepped()
        known = self.log[index - 1].entry
        if known.term != entry.term or bytes(known.data) != bytes(entry.data):
            raise ViolationError(
                "R6", f"{node_id} applies another entry at {index}: term {entry.term}, not {known.term}"
            )
        self._check_state(process, index)

    def abandon_after(self, index: int) -> None:
        """Forget the later entries, because a scenario reverts the disks of all nodes that have applied them."""
        del self.log[index:]
        self._states = {at: state for at, state in self._states.items() if at <= index}
        self.copies.abandon()

    def _check_state(self, process: Process, index: int) -> None:
        if index % DIGEST_EVERY == 0:
            state = digest_state(process.store.state)
            if self._states.setdefault(index, state) != state:
                raise ViolationError("R6", f"the state of {process.host.node_id} differs at entry {index}")

    def loaded(self, process: Process) -> None:
        """Record the contents of a store, and check that it ends with the last entry that was written."""
        host, index = process.host, process.store.last_applied()[0]
        if index != host.stored_index:
            raise ViolationError("R1", f"the file of {host.node_id} ends at entry {index}, not {host.stored_index}")
        if not process.store.state.is_incomplete:
            self._check_store(process, index)
        salvage = Salvage(host.incarnation, *process.store.last_applied())
        entries = unapplied_entries(host.journal.log, process.store, salvage)
        self._salvaged[process] = (salvage, entries, set(process.log))

    def _check_store(self, process: Process, index: int) -> None:
        """Record a digest of the store, which `finish` compares with a replay of the log."""
        self._loaded.append((index, digest(DirectReads(process.store)), process.host.node_id))

    def _check_salvage(self, process: Process) -> None:
        """Check that a salvage of the disk has the entries that the node has kept at its start, and reports any gap."""
        salvage, salvaged, on_disk = self._salvaged.pop(process)
        has_gap = bool(process.node._need.missing_up_to)
        kept = [entry for entry in process.log if entry.index > salvage.applied_index and entry in on_disk]
        if (salvaged, bool(salvage.losses)) != ([] if has_gap else kept, has_gap):
            raise ViolationError(
                "salvage",
                f"{process.host.node_id} restarts with {len(kept)} entries after entry {salvage.applied_index}, and a"
                f" salvage has {len(salvaged)}, with the losses {salvage.losses}",
            )

    def _check_majority(self, process: Process, index: int, term: int) -> None:
        """Check that a quorum has the entry. Applying can lag, so the members may have changed since its commit."""
        configuration = process.node.configuration
        if configuration is None:
            raise ViolationError("Raft", f"{process.host.node_id} leads and knows no members")
        if index <= self._committed_by.get(process, (0,))[0]:
            configuration = self._committed_by[process][1]
        images = self._group.journals
        having = [one for one in configuration.members if one in images and images[one].has(index, term)]
        if len(having) < configuration.majority:
            raise ViolationError(
                "commit not durable",
                f"{process.host.node_id} applies entry {index} of term {term}, which {len(having)} of"
                f" {len(configuration.members)} disks have",
            )

    # ---- at the end

    def finish(self) -> list[MsgProto]:
        """Compare every recorded store with a replay of the log, and return all messages that were ever appended.

        The cluster must have converged.
        """
        world = self._group.world
        for process in self._group.running():
            self.loaded(process)
            allowed = process.entries_at_start + world.profile.trailing_entries + APPLY_ENTRIES_MAX
            if process.store.copied_index is not None:
                allowed += process.log[-1][1] - process.store.copied_index
            if len(process.log) > allowed:
                raise ViolationError("R20", f"{process.host.node_id} keeps {len(process.log)} entries, not {allowed}")
        messages: list[MsgProto] = []
        with closing(offline_store(world.new_directory(), process.host.identity)) as store:
            for index, found, node_id in sorted(set(self._loaded)):
                for result in chain(*store.apply(one.entry for one in self.log[store.last_applied()[0] : index])):
                    if isinstance(result, Block):
                        messages += map(MsgProto.FromString, block.split(result.data))
                if found != digest(store):
                    raise ViolationError("R6", f"the store of {node_id} differed from the log at entry {index}")
                if index == self.restored_index:
                    mark_restored(store.state)
        world.counts["entries"] += len(self.log)
        return messages


def _noted_operations(entry: CommittedEntry) -> list[Operation]:
    """Return the operations of an entry with notes, which even its proposer has to decode."""
    decoded = decode_entry(entry.data) if entry.data and not entry.is_configuration else None
    return decoded.operations if decoded is not None and decoded.notes else []
