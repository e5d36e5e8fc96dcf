"""When the copies of a work queue's jobs count as being on JetStream's disk."""

import os
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from server.config.channel_limits import EffectiveLimits
from server.config.model import Options
from server.extensions.jetstream import stream_sync
from server.extensions.jetstream.embedded import Embedded
from server.extensions.jetstream.stream_sync import (
    DEFAULT_INTERVAL_NS,
    StreamFiles,
    SyncPolicy,
    SyncProgress,
    is_urgent,
)
from store.entries.operations import NO_LIMITS
from store.machine.state import Channel

S = 10**9
DIRECTORY = Path("streams")
SYNCED = None if sys.platform == "win32" else DIRECTORY


@pytest.mark.parametrize(
    ("settings", "config", "policy"),
    [
        ({}, {}, SyncPolicy(SYNCED, DEFAULT_INTERVAL_NS)),
        ({"jetstream": {"sync_interval": "always"}}, {}, SyncPolicy(None, 0)),
        ({"jetstream": {"sync": "always"}}, {"persist_mode": "async"}, SyncPolicy(None, DEFAULT_INTERVAL_NS)),
        ({"jetstream": {"sync_interval": 7}}, {"storage": "memory"}, SyncPolicy(None, 7 * S)),
        ({"jetstream": {"sync_interval": "5s"}, "cluster": {"port": 6222}}, {}, SyncPolicy(None, 5 * S)),
    ],
)
def test_only_a_standalone_embedded_file_stream_is_fsynced(
    settings: dict[str, Any], config: dict[str, Any], policy: SyncPolicy
) -> None:
    embedded = Embedded(lambda: DIRECTORY)
    assert SyncPolicy.of(Options(nats_settings=settings), embedded).for_stream(config) == policy


def test_external_streams_get_the_default_interval_and_temporary_ones_none() -> None:
    assert SyncPolicy.of(Options(), None) == SyncPolicy(None, DEFAULT_INTERVAL_NS)
    assert SyncPolicy.of(Options(), Embedded(lambda: None)) == SyncPolicy(None, 0)


def test_message_is_recent_until_jetstream_shows_it_again_after_the_interval() -> None:
    progress = SyncProgress(1)
    for second in range(30):
        progress.advance(100 + second, second * S, 10 * S)
        assert progress.first_unsynced == 100 + second
        assert progress.first_recent <= (100 + second - 10 if second >= 10 else 0)
    assert progress.first_recent >= 117
    progress.advance(129, 41 * S, 10 * S)
    assert progress.first_recent == 129


def test_messages_that_are_mirrored_again_wait_again() -> None:
    progress = SyncProgress(1)
    progress.advance(100, 0, 10 * S)
    progress.syncing_to = 100
    progress.rewind(40)
    assert (progress.first_unsynced, progress.syncing_to) == (40, 40)
    progress.advance(100, 20 * S, 10 * S)
    assert progress.first_recent == 40


def test_fsync_is_urgent_only_for_a_queue_that_could_refuse_publishes() -> None:
    channel = Channel(1, "jobs", NO_LIMITS)
    channel.last_seq, channel.total_bytes = 10, 1000
    by_count = EffectiveLimits(0, 100, 0, 0, 0, refuse_when_full=True)
    by_size = replace(by_count, max_msgs=0, max_bytes=10_000)
    for limits in (by_count, by_size):
        assert [is_urgent(channel, limits, unsynced) for unsynced in (24, 25)] == [False, True]
    assert not is_urgent(channel, replace(by_count, refuse_when_full=False), 100)


def test_only_changed_files_and_the_directories_of_new_ones_are_fsynced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = tmp_path / "jetstream/$G/streams/jobs"
    (root / "msgs").mkdir(parents=True)
    for name in ("meta.inf", "msgs/1.blk", "msgs/1.key"):
        (root / name).write_bytes(b"x")
    inodes: list[int] = []
    monkeypatch.setattr(stream_sync, "sync_file", lambda descriptor: inodes.append(os.fstat(descriptor).st_ino))
    monkeypatch.setattr(stream_sync, "sync_directory", lambda path: inodes.append(path.stat().st_ino))
    files = StreamFiles()

    def synced() -> set[str]:
        inodes.clear()
        assert files.sync(tmp_path, "jobs")
        return {path.name for path in tmp_path.rglob("*") if path.stat().st_ino in inodes}

    assert synced() == {"jetstream", "$G", "streams", "jobs", "meta.inf", "msgs", "1.blk", "1.key"}
    assert synced() == set()
    (root / "msgs/1.blk").write_bytes(b"xy")
    assert synced() == {"1.blk"}
    (root / "msgs/2.blk").write_bytes(b"z")
    (root / "msgs/1.blk").unlink()
    assert synced() == {"msgs", "2.blk"}
    assert not files.sync(tmp_path, "other")
