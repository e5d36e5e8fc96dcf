"""Creating and installing snapshots of a real store from the event loop."""

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from raft.state_machine import PreparedSnapshot
from server.cluster.snapshots import Snapshots
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.storage.opening import NodeStorage, open_data
from store.errors import StoreError
from store.files.directory import SNAPSHOT_DIRECTORY
from store.files.volume import Volume, read_volume
from tests.support.stores.snapshot_threads import await_removals
from tests.unit.store.lmdb.compaction_steps import apply

snapshots_of = partial(Snapshots, request_scrub=lambda: None, may_mend=lambda: False)


def opened(home: Path, node_id: str) -> NodeStorage:
    """Open and return the data of a clustered node."""
    return open_data(
        Options(
            cluster_id="cid",
            store="FILE",
            dir=str(home / node_id),
            cluster=ClusterOptions(node_id=node_id, log_path=str(home / f"{node_id}-log")),
        ),
        loop=asyncio.get_running_loop(),
        on_durable=lambda _index: None,
        on_fatal=lambda _error: None,
    )


async def ended[T](start: Callable[[Callable[[T | BaseException], None]], None]) -> T:
    """Return the result that `start` reports on the event loop's thread, or raise it if it is an error."""
    result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    thread = threading.current_thread()

    def done(value: T | BaseException) -> None:
        assert threading.current_thread() is thread
        if isinstance(value, BaseException):
            result.set_exception(value)
        else:
            result.set_result(value)

    start(done)
    return await asyncio.wait_for(result, 20)


@pytest.mark.spec("O426")
@pytest.mark.asyncio
async def test_snapshot_is_created_transferred_and_installed_without_leftover_files(tmp_path: Path) -> None:
    loop = asyncio.get_running_loop()
    ours, theirs = opened(tmp_path, "a"), opened(tmp_path, "b")
    sending, receiving = (
        snapshots_of(ours.store, tmp_path / "a", loop),
        snapshots_of(theirs.store, tmp_path / "b", loop),
    )
    snapshot = await ended(sending.create)
    assert (snapshot.index, snapshot.term) == ours.store.last_applied()
    sink = receiving.open_sink(1)
    sink.write(0, snapshot.read(0, snapshot.size))
    directory = sink.finish()
    assert directory.is_relative_to(tmp_path / "b" / SNAPSHOT_DIRECTORY)
    prepared: PreparedSnapshot = await ended(partial(receiving.prepare, directory, snapshot.key))
    receiving.install(prepared)
    assert theirs.store.last_applied() == (snapshot.index, snapshot.term)
    snapshot.close()
    for snapshots in (sending, receiving):
        snapshots.close()
    for data in (ours, theirs):
        data.close()
    await_removals()
    for name in ("a", "b"):
        assert [path for path in (tmp_path / name / SNAPSHOT_DIRECTORY).rglob("*") if path.is_file()] == []


@pytest.mark.spec("O975")
@pytest.mark.asyncio
async def test_snapshot_includes_the_entries_that_were_not_yet_written(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("store.lmdb.backend.LmdbBackend.write_delay_s", 3600)
    data = opened(tmp_path, "a")
    apply(data.store)
    apply(data.store)
    snapshots = snapshots_of(data.store, tmp_path / "a", asyncio.get_running_loop())
    snapshot = await ended(snapshots.create)
    assert (snapshot.index, snapshot.term) == data.store.last_applied()
    snapshot.close()
    snapshots.close()
    data.close()


@pytest.mark.asyncio
async def test_invalid_snapshot_reports_an_error_and_the_next_one_works(tmp_path: Path) -> None:
    data = opened(tmp_path, "a")
    snapshots = snapshots_of(data.store, tmp_path / "a", asyncio.get_running_loop())
    sink = snapshots.open_sink(1)
    sink.write(0, b"no database at all" * 1000)
    directory = sink.finish()
    with pytest.raises(StoreError):
        await ended(partial(snapshots.prepare, directory, b""))
    (await ended(snapshots.create)).close()
    snapshots.close()
    data.close()


@pytest.mark.asyncio
async def test_start_removes_the_partial_snapshots_of_an_earlier_process(tmp_path: Path) -> None:
    data = opened(tmp_path, "a")
    loop = asyncio.get_running_loop()
    first = snapshots_of(data.store, tmp_path / "a", loop)
    first.open_sink(1).write(0, b"x")
    first.close()
    again = snapshots_of(data.store, tmp_path / "a", loop)
    assert [path for path in (tmp_path / "a" / SNAPSHOT_DIRECTORY).rglob("*") if path.is_file()] == []
    again.close()
    data.close()


@pytest.mark.spec("O604")
@pytest.mark.asyncio
async def test_snapshot_that_would_fill_the_disk_is_refused_by_sender_and_receiver(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, size = opened(tmp_path, "a"), read_volume(tmp_path).total_bytes
    monkeypatch.setattr(type(data.store), "copy_bytes", lambda _store: size)
    snapshots = snapshots_of(data.store, tmp_path / "a", asyncio.get_running_loop())
    with pytest.raises(OSError, match="the snapshot needs"):
        await ended(snapshots.create)
    with pytest.raises(OSError, match="the snapshot needs"):
        snapshots.open_sink(size)
    assert list((tmp_path / "a" / SNAPSHOT_DIRECTORY).glob("*/*")) == []
    snapshots.close()
    data.close()


@pytest.mark.spec("O608")
@pytest.mark.asyncio
async def test_snapshot_never_uses_reserved_disk_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server keeps a minimum of disk space free, and refuses publishes below that minimum."""
    data, volume = opened(tmp_path, "a"), Volume(400 << 20, 170 << 20)
    monkeypatch.setattr("store.files.room.read_volume", lambda _directory: volume)
    size = volume.free_bytes - volume.reserve_bytes + 1
    monkeypatch.setattr(type(data.store), "copy_bytes", lambda _store: size)
    snapshots = snapshots_of(data.store, tmp_path / "a", asyncio.get_running_loop())
    with pytest.raises(OSError, match="the snapshot needs"):
        await ended(snapshots.create)
    snapshots.close()
    data.close()
