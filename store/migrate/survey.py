"""The target of a dry-run import, which builds the state in memory and counts messages without storing them. Pure."""

from collections.abc import Iterable, Sequence
from typing import NoReturn

from store.constants import ENTRY_FORMAT_VERSION
from store.entries.entry import Entry
from store.entries.operations import NO_LIMITS, CreateChannel, Operation
from store.errors import InvariantError
from store.machine.apply import apply_entry
from store.machine.ports import BlockReader
from store.machine.state import Channel, Refusal, State
from store.migrate.messages import Run


class Survey:
    """The destination of a dry-run import, which counts the imported data in memory and writes nothing to disk.

    It has the interface of `TargetStore`, the real destination. Channels are added first, then all other state.
    """

    def __init__(self) -> None:
        self.state = State()

    def channel(self, name: str, first_seq: int) -> Channel:
        return find_or_create(self.state, name, first_seq, NoBlocks())

    def append(self, channel: Channel, run: Run) -> None:
        """Count the consecutive messages in `run` as imported into `channel`, without storing them (a dry run)."""
        channel.last_seq += len(run.messages)
        channel.total_bytes += sum(map(len, run.messages))

    def apply(self, operations: Iterable[Operation]) -> None:
        """Apply `operations`, such as registering clients, to the dry-run import's in-memory state as one log entry."""
        apply_all(self.state, list(operations), (), 1, NoBlocks())


def find_or_create(state: State, name: str, first_seq: int, reader: BlockReader) -> Channel:
    """Return the channel `name` of the data being imported.

    If it does not exist, create it empty, so that its first message gets the sequence `first_seq`.
    """
    channel = state.channels.get(name)
    if channel is None:
        apply_all(state, [CreateChannel(state.next_channel_id, name, NO_LIMITS)], (), 1, reader)
        channel = state.channels[name]
        channel.first_seq, channel.last_seq = first_seq, first_seq - 1
    return channel


def apply_all(
    state: State, operations: Sequence[Operation], blocks: Sequence[bytes], index: int, reader: BlockReader
) -> None:
    """Apply `operations` to `state` as the log entry `index`. Raises InvariantError if any of them is refused."""
    entry = Entry(ENTRY_FORMAT_VERSION, 0, list(operations), memoryview(b"".join(blocks)))
    for operation, result in zip(operations, apply_entry(state, entry, index, reader), strict=True):
        if isinstance(result, Refusal):
            raise InvariantError(f"imported state is inconsistent: {operation}: {result.text}")


class NoBlocks:
    """A block reader that always raises, for a dry-run import or the takeover of the original server's database.

    Blocks are read only to remove messages, which neither of them does.
    """

    def block_at(self, channel_id: int, seq: int) -> NoReturn:
        raise InvariantError(f"unexpected read of message {seq} of channel {channel_id} during an import")

    sizes_from = lengths_at = block_at
