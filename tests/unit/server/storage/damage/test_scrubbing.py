"""The schedule and pace of scrubs, and what they remember (O910)."""

import asyncio

import pytest

from server.storage.damage import scrubbing
from server.storage.damage.scrubbing import STATE_FILE, Scrubber, pause_after
from store.lmdb.reading.scrub import ScrubPosition
from tests.unit.store.builders import SETUP, fill, opened
from tests.unit.store.lmdb.damage_steps import SIZE, apply, damage_message

DAY_S = 86_400
DAY_NS = DAY_S * 10**9


@pytest.mark.parametrize(("allowed_s", "pause_s"), [(0, 0.09), (1, 0.49), (60, 0.99)])
def test_pass_works_for_one_to_ten_percent_of_the_time(allowed_s, pause_s):
    assert pause_after(0.01, 1, allowed_s) == pytest.approx(pause_s)


@pytest.mark.spec("O910")
@pytest.mark.parametrize(("store_mb", "reads_per_mb"), [(100, 135), (20_000, 135), (100_000, 23)])
@pytest.mark.parametrize("read_s", [0.0001, 0.001])
def test_scheduled_pass_limits_its_reads_even_on_a_fast_disk(store_mb, reads_per_mb, read_s):
    busy_s = reads_per_mb * read_s
    step_s = busy_s + pause_after(busy_s, reads_per_mb, DAY_S / store_mb)
    assert round(reads_per_mb / step_s) <= 40
    assert store_mb * step_s < DAY_S


def test_limit_on_reads_delays_neither_a_late_pass_nor_an_urgent_one():
    assert 100_000 * (0.02 + pause_after(0.02, 135, DAY_S / 100_000)) < DAY_S
    assert pause_after(0.02, 135, 0) == pause_after(0.02, 0, 0)


def test_step_counts_a_read_for_each_block(tmp_path):
    with opened(tmp_path) as (store, _):
        apply(store, *SETUP)
        reads = []
        for _ in range(2):
            fill(store, 1, size=60_000)
            store.flush()
            reads.append(store.maintenance.scrub(ScrubPosition.of_message(1, 1)).reads)
        assert reads[1] == reads[0] + 1


async def run_until(scrubber, condition):
    task = asyncio.create_task(scrubber.run())
    async with asyncio.timeout(20):
        while not condition():
            await asyncio.sleep(0.005)
    task.cancel()
    await scrubber.save()
    await scrubber.close()


@pytest.mark.spec("O910")
@pytest.mark.asyncio
async def test_position_findings_and_schedule_survive_restarts(tmp_path, monkeypatch):
    monkeypatch.setattr(scrubbing, "START_DELAY_S", 0)
    monkeypatch.setattr(scrubbing, "PAUSE_MAX_S", 0)
    with opened(tmp_path) as (store, _):

        def restart(interval_ns=DAY_NS):
            return Scrubber(store, tmp_path / "store", interval_ns, lambda: None)

        apply(store, *SETUP)
        fill(store, 10, size=SIZE)
        store.flush()
        damage_message(tmp_path / "store" / "data.mdb", 5)
        first = restart()
        first.request()
        first.position = (await first.check(ScrubPosition.of_message(1, 1))).following
        await first.close()
        second = restart()
        assert second.position == ScrubPosition.of_message(1, 11)
        assert list(second.damages) == [ScrubPosition.of_message(1, 1)]
        await run_until(second, lambda: second.history.finished_ns)
        assert (restart().history.found, restart().history.began_ns) == (1, first.history.began_ns)
        assert (restart().is_overdue, restart(0).is_overdue, restart(1).is_overdue) == (False, False, True)

        (tmp_path / "store" / STATE_FILE).write_bytes(b"cut short")
        third = restart()
        await run_until(third, lambda: third.history.finished_ns)
        assert list(third.damages) == list(first.damages)
