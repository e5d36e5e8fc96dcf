"""Fills a store with mostly deleted messages, and completes its compaction."""

from store.entries.operations import Expire
from tests.unit.store.builders import SETUP, fill, log_entry

MB = 1024 * 1024


def apply(store, *operations):
    store.apply([log_entry(store.last_applied()[0] + 1, operations)])


def mostly_deleted(store):
    """Write 20 MB of messages, and remove all but 2 MB."""
    apply(store, *SETUP)
    fill(store, 2000, per_block=5, size=10_000)
    store.flush()
    apply(store, Expire(1, 1801))
    store.flush()


def finish(store, host):
    host.run_until(lambda: not store.maintenance.space().is_compacting)
    apply(store)
    store.flush()


def file_names(directory):
    return sorted(path.name for path in (directory / "store").iterdir())
