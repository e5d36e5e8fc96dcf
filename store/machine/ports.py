"""The interface through which the state machine reads blocks of stored messages that are no longer in memory."""

from collections.abc import Iterator, Sequence
from typing import Protocol


class BlockSource(Protocol):
    """Reads blocks (consecutive messages of one channel, stored together) from LMDB or the SQL database."""

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        """Return the first sequence and the verified bytes of the block that contains `seq`.

        Raises:
            CorruptionError: the block is damaged or missing.
        """
        ...


class BlockReader(BlockSource, Protocol):
    """Also reads the sizes of stored messages, which applying an entry needs. It never raises NotLoadedError."""

    def sizes_from(self, channel_id: int, seq: int) -> Iterator[tuple[int, int]]:
        """Yield (message count, message bytes) for a channel's consecutive stored blocks, starting at `seq`.

        Checksums are not verified. The iterator may stop early or yield nothing, in which case the caller gets the
        remaining sizes block by block from `lengths_at`.
        """
        ...

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        """Return the first sequence of a block that contains `seq`, and the byte lengths of its messages.

        The state machine cannot continue without the result, so this method waits if the backend is unavailable. Raises
        CorruptionError if the block is damaged or missing.
        """
        ...
