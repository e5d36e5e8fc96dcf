"""The journal is fsynced periodically."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest

from server.config.file_store import FileOptions
from server.config.model import Options
from server.storage.auto_sync import AutoSync
from server.storage.opening import open_data
from tests.support.moved_loop import MovedLoop

DEADLINE_S = 20


def test_only_what_was_written_is_synced() -> None:
    """O549: once per interval in which something was written, and never after the stop."""
    loop = MovedLoop()
    log, synced = SimpleNamespace(synced=0), []
    auto_sync = AutoSync(60, loop, log, SimpleNamespace(sync=lambda: synced.append(log.synced)))  # type: ignore[arg-type]
    auto_sync.start()
    loop.move(59)
    assert synced == []
    loop.move(2)
    assert synced == [0]  # what an earlier process left
    loop.move(600)
    assert synced == [0]
    log.synced = 7
    loop.move(61)
    assert synced == [0, 7]
    log.synced = 8
    auto_sync.stop()
    loop.move(600)
    assert synced == [0, 7]


@pytest.mark.asyncio
async def test_what_was_not_written_yet_is_synced_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """O549: a sync does not count for what the log has and the journal does not, even if nothing follows."""
    options = Options(store="FILE", dir=str(tmp_path), file=FileOptions(sync=False))
    loop = asyncio.get_running_loop()
    data = open_data(options, loop=loop, on_durable=lambda _index: None, on_fatal=pytest.fail)
    syncs: asyncio.Queue[int] = asyncio.Queue()
    monkeypatch.setattr(data.writer, "sync", lambda: syncs.put_nowait(data.log.synced))
    auto_sync = AutoSync(0.001, loop, data.log, data.writer)
    try:
        data.log.add(b"\0x", 1, 1)
        auto_sync.start()
        async with asyncio.timeout(DEADLINE_S):
            assert await syncs.get() == 0
            group = data.log.take()
            assert group is not None
            written = loop.create_future()
            data.writer.submit(group, written.set_result, may_block=False)
            data.log.done(await written)
            assert await syncs.get() == group.lsn
    finally:
        auto_sync.stop()
        data.close()
