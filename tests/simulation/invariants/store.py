"""The invariants of the store, of its write progress, and of its data file's maintenance."""

from store.lmdb.backend import LmdbBackend
from store.store import Store


def check_store(store: Store) -> None:
    if store._is_closed or store._broken is not None:
        return
    assert store._tail is store.state.tail, "the cache belongs to another state"
    assert store.reads.state is store.state, "the reads belong to another state"
    assert store.maintenance._backend is store._backend, "the maintenance belongs to another backend"
    assert store.is_commit_point or not store._hidden, "messages that are in the journal are hidden"
    if store._waiters:
        indexes = [*(index for index, _ in store._waiters), store._index]
        assert indexes == sorted(indexes), "the waiters for durability are out of order"
    _check_progress(store)
    _check_data_file(store._backend)


def _check_progress(store: Store) -> None:
    progress = store._progress
    assert progress.submitted_index <= store._index, "an entry is written before it is applied"
    assert progress.durable_index <= progress.submitted_index, "an unwritten entry counts as durable"
    assert progress.reported_index <= progress.durable_index, "an entry is reported before it is durable"
    if store._writer.is_idle:
        assert progress.durable_index == progress.submitted_index, "a transaction is lost"
        assert not progress.writing_bytes, "an idle writer has unwritten blocks"
        assert not progress.is_writing_copy, "an idle writer has an unwritten copy"


def _check_data_file(backend: LmdbBackend) -> None:
    assert backend._compaction is None or backend._reclaiming is None, "holes are punched beside a compaction"
    assert backend.at_path in (None, backend._shared), "a replaced file would be scrubbed"
    assert backend.view.environment is backend._environment, "a replaced file is read"
