"""The sizes of the writers' proposals and the limits on their backlog, in bytes."""

from typing import Final

OUTSTANDING_MAX: Final = 64
"""The maximum number of outstanding proposals in one leadership."""

OUTSTANDING_MAX_BYTES: Final = 8 * 1024 * 1024
"""No further proposal is made while this many bytes are outstanding."""

BIG_BYTES: Final = 300_000
"""The maximum size of a large proposal."""

HUGE_BYTES: Final = 3_000_000
"""A size that takes many messages of the carrier."""
