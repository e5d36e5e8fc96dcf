"""Applies the start of a log, installs a snapshot of a later state, applies the rest, and prints its progress.

usage: python -m tests.unit.store.install_child <data directory> <directory of the copy> <seed> <entries>
"""

import os
import sys
from pathlib import Path

from store.errors import StoreError
from store.files.directory import DataDirectory
from store.lmdb.environment import StoreIdentity
from store.opening import open_store
from store.store import Callbacks
from tests.unit.store.builders import Host
from tests.unit.store.crash_child import FATAL_STATUS, log

FOLLOWER = {"cluster_id": "test-cluster", "node_id": "b", "incarnation": "ff00"}
BEGINNING = 12
"""Entries applied before the copy is installed."""


def main(directory: Path, copy: Path, seed: int, count: int) -> None:
    """Apply the log, and install the snapshot partway through."""

    def stop(error: BaseException) -> None:
        print(f"fatal {error}", flush=True)
        os._exit(FATAL_STATUS)

    def report(index: int) -> None:
        print(f"durable {index}", flush=True)
        host.durable.append(index)

    host = Host()
    store = open_store(
        DataDirectory(directory),
        StoreIdentity(**FOLLOWER),
        Callbacks(host.posted.put, report, stop),
    )
    entries = log(seed, count)
    store.apply(entries[:BEGINNING])
    host.run_until(lambda: store.durable_index() >= BEGINNING)
    store.apply(entries[BEGINNING : BEGINNING + 1])  # not necessarily durable before the installation
    try:
        prepared = store.prepare(copy)
        print(f"prepared {prepared.index}", flush=True)
        store.install(prepared)
    except StoreError as error:
        stop(error)
    host.run_until(lambda: prepared.index in host.durable)
    print(f"installed {prepared.index}", flush=True)
    store.apply(entries[prepared.index :])
    host.run_until(lambda: store.durable_index() >= len(entries))
    store.close()
    print("closed", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
