"""The type byte that starts the command of every log entry. Pure.

The values 0 to 3 are PySyncObj's command types, and the library writes no-ops itself. Types 2 (membership) and 3 (code
version) carry pickles, and are never written or accepted here. The journal defines one more value, for placeholder
entries that it writes when it resets the log.
"""

from typing import Final

REGULAR: Final = b"\x00"
"""The type of an application entry, whose content is opaque to `raft`."""

NO_OP: Final = b"\x01"
"""The type of the empty entry that starts each leadership, and of entry 1 of every log."""

CONFIGURATION: Final = b"\x04"
"""The type byte of a log entry that holds the cluster membership (`raft.membership`). PySyncObj ignores this value."""
