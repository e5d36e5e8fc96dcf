"""The takeover of the original's directory, on disk."""

import os
import shutil
from contextlib import suppress
from itertools import count

import pytest

from server.errors import DataError
from server.storage.migrate import shared_directory
from server.storage.migrate.ahead import check_room
from server.storage.migrate.source import ReadOptions
from server.storage.migrate.takeover import import_ahead
from store.errors import StoreError
from store.files import room
from store.files.volume import Volume
from tests.support.original.store import OriginalStore, message
from tests.support.stores.imported_data import QUIET, imported
from tests.unit.server.storage.migrate.starting import start


@pytest.fixture
def old(tmp_path):
    store = OriginalStore(tmp_path / "old").client("me")
    store.channel("store").slice(1, seqs=range(1, 4)).subscription(1, "me", "in", durable="d").sent(1, 1)
    return store


def contents(directory):
    return {path: path.is_file() and (path.read_bytes(), path.stat().st_mtime_ns) for path in directory.rglob("*")}


@pytest.mark.spec("O531")
def test_originals_files_stay_unchanged_and_may_be_copied_or_deleted(old, tmp_path):
    before = contents(old.directory)
    assert start(old.directory) == {"store": [1, 2, 3]}
    assert before.items() <= contents(old.directory).items()
    copy = shutil.copytree(old.directory, tmp_path / "copy", copy_function=shutil.copy)
    shutil.rmtree(copy / "store")
    assert start(copy) == {"store": [1, 2, 3]}
    with pytest.raises(DataError, match="already taken over"):
        import_ahead(copy, ReadOptions(), None, QUIET)


@pytest.mark.spec("O531")
@pytest.mark.parametrize("cause", ["running server", "disk space", "would lose", "a gap", "cluster ID"])
@pytest.mark.linux
def test_refused_takeover_changes_nothing(old, monkeypatch, cause):
    if cause == "disk space":
        monkeypatch.setattr(room, "read_volume", lambda _: Volume(1 << 30, 1 << 20))
    elif cause == "would lose":
        old.channel("store").subscription(2, "me", "other", durable="d\udce9")
    elif cause == "a gap":
        old.channel("store").slice(2, seqs=range(9, 10))
    before = contents(old.directory)
    with (
        (old.directory / "server.dat").open("ab" if cause == "running server" else "rb"),
        pytest.raises((DataError, StoreError, room.NoRoomError), match=cause),
    ):
        start(old.directory, cluster_id="other" if cause == "cluster ID" else "test-cluster")
    assert contents(old.directory) == before


@pytest.mark.spec("O531")
@pytest.mark.parametrize("ft_group", ["", "g"])
def test_start_is_refused_if_the_original_has_written_again(old, ft_group):
    (old.directory / "stan..data").mkdir()
    start(old.directory, ft_group=ft_group)
    old.channel("store").slice(1, seqs=range(4, 5))
    with pytest.raises(DataError, match=r"has written to .* migrate finish --dir .* migrate undo --dir "):
        start(old.directory)
    shutil.rmtree(old.directory / "stan..data")
    assert start(old.directory) == {"store": [1, 2, 3, 4]}


@pytest.mark.spec("O531")
@pytest.mark.slow
@pytest.mark.linux
def test_takeover_survives_an_interruption_at_each_fsync(old, tmp_path, monkeypatch):
    for limit in count():
        directory, calls = shutil.copytree(old.directory, tmp_path / str(limit)), count()

        def fsync(_descriptor, calls=calls, limit=limit):
            if next(calls) == limit:
                raise KeyboardInterrupt

        monkeypatch.setattr(os, "fsync", fsync)
        with suppress(KeyboardInterrupt):
            start(directory)
            break
        assert start(directory) == {"store": [1, 2, 3]}
    assert limit > 5


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create files for another user")
def test_files_imported_ahead_by_root_belong_to_the_originals_user(old):
    os.chown(old.directory / "server.dat", 1234, 4321)
    import_ahead(old.directory, ReadOptions(), None, QUIET)
    own = old.directory / "stan..data"
    assert {(path.stat().st_uid, path.stat().st_gid) for path in (own, *own.rglob("*"))} == {(1234, 4321)}


@pytest.mark.spec("O531")
def test_takeover_after_an_import_ahead_copies_only_the_changes(old):
    for name in ("trimmed", "deleted", "recreated"):
        old.channel(name).slice(1, seqs=range(1, 3)).unindexed(1, b"\x20\0")
    with (old.directory / "server.dat").open("ab"):
        assert [import_ahead(old.directory, ReadOptions(), None, QUIET) for _ in range(2)] == [9, 9]
    for name in ("trimmed", "deleted", "recreated"):
        shutil.rmtree(old.directory / name)
    old.channel("trimmed").slice(3, seqs=range(7, 9))
    again = [message(seq, "recreated", b"new", time_ns=2 * 10**18 + seq) for seq in (1, 2, 3)]
    old.channel("recreated").slice(1, *again)
    file = old.channel("store").slice(1, seqs=range(4, 5)).slice(2, seqs=range(5, 6)).directory / "msgs.1.dat"
    file.write_bytes(file.read_bytes().replace(b"data", b"DATA", 1))  # reading this message again would fail
    assert start(old.directory) == {"store": [1, 2, 3, 4, 5], "trimmed": [7, 8], "recreated": [1, 2, 3]}
    assert list(imported(old.directory / "stan..data")[1]["recreated"].values()) == again


@pytest.mark.spec("O811")
def test_checks_after_an_import_ahead_cover_only_the_changes(old, monkeypatch):
    channel = old.channel("large").slice(1, seqs=range(1, 101), data=bytes(100_000))
    import_ahead(old.directory, ReadOptions(), None, QUIET)
    volume = Volume(1 << 30, 81 << 20)
    monkeypatch.setattr(room, "read_volume", lambda _: volume)
    check_room(old.directory)
    channel.slice(2, seqs=range(101, 121), data=bytes(100_000))
    with pytest.raises(room.NoRoomError, match=r"needs 3 MiB .*2 MiB are missing"):
        import_ahead(old.directory, ReadOptions(), None, QUIET)
    volume, stamp, read = Volume(1 << 30, 84 << 20), shared_directory._stamp, []
    monkeypatch.setattr(shared_directory, "_stamp", lambda path: read.append(path.name) or stamp(path))
    assert len(start(old.directory)["large"]) == 120
    assert read == ["msgs.2.dat"]
    assert len(start(old.directory)["large"]) == 120


@pytest.mark.spec("O615")
def test_import_ahead_stops_before_it_fills_the_volume_of_the_running_original(old, monkeypatch):
    before, free = contents(old.directory), iter([1 << 29, 1 << 20])
    monkeypatch.setattr(room, "read_volume", lambda _: Volume(1 << 30, next(free)))
    monkeypatch.setattr("store.original.target.TRANSACTION_BYTES", 1)
    with pytest.raises(room.NoRoomError, match="the import's next step"):
        import_ahead(old.directory, ReadOptions(), None, QUIET)
    assert contents(old.directory) == before


@pytest.mark.spec("O811")
def test_space_of_a_channel_that_limits_have_replaced_is_counted_as_reusable(old, monkeypatch):
    channel = old.channel("large").slice(1, seqs=range(1, 31), data=bytes(100_000))
    import_ahead(old.directory, ReadOptions(), None, QUIET)
    monkeypatch.setattr(room, "read_volume", lambda _: Volume(1 << 30, 81 << 20))
    (channel.slice(2, seqs=range(31, 61), data=bytes(100_000)).directory / "msgs.1.dat").unlink()
    assert start(old.directory)["large"] == list(range(31, 61))


@pytest.mark.spec("O531")
def test_repeated_import_ahead_removes_what_the_original_has_removed(old):
    channel = old.channel("limited").slice(1, seqs=range(1, 11), data=bytes(100_000))
    for number in range(1, 12):
        channel.slice(number + 1, seqs=range(number * 10 + 1, number * 10 + 11), data=bytes(100_000))
        assert import_ahead(old.directory, ReadOptions(), None, QUIET) == 3 + 20
        (channel.directory / f"msgs.{number}.dat").unlink()
    assert next(old.directory.rglob("data.mdb")).stat().st_size < 4_000_000
    assert start(old.directory)["limited"] == list(range(101, 121))


@pytest.mark.spec("O811")
@pytest.mark.parametrize("is_compressing", [False, True])
def test_takeover_without_room_suggests_compression_unless_it_is_on(old, is_compressing, monkeypatch):
    monkeypatch.setattr(room, "read_volume", lambda _: Volume(1 << 30, 0))
    with pytest.raises(room.NoRoomError) as refusal:
        check_room(old.directory, is_compressing=is_compressing)
    assert ("--file_compress" in str(refusal.value)) != is_compressing
