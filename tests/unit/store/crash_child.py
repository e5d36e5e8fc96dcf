"""Applies the log of a seed and prints what became durable. On a fatal error, prints the reason and exits with 3.

usage: python -m tests.unit.store.crash_child <directory> <seed> <entries>
"""

import os
import sys
from pathlib import Path
from random import Random

from store.files.directory import DataDirectory
from store.lmdb.environment import StoreIdentity
from store.opening import open_store
from store.store import Callbacks
from tests.unit.store.builders import IDENTITY, Host, LogEntry
from tests.unit.store.random_log import RandomLog

FATAL_STATUS = 3
STEP = 5
"""Entries applied before the child waits for a transaction."""


def log(seed: int, count: int) -> list[LogEntry]:
    """Return the random log that `seed` generates."""
    return RandomLog(Random(seed), message_max_bytes=2000).extend(count)


def main(directory: Path, seed: int, count: int) -> None:

    def stop(error: BaseException) -> None:
        print(f"fatal {error}", flush=True)
        os._exit(FATAL_STATUS)

    host = Host()
    store = open_store(
        DataDirectory(directory),
        StoreIdentity(**IDENTITY),
        Callbacks(host.posted.put, lambda index: print(f"durable {index}", flush=True), stop),
    )
    print(f"opened {store.last_applied()[0]}", flush=True)
    entries = log(seed, count)[store.last_applied()[0] :]
    for position in range(0, len(entries), STEP):
        group = entries[position : position + STEP]
        store.apply(group)
        host.run_until(lambda last=group[-1].index: store.durable_index() >= last)
    store.close()
    print("closed", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
