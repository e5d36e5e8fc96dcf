"""A store reports the notes of the entries that it applies."""

import pytest

from store.entries import entry
from store.entries.operations import DeleteChannel, Expire
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, START_NS, LogEntry, append, log_entry, messages, opened


def apply(store, notes):
    operation, block = append(1, 1, messages(1, 3))
    data = entry.encode([operation, DeleteChannel(99), Expire(1, 3)], [block], START_NS, notes)
    store.apply([log_entry(1, SETUP), LogEntry(2, 1, memoryview(b"".join(data)))])


@pytest.mark.spec("O934")
@pytest.mark.parametrize("is_commit_point", [False, True])
def test_only_notes_of_accepted_and_committed_operations_are_reported(tmp_path, is_commit_point):
    """Without a journal, an entry is committed once the store has written it."""
    reported = []
    with opened(tmp_path, is_commit_point=is_commit_point) as (store, host):
        store.watch_notes(lambda *arguments: reported.append(arguments))
        apply(store, [(1, "refused"), (2, "done"), (3, "no such operation")])
        assert bool(reported) != is_commit_point
        host.run_until(lambda: 2 in host.durable)
        assert reported == [(["done"], 2, START_NS)]


@pytest.mark.spec("O937")
def test_notes_do_not_change_the_state():
    with opened(None) as (noted, _), opened(None) as (plain, _):
        apply(noted, [(2, "done")])
        apply(plain, [])
        assert digest(noted) == digest(plain)
