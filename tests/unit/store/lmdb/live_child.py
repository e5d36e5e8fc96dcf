"""Uses a store that the parent has open: `applied`, `copy TARGET`, `clear`, or `hold`, which reads until it is killed.

usage: python -m tests.unit.store.lmdb.live_child <store directory> <what> [target]
"""

import sys
import time
from pathlib import Path

from store.lmdb.environment import open_handle
from store.lmdb.snapshots.building import build_store
from store.lmdb.snapshots.live import read_applied, sequential_copy


def copy_live(directory: Path, target: Path) -> tuple[int, int]:
    """Copy a store as a backup and a restore do, and return the index and term of its last entry."""
    with sequential_copy(directory) as copy, build_store(target, lambda _: None) as write:
        copy.write_to(write)
    return copy.content.index, copy.content.term


def main(directory: Path, what: str, target: str = "") -> None:
    """Run the command and print the result."""
    if what == "applied":
        print(read_applied(directory)[1], flush=True)
    elif what == "copy":
        print(*copy_live(directory, Path(target)), flush=True)
    elif what == "clear":
        with open_handle(directory) as handle:
            for _ in range(4):  # enough commits to reuse the pages of the messages
                with handle.begin(write=True, db=(messages := handle.open_db(b"messages"))) as transaction:
                    transaction.drop(messages, delete=False)
                    transaction.put(b"other", bytes(5000))
    else:
        with open_handle(directory, is_read_only=True, is_shared=True).begin():
            print("reading", flush=True)
            time.sleep(3600)


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
