"""The invariants that are checked while the cluster runs. The numbers refer to the reliability specification.

- R1, R2, R5: checked at the end by comparing the proposals with the log (`proposals`).
- R6: every node has the same hash chain at the same index, across restarts and snapshots.
- R7: a term has at most one leader, and two nodes never serve with a quorum's confirmation at the same time.
- R8: a vote or an acknowledgement leaves a node only when the state that it asserts is on that node's disk.
- Raft: a new leader has every entry committed before its term. Committed entries are durable on a quorum and are never
  revoked. Entries are applied once and in order (`machine`). The commit index never decreases.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from raft.consensus.sender import APPEND_BYTES, WINDOW_BYTES
from raft.engine import Role
from raft.errors import WireError
from raft.journal.trailing import TRAILING_BYTES_MAX
from raft.membership import Member
from raft.messages import AppendResponse, Message, VoteRequest, VoteResponse
from raft.peers.frame import MAC_BYTES, Frame, FrameKind, decode_frame
from raft.peers.wire import decode
from raft.state_machine import CommittedEntry

from .disk import first_known_index
from .host import Process, World
from .proposals import Proposals
from .sizes import HUGE_BYTES, OUTSTANDING_MAX_BYTES
from .violation import ViolationError

SMALL_BYTES: Final = 1024
"""Frames above this size carry neither votes nor acknowledgements, bytes."""

COMPARED_ENTRIES: Final = 50
"""The number of most recent committed entries that a new leader is checked for."""

STATISTICS_EVERY: Final = 64
"""The number of callbacks between two checks of a process's statistics, which are expensive."""


MEMORY_MAX_BYTES: Final = TRAILING_BYTES_MAX + WINDOW_BYTES + 4 * OUTSTANDING_MAX_BYTES
"""The bound on a log's size: its tail, plus entries in flight or waiting to be committed, applied or written."""


class Canonical(NamedTuple):
    """The first entry applied at an index, and the term of the node that applied it."""

    term: int
    chain: int
    committed_term: int
    proposal: int | None


class Checks:
    """Observes every event of the simulation, and raises ViolationError if an invariant is broken."""

    def __init__(self, world: World, proposals: Proposals) -> None:
        self._world = world
        self.proposals = proposals
        self.log: list[Canonical | None] = [None]
        """The applied entries by index. Element 0 is unused."""
        self.leaders: dict[tuple[bytes, int], Member] = {}
        self._seen: dict[Process, tuple[Role, int]] = {}
        self._commit: dict[Process, int] = {}
        self._calls = 0
        self.election_count = 0
        self.trace: list[str] | None = None
        self.watch: Callable[[Process, str, Message], None] = lambda process, destination, message: None
        """Called with every small outgoing message and its destination."""

    # ---- Observer

    def note(self, text: str) -> None:
        """A line for the trace."""
        if self.trace is not None:
            self.trace.append(f"{self._world.time.now:11.6f} {text}")

    def failed(self, process: Process, error: BaseException) -> None:
        """Fail the run: no simulated fault justifies a fatal error on a node."""
        if isinstance(error, ViolationError):
            raise error
        raise ViolationError("node failed", f"{process.host.node_id}: {type(error).__name__}: {error}") from error

    def leads(self, process: Process, term: int) -> None:
        """Record that a node has started serving."""
        self.after_call(process)
        if process.node.role is not Role.LEADER or process.node.term != term:
            raise ViolationError("R7", f"{process.host.node_id} serves in term {term} without leading it")

    def sends(self, process: Process, data: bytes) -> None:
        """R8: check that the state asserted by an outgoing message is on this node's disk."""
        if len(data) > SMALL_BYTES:
            return
        frame = _frame_of(data, is_authenticated=self._world.secret is not None)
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
        """The keys that a node has had."""
        return {member.key for member in self._world.journals if member.node_id == node_id}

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
        node = process.node
        seen = (node.role, node.term)
        if self._seen.get(process) != seen:
            self._seen[process] = seen
            if seen[0] is Role.LEADER:
                self._elected(process, seen[1])
        if node.is_serving and not process.is_stopping and node.is_confirmed:
            for host in self._world.hosts.values():
                other = host.process
                if other is None or other is process or other.is_stopping:
                    continue
                if other.node.is_serving and other.node.is_confirmed:
                    raise ViolationError(
                        "R7",
                        f"{process.host.node_id} in term {node.term} and {host.node_id} in term {other.node.term}"
                        " both serve",
                    )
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
            if peer.in_flight_bytes > WINDOW_BYTES + HUGE_BYTES + APPEND_BYTES:
                raise ViolationError(
                    "R20", f"{process.host.node_id} has {peer.in_flight_bytes} bytes under way to {peer.node_id}"
                )

    def _elected(self, process: Process, term: int) -> None:
        """Check that the term has one leader (R7), and that it has every entry committed in earlier terms."""
        self.election_count += 1
        self.note(f"{process.host.node_id}: leads term={term}")
        member = process.host.member
        configuration = process.node.configuration
        genesis = b"" if configuration is None else configuration.genesis  # what was formed in vain is another cluster
        other = self.leaders.setdefault((genesis, term), member)
        if other != member:
            raise ViolationError("R7", f"term {term} has two leaders: {other.key} and {member.key}")
        log, checked = process.log, 0
        first, last = log[0][1], log[-1][1]
        for index in range(len(self.log) - 1, first_known_index(log[:2]) - 1, -1):
            known = self.log[index]
            if known is None or known.committed_term >= term:
                continue
            if index > last or log[index - first][2] != known.term:
                found = "nothing" if index > last else f"an entry of term {log[index - first][2]}"
                raise ViolationError(
                    "leader completeness",
                    f"{process.host.node_id} leads term {term} with {found} at {index}; committed in term"
                    f" {known.committed_term}: an entry of term {known.term}",
                )
            checked += 1
            if checked == COMPARED_ENTRIES:
                return

    # ---- what is applied

    def applied(self, process: Process, entry: CommittedEntry, chain: int) -> None:
        """Check R6. If a leader is the first to apply the entry, also check that it is durable on a quorum."""
        index = entry.index
        while len(self.log) <= index:
            self.log.append(None)
        known = self.log[index]
        if known is not None:
            if (known.term, known.chain) != (entry.term, chain):
                raise ViolationError(
                    "R6",
                    f"{process.host.node_id} applies an entry of term {entry.term} at {index},"
                    " applied before was one of"
                    f" term {known.term}" + (" with the same chain" if known.chain == chain else ""),
                )
            return
        node = process.node
        self.log[index] = Canonical(entry.term, chain, node.term, self.proposals.number_of(entry))
        if node.role is Role.LEADER:
            self._check_majority(process, index, entry.term)

    def _check_majority(self, process: Process, index: int, term: int) -> None:
        configuration = process.node.configuration
        if configuration is None:
            raise ViolationError("Raft", f"{process.host.node_id} leads and knows no members")
        images = self._world.journals
        having = [one for one in configuration.members if one in images and images[one].has(index, term)]
        if len(having) < configuration.majority:
            raise ViolationError(
                "commit not durable",
                f"{process.host.node_id} applies entry {index} of term {term}, which {len(having)} of"
                f" {len(configuration.members)} disks have",
            )

    # ---- at the end

    def check_log(self) -> None:
        """R1, R2, R5: every successful proposal is in the log once, at the reported index, in real-time order."""
        self.proposals.check([one.proposal if one is not None else None for one in self.log])


def _frame_of(data: bytes, *, is_authenticated: bool) -> Frame:
    return decode_frame(data[:-MAC_BYTES] if is_authenticated else data)
