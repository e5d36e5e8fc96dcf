"""Makes payloads that compress, and finds out whether a store has compressed any."""

from pathlib import Path
from random import Random

from store.lmdb import layout, stored
from store.lmdb.environment import open_handle


def compressible_bytes(chance: Random, size: int) -> bytes:
    """Return bytes that compress to about a quarter, as JSON does."""
    return chance.randbytes(size // 4).ljust(size)


def has_compressed_blocks(directory: Path) -> bool:
    """Inspect the data directory of a stopped server, which must not be encrypted."""
    with (
        open_handle(directory / "store/data.mdb", is_read_only=True) as handle,
        handle.begin(db=handle.open_db(layout.MESSAGES, create=False)) as view,
    ):
        return any(stored.is_compressed(value, None) for _, value in view.cursor())
