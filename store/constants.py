"""The store's format versions, size limits and timeouts. The assertions at the end state how they must relate."""

from typing import Final

from stan_common.memory_budget import BUDGET_BYTES, BUDGET_MAX_BYTES, scaled

ENTRY_FORMAT_VERSION: Final = 1
"""The format version of Raft log entries, stored in the `version` field of each entry's protobuf header."""

STORE_FORMAT_VERSION: Final = 1

INCOMPLETE_FORMAT_VERSION: Final = 1001
"""The version of a store of format 1 while it copies messages from the leader."""

UNVERIFIED_FORMAT_VERSION: Final = 1002
"""The version of an incomplete store whose imported messages have not been compared with the leader's yet."""

COMPRESSED_FORMAT_VERSION: Final = 2
"""The version of a store that may have compressed blocks. The next two are its incomplete forms."""

COMPRESSED_INCOMPLETE_FORMAT_VERSION: Final = 2001
COMPRESSED_UNVERIFIED_FORMAT_VERSION: Final = 2002

NEW_STORE_INDEX: Final = 2
"""The lowest Raft log index that a store created with initial data, as by an import, may record as applied.

Entry 1 is identical in every log. If the data were at index 1, a node that joins with an empty log would appear to have
it already, and would not be sent a snapshot.
"""

SEALING_BYTES: Final = 64
"""The maximum number of bytes that encryption at rest adds to a block."""

BLOCK_MAX_BYTES: Final = 16 * 4096 - 16 - SEALING_BYTES
"""The maximum size of a block, which is stored as one LMDB value.

It is 16 LMDB pages, less the page header and the encryption overhead. Above that size, each block was measured to need
its own memory mapping. A block with a single message may be larger.
"""

BLOCK_SMALL_BYTES: Final = 8 * 1024
"""New messages are merged into a channel's last stored block if both they and that block are smaller than this."""

BLOCK_LARGE_BYTES: Final = 48 * 1024
"""Smaller blocks are joined once they add up to this size. The unused part of the last page then averages 4 %."""

REWRITE_MAX_BYTES: Final = scaled(64 * 1024 * 1024)
"""The total size of the stored blocks that one transaction may merge new messages into. It holds them all in memory."""

TAIL_MAX_BYTES: Final = scaled(48 * 1024 * 1024)
"""The default size limit of the in-memory cache of the newest messages, for all channels together."""

TAIL_START_BYTES: Final = scaled(4 * 1024 * 1024)
"""The size limit of that cache with LMDB until a read has missed it. Subscribers that keep up need no more."""

TAIL_MAX_BLOCKS: Final = 16 * 1024
"""The maximum number of blocks in the cache of new messages. It bounds the object overhead of many small blocks."""

SPLIT_MAX_BYTES: Final = scaled(8 * 1024 * 1024)
"""The total size of the newest blocks that are also cached as lists of messages, so delivery need not split them."""

READ_CACHE_MAX_BYTES: Final = (
    32 * 1024 * 1024 if BUDGET_BYTES == BUDGET_MAX_BYTES else scaled(8 * 1024 * 1024, at_least=512 * 1024)
)
"""The size limit of the cache of older messages that were read from the backend for slow subscribers.

Thousands of subscribers with backlogs evict each other's blocks from the smaller size, but under a memory limit below
1 GiB, their deliveries need that memory more.
"""

READ_AHEAD_BYTES: Final = scaled(512 * 1024, at_least=128 * 1024)
"""How much of a channel the file store requests from the disk at a time, for a sequential reader."""

PENDING_MAX_BYTES: Final = scaled(128 * 1024 * 1024)
"""The size limit of the messages that are applied in memory but not yet written to the backend.

A leader stops proposing before this limit. On followers and during replay, applying pauses when it is reached.
"""

WRITE_PAUSE_S: Final = 0.02
"""The shortest pause between two write transactions of the backend.

The pause makes transactions fewer and larger. That is faster (measured), because each transaction has to release and
reacquire the GIL.
"""

WRITE_DELAY_S: Final = 0.23
"""An extra pause that lets changes accumulate between two LMDB transactions. An urgent write skips it.

A transaction rewrites the record and often the last block of each channel that it touches, so its duration depends more
on the number of channels than on the number of messages. The journal holds the entries in the meantime.
"""

POSTPONED_MAX_S: Final = 10.0
"""The longest further pause of a file store whose transactions cost many disk operations."""

WRITE_DUE_BYTES: Final = scaled(8 * 1024 * 1024)
"""The size of unwritten messages at which the store writes without delay, to bound memory use and crash recovery."""

WRITE_DUE_BLOCKS: Final = scaled(16 * 1024, at_least=512)
"""The number of unwritten blocks at which the store writes without delay. Even a tiny block takes time and memory."""

WAIT_MAX_S: Final = 20.0
"""The longest time that the state machine waits for an unreachable database.

The wait blocks everything else, including shutdown, so the node exits with an error when it times out.
"""

SEND_AHEAD_MAX: Final = 32 * 1024
"""How many messages a leader may send a subscription beyond the last delivery recorded in the Raft log (B394).

At 300,000 messages/s, this covers the 20 ms delay before deliveries are recorded, plus a slow fsync. After an unclean
stop, at most this many new messages per subscription are flagged as redelivered.
"""

LMDB_MAP_MIN_BYTES: Final = 512 * 1024**2
"""The smallest LMDB map size to fall back to if the operating system refuses a larger one."""

MEMORY_DIRECTORY_FREE_MIN_BYTES: Final = 1024**3
"""The free space, and the memory limit, from which the MEMORY store uses a tmpfs. The kernel cannot evict its pages."""

ARCHIVE_RETRY_S: Final = 10.0
"""The minimum interval between retries after an archive slice could not be written."""

FILE_MESSAGE_OVERHEAD: Final = 40
"""Bytes of overhead that the FILE store counts per message against max_bytes, like the original (O511)."""

assert BLOCK_SMALL_BYTES < BLOCK_LARGE_BYTES < BLOCK_MAX_BYTES
assert WRITE_DUE_BLOCKS <= TAIL_MAX_BLOCKS
assert WRITE_DUE_BYTES < TAIL_MAX_BYTES
assert SPLIT_MAX_BYTES <= TAIL_MAX_BYTES <= PENDING_MAX_BYTES
