"""Size limits and tuning constants of the Raft journal and of cluster membership."""

from typing import Final

JOURNAL_FORMAT_VERSION: Final = 2
"""Version of the journal's on-disk format (identity file, frames and records). Any other version is rejected."""

ENTRY_MAX_BYTES: Final = 64 * 1024 * 1024
"""Maximum size of a log entry's command in bytes, including its type byte."""

SEALING_MAX_BYTES: Final = 256
"""Maximum number of bytes by which encryption may enlarge a log entry's command on disk."""

NODE_ID_MAX_BYTES: Final = 1024
"""Maximum length of a cluster ID or node ID, in bytes of UTF-8."""

MEMBERS_MAX: Final = 63
"""Maximum number of cluster members. It is far above any sensible size, and only bounds untrusted input."""

SEGMENT_BYTES: Final = 64 * 1024 * 1024
"""The size of a journal segment on a volume of 8 GiB or more. A write group that exceeds it gets its own segment."""

SEGMENT_MIN_BYTES: Final = 4096

SPARE_SEGMENTS_MAX: Final = 2
"""Maximum number of obsolete journal segment files that are kept to be overwritten later. Others are deleted."""

PREPARE_STEP_BYTES: Final = 1024 * 1024
"""How much the idle journal writer preallocates in one step. A write that arrives meanwhile waits about 1 ms."""

BALLAST_BYTES: Final = PREPARE_STEP_BYTES
"""Size in bytes of the ballast file, which only occupies disk space so that it can be deleted to start on a full disk.

When the journal frees disk space, it deletes its other unused files but keeps this one.
"""

PREPARE_IDLE_S: Final = 0.005
"""Time in seconds for which the journal writer must be idle before it preallocates file space."""

assert SEGMENT_MIN_BYTES <= PREPARE_STEP_BYTES <= SEGMENT_BYTES
