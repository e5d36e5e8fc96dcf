"""The invariants of a node whose store is flagged as incomplete while it copies messages from the leader (O980).

Such a store matches no log entry, so these rules replace its comparison with the log:

- `copied message`: after each transaction, every channel has consecutive messages that equal the committed ones.
- `lost block`: a restart finds the flag and the messages of the last transaction.
- `flagged node`: the node applies no entry, stands for no election, and is not ready. It accepts no new entry either,
  unless it has lost only its store.
- `forgotten entry`: a committed entry leaves the end of its log only if the completed store contains that entry.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING

from raft.engine import Role
from raft.journal.log import LogEntry
from store.entries import block
from store.errors import DamagedBlockError
from store.lmdb.reading.reader import CommitReader
from store.store import Store

from .host import Host, Process
from .stores import Ranges, copied_ranges, offline_store
from .violation import ViolationError

if TYPE_CHECKING:
    from .group import Group


class CopyChecks:
    """Observes the flagged nodes of a cluster group."""

    def __init__(self, group: Group) -> None:
        self.committed: dict[int, dict[int, bytes]] = defaultdict(dict)
        """Every committed message by channel ID and sequence, as of the last check."""
        self.abandoned: set[bytes] = set()
        """The messages that were committed before a scenario has reverted the disks of a quorum."""
        self.rotted: set[int] = set()
        """The IDs of the channels that may have unreadable messages."""
        self.watch: Callable[[Host, Ranges], None] = lambda _host, _ranges: None
        """Called with the messages of a flagged store after each of its transactions."""
        self._group = group
        self._replay: Store | None = None
        self._logs: dict[Process, list[LogEntry]] = {}
        """The log of each flagged node after its last callback."""

    # ---- the node

    def after_call(self, process: Process) -> None:
        """Check a node that is flagged, or was flagged before this callback."""
        before, node_id = self._logs.pop(process, None), process.host.node_id
        has_changed = before is not None and before[-1] != process.log[-1]
        if has_changed:
            self._check_kept(process, before)
        if not process.store.state.is_incomplete:
            return
        self._logs[process] = list(process.log) if before is None or has_changed else before
        if process.node.role is not Role.FOLLOWER:
            raise ViolationError("flagged node", f"{node_id} is {process.node.role.name}")
        if has_changed and process.log[-1] not in before and not process.node._need.missing_up_to:
            raise ViolationError("flagged node", f"{node_id} accepts entry {process.log[-1].index}")
        if before is None:
            self._check_unready(process)

    def _check_kept(self, process: Process, before: list[LogEntry]) -> None:
        committed, node = self._group.checks.log, process.node
        for _, index, term in before:
            if node.last_applied < index <= len(committed) and not node._replica.log_has(index, term):
                known = committed[index - 1]
                if known.entry.term == term and known.committed_term <= node.term:
                    raise ViolationError("forgotten entry", f"{process.host.node_id} has dropped entry {index}")

    def _check_unready(self, process: Process) -> None:
        if process.is_up and not process.is_stopping and not process.unready:
            raise ViolationError("flagged node", f"{process.host.node_id} is ready")

    def applied(self, process: Process, index: int) -> None:
        if process.store.state.is_incomplete:
            raise ViolationError("flagged node", f"{process.host.node_id} applies entry {index}")

    # ---- the store

    def abandon(self) -> None:
        """Begin another history. Flagged stores may keep the messages of this one until they are complete."""
        self.abandoned.update(*(messages.values() for messages in self.committed.values()))
        self.committed.clear()
        self._replay = None

    def opened(self, process: Process) -> None:
        host, ranges = process.host, copied_ranges(process.store.state)
        if ranges != host.copied:
            raise ViolationError("lost block", f"{host.node_id} has written {host.copied}, and restarts with {ranges}")
        if ranges is not None:
            process.world.counts["restarts during copies"] += 1
            self._check_messages(process, process.store, ranges)

    def written(self, process: Process, store: Store, ranges: Ranges) -> None:
        """Check the node's own store or its replacement, which has just written the messages `ranges`."""
        process.world.counts["copy transactions"] += 1
        self._check_messages(process, store, ranges)
        if store is process.store:
            self._check_unready(process)
        self.watch(process.host, ranges)

    def _check_messages(self, process: Process, store: Store, ranges: Ranges) -> None:
        self._replay_log(process)
        reader = CommitReader(store._backend.view.environment)
        for channel_id, (first_seq, last_seq) in ranges.items():
            for seq, message in _stored(reader, channel_id, first_seq, last_seq):
                if message is None and channel_id in self.rotted:
                    continue
                if message != self.committed[channel_id].get(seq, ...) and message not in self.abandoned:
                    problem = "cannot read" if message is None else "has another"
                    text = f"{process.host.node_id} {problem} message {seq} of channel {channel_id}"
                    raise ViolationError("copied message", text)

    def _replay_log(self, process: Process) -> None:
        """Extend `committed`. It is taken from the unwritten blocks, which include those of a channel that moves."""
        if self._replay is None:
            store = offline_store(process.world.new_directory(), process.host.identity)
            self._replay = process.world._stack.enter_context(closing(store))
        for known in self._group.checks.log[self._replay.last_applied()[0] :]:
            self._replay._apply_one(known.entry)
            for channel_id, blocks in self._replay.state.changes.blocks.items():
                for first_seq, data in reversed(blocks):
                    if first_seq in self.committed[channel_id]:
                        break
                    self.committed[channel_id].update(enumerate(block.split(bytes(data)), first_seq))


def _stored(reader: CommitReader, channel_id: int, seq: int, last_seq: int) -> Iterator[tuple[int, bytes | None]]:
    """Yield each sequence from `seq` to `last_seq` with its message, or with None if that is unreadable."""
    while seq <= last_seq:
        try:
            block_seq, data = reader.block_at(channel_id, seq)
            messages = block.split(data)[seq - block_seq : last_seq + 1 - block_seq]
        except DamagedBlockError:
            messages = [None]
        yield from enumerate(messages, seq)
        seq += len(messages)
