"""When publishes are refused for lack of disk space."""

from types import SimpleNamespace

import pytest

from raft.journal.writer import MemoryWriter
from raft.space import SpaceLevel
from server.protocol import responses
from server.storage.space import disk_gauge
from server.storage.space.disk_gauge import DiskGauge, Written
from server.storage.space.disk_watch import MEASURE_INTERVAL_S, DiskSpace, DiskWatch, StorageSpace, space_on
from store.files.volume import Volume
from tests.support.clocks.inline_worker import InlineWorker
from tests.support.clocks.moved_loop import MovedLoop

OK, LOW, FULL = SpaceLevel
MIB = 1024 * 1024
GIB = 1024 * MIB
UNUSED = {
    "free_bytes": lambda: GIB,
    "reusable_bytes": lambda: 0,
    "waiting_bytes": lambda: 0,
    "unjournaled_bytes": lambda: 0,
    "unstored_bytes": lambda: 0,
    "message_max_bytes": lambda: MIB,
    "is_follower": lambda: False,
    "written": lambda: Written(0, 0),
    "update": lambda: None,
}
"""The methods of an empty store and of an idle `SpaceUser`."""


@pytest.fixture(autouse=True)
def _without_threads(monkeypatch):
    monkeypatch.setattr(disk_gauge, "Worker", InlineWorker)


def made(room, *, reserve=100, is_follower=False):
    loop, levels = MovedLoop(), []

    def changed(before, _space):
        if watch.level is not before:
            levels.append(watch.level)

    watch = DiskWatch(lambda: DiskSpace(room(), reserve), loop, changed, lambda: is_follower)
    return watch, loop, levels


@pytest.mark.spec("O600")
@pytest.mark.parametrize(
    ("before", "room", "after"),
    [
        (OK, 100, OK),
        (OK, 99, LOW),
        (OK, 49, FULL),
        (LOW, 124, LOW),
        (LOW, 125, OK),
        (LOW, 50, LOW),
        (FULL, 74, FULL),
        (FULL, 75, LOW),
        (FULL, 125, OK),
    ],
)
def test_levels_have_a_hysteresis_of_a_quarter_of_the_reserve(before, room, after):
    assert DiskSpace(room, 100).level(before) is after


@pytest.mark.spec("O600")
@pytest.mark.parametrize(
    ("free", "promised", "reusable", "room"),
    [(60, 0, 0, 60), (60, 0, 30, 90), (60, 0, 900, 120), (10, 0, 900, 20), (60, 50, 900, 20), (60, 70, 900, 0)],
)
def test_free_store_pages_count_as_free_space_only_up_to_the_file_systems_free_space(free, promised, reusable, room):
    """The store can reuse the free pages in its LMDB file.

    However, each message is first written to the journal, which needs free space in the file system.
    """
    space = space_on(Volume(GIB, free), promised_bytes=promised, reusable_bytes=reusable, message_max_bytes=MIB)
    assert space == DiskSpace(room, 64 * MIB)


@pytest.mark.spec("O600")
def test_reserve_grows_with_the_maximum_message_size():
    space = space_on(Volume(GIB, GIB), promised_bytes=0, reusable_bytes=0, message_max_bytes=40 * MIB)
    assert space.reserve_bytes == 160 * MIB


def test_space_is_measured_at_once_and_then_periodically():
    free = [0]
    watch, loop, levels = made(lambda: free[0], reserve=MIB)
    watch.timer.run_now()
    assert levels == [FULL]
    free[0] = GIB
    loop.move(MEASURE_INTERVAL_S * 3)
    watch.timer.stop()
    assert (levels, loop.timers()) == ([FULL, OK], [])


@pytest.mark.parametrize(("is_follower", "last", "left"), [(False, LOW, 12_500_000), (True, FULL, 6_250_000)])
def test_small_volume_does_not_fill_up_between_two_measurements(is_follower, last, left):
    free = [100_000_000]
    watch, loop, levels = made(lambda: free[0], reserve=25_000_000, is_follower=is_follower)
    watch.timer.run_now()
    for _ in range(500):  # 500 MB a second
        if last not in levels:
            free[0] -= 1_000_000
        loop.move(0.002)
    watch.timer.stop()
    assert levels[-1] is last
    assert free[0] > left


def test_measurements_continue_after_one_fails():
    answers = [10 * GIB, OSError("stale handle"), 0]

    def ask():
        answer = answers.pop(0)
        if isinstance(answer, OSError):
            raise answer
        return answer

    watch, loop, levels = made(ask)
    watch.timer.run_now()
    loop.move(MEASURE_INTERVAL_S * 2.5)
    watch.timer.stop()
    assert levels == [FULL]


def watched(usage, store_directory, journal_directory):
    loop = MovedLoop()
    gauge = DiskGauge(
        data_directory=store_directory,
        journal_directory=journal_directory,
        data_file=store_directory and store_directory / "data.mdb",
        journal=MemoryWriter(),
        written=usage["written"],
        loop=loop,
    )
    space = SimpleNamespace(file_bytes=usage["reusable_bytes"](), live_bytes=0)
    room = StorageSpace(
        store_directory=store_directory,
        journal_directory=journal_directory,
        store=SimpleNamespace(free_bytes=usage["free_bytes"], maintenance=SimpleNamespace(space=lambda: space)),
        gauge=gauge,
        user=SimpleNamespace(**usage),
        loop=loop,
    )
    room.start()
    return room, loop


def test_nearly_full_store_refuses_publishes_with_its_own_error(tmp_path, caplog):
    free = [0]
    room, loop = watched(dict(UNUSED, free_bytes=lambda: free[0]), tmp_path, tmp_path)
    assert (room.refusal, room.shortage) == (responses.FULL_STORE, "the store is nearly full")
    assert "the store is nearly full, publishes are refused: free=0" in caplog.text
    free[0] = GIB
    loop.move(MEASURE_INTERVAL_S * 1.5)
    assert (room.refusal, room.shortage) == ("", "")
    room.stop()
    assert loop.timers() == []


@pytest.mark.spec("O600")
@pytest.mark.parametrize(
    ("has_store", "waiting_mib", "unstored_mib", "is_low"),
    [(True, 18, 0, False), (True, 19, 0, True), (True, 0, 37, True), (False, 19, 500, False), (False, 37, 0, True)],
)
def test_queued_data_counts_against_the_free_space(tmp_path, monkeypatch, has_store, waiting_mib, unstored_mib, is_low):
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(GIB, 100 * MIB))
    usage = dict(UNUSED, waiting_bytes=lambda: waiting_mib * MIB, unstored_bytes=lambda: unstored_mib * MIB)
    room, _ = watched(usage, tmp_path if has_store else None, tmp_path)
    room.stop()
    assert room.refusal == (responses.LOW_DISK_SPACE if is_low else "")
    assert room.shortage == (f"disk space is low in {tmp_path}" if is_low else "")


@pytest.mark.spec("O600")
@pytest.mark.parametrize(("free_mib", "is_nearly_full"), [(50, True), (160, False)])
def test_disk_is_nearly_full_even_if_the_store_has_free_pages(tmp_path, monkeypatch, free_mib, is_nearly_full):
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(GIB, free_mib * MIB))
    room, _ = watched(dict(UNUSED, reusable_bytes=lambda: 900 * MIB), tmp_path, tmp_path)
    room.stop()
    assert (room.refusal, room.is_nearly_full(), room.resume_bytes()) == ("", is_nearly_full, 80 * MIB)


@pytest.mark.spec("O541")
@pytest.mark.parametrize(
    ("free_mib", "reusable_mib", "waiting_mib", "is_needed"),
    [(30, 900, 0, True), (10, 45, 0, True), (30, 40, 0, False), (50, 900, 0, False), (50, 900, 20, False)],
)
def test_free_pages_are_needed_only_if_releasing_them_ends_a_shortage(
    tmp_path, monkeypatch, free_mib, reusable_mib, waiting_mib, is_needed
):
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(GIB, free_mib * MIB))
    usage = dict(UNUSED, reusable_bytes=lambda: reusable_mib * MIB, waiting_bytes=lambda: waiting_mib * MIB)
    room, _ = watched(usage, tmp_path, tmp_path)
    room.stop()
    assert room.needs_free_pages() is is_needed


@pytest.mark.spec("O600")
def test_writes_count_against_the_free_space_until_a_later_measurement_includes_them(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(GIB, 100 * MIB))
    late = []
    monkeypatch.setattr(InlineWorker, "run", lambda _self, work, done: late.append((done, work())))
    size = 0
    room, loop = watched(dict(UNUSED, written=lambda: Written(size, size)), tmp_path, tmp_path)
    size = 19 * MIB
    loop.move(0.1)
    assert room.refusal == responses.LOW_DISK_SPACE

    for (done, reading), refusal in ((late[0], responses.LOW_DISK_SPACE), (late[-1], "")):
        done(reading)
        assert room.refusal == refusal
    room.stop()


@pytest.mark.spec("O618")
def test_mirrored_bytes_count_against_the_room_for_streams_until_a_measurement_includes_them(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(GIB, 100 * MIB))
    late = []
    monkeypatch.setattr(InlineWorker, "run", lambda _self, work, done: late.append((done, work())))
    size = 0
    room, loop = watched(dict(UNUSED, written=lambda: Written(0, 0, size)), tmp_path, tmp_path)
    size = 50 * MIB
    loop.move(0.1)
    assert room.refusal == ""

    for (done, reading), available_mib in ((late[0], 50), (late[-1], 100)):
        done(reading)
        assert room.space_for_streams(tmp_path).available_bytes == available_mib * MIB
    room.stop()


def test_holes_in_the_data_file_are_not_reusable(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_gauge, "allocated_bytes", lambda _: 3 * MIB)
    room, _ = watched(dict(UNUSED, reusable_bytes=lambda: 900 * MIB), tmp_path, tmp_path)
    room.stop()
    assert room.reusable_bytes() == 3 * MIB


@pytest.mark.spec("O600")
def test_volume_that_reports_no_size_is_never_full(tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: (0, 0, 0))
    room, _ = watched(dict(UNUSED, waiting_bytes=lambda: GIB, reusable_bytes=lambda: GIB), tmp_path, tmp_path)
    room.stop()
    assert (room.refusal, room.is_nearly_full(), room.needs_free_pages()) == ("", False, False)


@pytest.mark.spec("O603")
def test_follower_with_a_nearly_full_disk_refuses_large_appends_but_accepts_small_ones(tmp_path, monkeypatch):
    """The cluster must still be able to commit deletes."""
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(GIB, 15 * MIB))
    room, loop = watched(UNUSED, tmp_path, tmp_path)
    assert [room.claim(size) for size in (MIB, MIB, MIB, 1000)] == [True, True, False, True]
    loop.move(MEASURE_INTERVAL_S * 1.5)
    assert room.claim(MIB)
    room.stop()


@pytest.mark.spec("O603")
@pytest.mark.parametrize("free_mib", [7, 13, 30])
@pytest.mark.parametrize("pause_s", [0, MEASURE_INTERVAL_S])
def test_follower_accepts_only_what_fits_however_late_it_measures_or_writes(tmp_path, monkeypatch, free_mib, pause_s):
    """After a pause, the leader sends its whole backlog at once."""
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(64 * MIB, free_mib * MIB))
    accepted = 0
    usage = dict(UNUSED, is_follower=lambda: True, unjournaled_bytes=lambda: accepted, unstored_bytes=lambda: accepted)
    room, loop = watched(usage, tmp_path, tmp_path)
    for _ in range(40):
        accepted += MIB * room.claim(MIB)
        loop.move(pause_s)
    room.stop()
    assert 0 < 2 * accepted < free_mib * MIB


@pytest.mark.spec("O603")
def test_follower_accepts_the_largest_entry_that_its_headroom_lets_the_leader_send(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_gauge, "read_volume", lambda _: Volume(256 * MIB, 150 * MIB))
    room, _ = watched(UNUSED, tmp_path, tmp_path)
    room.stop()
    assert room.claim((150 - 32) * MIB // 2)


@pytest.mark.spec("O615")
@pytest.mark.parametrize(("free", "pages", "spare"), [(200, 0, 120), (100, 500, 520), (40, 500, 0), (81, 0, 0)])
def test_maintenance_may_fill_all_free_pages_while_its_next_step_fits(free, pages, spare):
    space = space_on(Volume(GIB, free * MIB), promised_bytes=0, reusable_bytes=pages * MIB, message_max_bytes=MIB)
    assert space.spare_bytes == spare * MIB
