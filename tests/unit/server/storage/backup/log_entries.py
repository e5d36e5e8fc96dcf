"""Log entries for tests in which the journal is ahead of the store."""

from raft.journal.files import open_journal
from server.storage.backup.verify import verify
from store.entries import entry
from tests.unit.server.storage.backup import backups
from tests.unit.store.builders import append, messages

NO_OP, REGULAR, CONFIGURATION = b"\x01", b"\x00", b"\x04"


def published(first: int, count: int) -> bytes:
    """Return the command of a log entry that publishes to the channel `foo`."""
    operation, block = append(1, first, messages(first, count, size=500))
    return REGULAR + b"".join(entry.encode([operation], [block], time_ns=1))


def log_one_more(folder):
    """Add an entry to the journal only, as if the server was killed before it applied the entry."""
    identity = verify(folder)
    opened = open_journal(
        folder / "journal", cluster_id=identity.cluster_id, node_id=identity.node_id, new_incarnation="0" * 32
    )
    opened.log.add(b"\x01", backups.INDEX + 1, backups.TERM)
    opened.files.write(opened.log.take())
    opened.files.close()
