"""Applies the log of a seed while it compacts the store, and prints what became durable.

usage: python -m tests.unit.store.lmdb.compaction_child <directory> <seed> <entries>
"""

import logging
import os
import sys
from pathlib import Path
from unittest.mock import patch

from store.files.directory import DataDirectory
from store.lmdb.environment import StoreIdentity
from store.opening import open_store
from store.store import Callbacks
from tests.unit.store.builders import IDENTITY, Host
from tests.unit.store.crash_child import FATAL_STATUS, log


def main(directory: Path, seed: int, count: int) -> None:
    """Apply the log while compacting. The store in `directory` already has a prefix of it."""

    def stop(error: BaseException) -> None:
        print(f"fatal {error}", flush=True)
        os._exit(FATAL_STATUS)

    logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="%(message)s")
    host = Host()
    # strace counts calls per thread, so a fault meant for the writer's first fsync would hit this thread's instead.
    with patch("store.lmdb.environment.sync_if_possible"):
        store = open_store(
            DataDirectory(directory),
            StoreIdentity(**IDENTITY),
            Callbacks(host.posted.put, lambda index: print(f"durable {index}", flush=True), stop),
        )
    store.maintenance.compact(0, step_bytes=8192)
    for entry in log(seed, count)[store.last_applied()[0] :]:
        store.apply([entry])
        store.write_soon()
        host.run_until(lambda last=entry.index: store.durable_index() >= last)
    host.run_until(lambda: not store.maintenance.space().is_compacting)
    store.close()
    print("closed", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
