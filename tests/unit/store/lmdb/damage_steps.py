"""Writes messages to a store's file, and damages them there."""

from pathlib import Path

from store.store import Store
from tests.unit.store.builders import log_entry

SIZE = 1000


def apply(store: Store, *operations, blocks=()) -> None:
    store.apply([log_entry(store.last_applied()[0] + 1, operations, blocks)])
    store.flush()


def change(file: Path, old: bytes, new: bytes) -> None:
    data = file.read_bytes()
    assert old in data
    with file.open("r+b") as writing:
        writing.write(data.replace(old, new))


def damage_message(file: Path, seq: int) -> None:
    change(file, bytes([seq]) * SIZE, bytes(SIZE))
