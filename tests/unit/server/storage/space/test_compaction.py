"""When the store is compacted."""

import math
from types import SimpleNamespace

import pytest

from server.config.models.file_store import FileOptions
from server.storage.space.compaction import RECLAIM_RETRY_S, compactor, is_due, repeats_failure, should_reclaim
from store.lmdb.backend import DataFileSpace

MB = 1024 * 1024


def due(file, live, peak, *, since=math.inf, low=False, needed=False, **options):
    space = DataFileSpace(int(file * MB), int(live * MB), int(peak * MB), is_compacting=False)
    return is_due(space, FileOptions(**options), since_last_s=since, is_disk_low=low, needs_free_pages=needed)


@pytest.mark.spec("O541")
@pytest.mark.parametrize(
    ("live", "frag", "expected"), [(50, 50, True), (51, 50, False), (90, 10, True), (11, 90, False)]
)
def test_compaction_is_due_at_the_configured_share_of_free_pages(live, frag, expected):
    assert due(100, live, 100, compact_frag=frag) is expected


@pytest.mark.spec("O541")
def test_any_share_of_free_pages_suffices_if_compaction_lets_publishes_resume():
    assert not due(100, 80, 100, low=True)
    assert due(100, 80, 100, low=True, needed=True)
    assert not due(100, 80, 100, low=True, needed=True, since=2)


@pytest.mark.spec("O541")
@pytest.mark.parametrize(("live", "is_low", "expected"), [(60, True, True), (60, False, False), (100, True, False)])
def test_failed_compaction_is_retried_while_disk_space_is_low(live, is_low, expected):
    space = DataFileSpace(100 * MB, live * MB, 100 * MB, is_compacting=False, has_failed=True)
    assert is_due(space, FileOptions(), since_last_s=300, is_disk_low=is_low, needs_free_pages=False) is expected


@pytest.mark.spec("O543")
def test_file_below_the_minimum_size_is_not_compacted():
    assert not due(9, 0, 9, compact_min_size=10 * MB)
    assert due(10, 0, 10, compact_min_size=10 * MB)


@pytest.mark.spec("O542")
def test_interval_is_shorter_while_disk_space_is_low():
    assert not due(100, 1, 100, since=299)
    assert due(100, 1, 100, since=300)
    assert not due(100, 1, 100, since=2, low=True)
    assert due(100, 1, 100, since=3, low=True)


@pytest.mark.spec("O540")
@pytest.mark.parametrize(("file", "live", "peak"), [(300, 10, 11), (20, 0.02, 0.2)])
@pytest.mark.parametrize("low", [False, True])
def test_free_pages_from_steady_traffic_do_not_trigger_compaction(file, live, peak, low):
    assert not due(file, live, peak, low=low)


@pytest.mark.spec("O540")
def test_file_that_grew_during_a_backup_is_compacted():
    assert due(2000, 900, 900)


@pytest.mark.spec("O542")
@pytest.mark.parametrize(("has_failed", "live", "expected"), [(True, 30, True), (True, 20, False), (False, 30, False)])
def test_failed_compaction_is_repeated_only_after_a_deletion(has_failed, live, expected):
    space = DataFileSpace(100 * MB, live * MB, 100 * MB, is_compacting=False, has_failed=has_failed)
    assert repeats_failure(space, 30 * MB) is expected


@pytest.mark.spec("O978")
@pytest.mark.parametrize(("search_s", "room", "expected"), [(9, 2000, False), (11, 2000, True), (11, 900, False)])
def test_compaction_is_due_once_searches_have_cost_as_much_and_if_it_fits(search_s, room, expected):
    space = DataFileSpace(1500 * MB, 1000 * MB, 1500 * MB, is_compacting=False, search_s=search_s)
    facts = {"since_last_s": 300, "is_disk_low": False, "needs_free_pages": False, "room_bytes": room * MB}
    assert is_due(space, FileOptions(), **facts) is expected


@pytest.mark.spec("O977")
@pytest.mark.parametrize(
    ("room", "reusable", "expected"), [(-1, 200, True), (-1, 100, False), (900, 200, False), (900, 4000, True)]
)
def test_free_pages_are_returned_before_the_volume_is_nearly_full(room, reusable, expected):
    assert should_reclaim(room * MB, reusable_bytes=reusable * MB, kept_bytes=0, resume_bytes=320 * MB) is expected


@pytest.mark.spec("O977")
def test_free_pages_that_could_not_be_returned_are_tried_again_only_later():
    """Some file systems cannot punch holes, and a backup keeps its pages."""
    started = []
    store = SimpleNamespace(
        space=lambda: DataFileSpace(9000 * MB, 8000 * MB, 8000 * MB, is_compacting=False),
        reclaim=lambda _: started.append(now),
    )
    space = SimpleNamespace(
        reusable_bytes=lambda: reusable * MB,
        room_bytes=lambda: -1,
        resume_bytes=lambda: 320 * MB,
        is_nearly_full=lambda: True,
        needs_free_pages=lambda: False,
    )
    check = compactor(SimpleNamespace(maintenance=store), FileOptions(), space)
    for now, reusable in ((0, 1000), (1, 0), (2, 200), (3, 200), (4, 300), (2 + RECLAIM_RETRY_S, 300)):  # noqa: B007
        check(now)
    assert started == [0, 2, 2 + RECLAIM_RETRY_S]


@pytest.mark.spec("O541")
def test_unreachable_percentage_gets_a_warning():
    (warning,) = FileOptions(compact_frag=200).warnings((), is_clustered=False)
    assert warning == "Option --file_compact_frag=200 is never reached: expected a percentage from 1 to 99"
