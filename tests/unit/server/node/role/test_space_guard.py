"""The space guard, with real files. Full volumes are tested in tests/conformance/test_small_volumes.py."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from raft.constants import BALLAST_BYTES
from raft.journal import files
from raft.membership import GENESIS_BYTES, Configuration, Member
from raft.node import RaftNode
from server.config.models.model import Options
from server.node.role.space_guard import ARCHIVE_RESTART_S, IDLE_ROUNDS, SpaceGuard
from server.node.stream_storage import StreamStorage
from server.storage.opening import open_data
from server.storage.space.disk_watch import MEASURE_INTERVAL_S
from tests.support.clocks.inline_worker import InlineWorker
from tests.support.clocks.moved_loop import MovedLoop
from tests.unit.raft.nodes import node_events

SEGMENT_BYTES = 2 * BALLAST_BYTES


def reloader_with(options):
    return SimpleNamespace(options=options, stream_storage=StreamStorage(is_temporary=True))


@pytest.mark.spec("O601")
@pytest.mark.asyncio
@pytest.mark.parametrize(("rounds", "is_shrunk"), [(IDLE_ROUNDS - 1, False), (IDLE_ROUNDS + 1, True)])
async def test_idle_journal_deletes_its_obsolete_segments(tmp_path, monkeypatch, rounds, is_shrunk):
    """The disk space is freed even if no entry is written after the log was trimmed."""
    monkeypatch.setattr(files, "segment_bytes_for", lambda _volume: SEGMENT_BYTES)
    monkeypatch.setattr("server.storage.space.disk_gauge.Worker", InlineWorker)
    options, loop, leading = Options(store="FILE", dir=str(tmp_path)), MovedLoop(), asyncio.Event()
    data = open_data(options, loop=asyncio.get_running_loop(), on_durable=lambda _index: None, on_fatal=pytest.fail)
    me = Member(data.node_id, data.incarnation)
    applied = SimpleNamespace(
        last_applied=lambda: (0, 0),
        configuration=bytes,
        is_full=bool,
        is_ready_for=lambda _entry, _resume: True,
        apply=lambda entries: [None for _ in entries],
    )
    events = node_events(leading=lambda _term: leading.set(), lost=lambda: None, fatal=pytest.fail)
    node = RaftNode(
        member=me,
        log=data.log,
        writer=data.writer,
        state_machine=applied,
        events=events,
        claim_space=lambda _size: True,
        is_diverged=False,
    )
    node.form(Configuration.of(bytes(GENESIS_BYTES), [me]))
    await asyncio.wait_for(leading.wait(), 30)
    for _ in range(12):  # three to a segment
        done = asyncio.get_running_loop().create_future()
        node.propose([bytes(SEGMENT_BYTES // 4)], done.set_result)
        await asyncio.wait_for(done, 30)
    node.trim(data.log[-1].index)
    router = SimpleNamespace(leadership=None, parser=SimpleNamespace(max_payload=1), refuse_publishes=lambda *_: None)
    loop.create_task = asyncio.create_task  # a task cannot run inside that of another loop
    guard = SpaceGuard(data, node, router, loop, reloader_with(options), MagicMock(), dict)
    guard.start()
    loop.move(rounds * MEASURE_INTERVAL_S)
    guard.stop()
    loop.run()
    await node.close()
    data.close()
    assert loop.timers() == []
    assert loop.errors == []
    assert len(list(tmp_path.glob("journal/*.segment"))) == (1 if is_shrunk else 4)
    if is_shrunk:
        assert [spare.stat().st_size for spare in tmp_path.glob("journal/*.spare")] == [BALLAST_BYTES]


@pytest.mark.spec("O606")
def test_task_that_monitors_archiving_is_restarted_after_an_error(monkeypatch, caplog):
    """When the disk is nearly full, this task passes removed messages to the operator's archive script."""
    for name in ("DiskGauge", "StorageSpace", "DiskWatch", "compactor", "SpaceGuard._tick"):
        monkeypatch.setattr(f"server.node.role.space_guard.{name}", MagicMock())
    loop, data = MovedLoop(), MagicMock()
    data.archiving.watch = AsyncMock(side_effect=RuntimeError("can't start new thread"))
    guard = SpaceGuard(data, MagicMock(), MagicMock(), loop, reloader_with(Options()), MagicMock(), dict)
    guard.start()
    loop.move(1.5 * ARCHIVE_RESTART_S)
    guard.stop()
    loop.run()
    assert data.archiving.watch.await_count == 2
    assert caplog.text.count("the archive watch failed") == 2
    assert loop.timers() == []
