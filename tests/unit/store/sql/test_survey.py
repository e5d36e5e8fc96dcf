"""A start uses a channel's stored totals only as far as the rows confirm them."""

from contextlib import closing

import pytest
from pydantic import SecretStr

from server.config.models.model import Options, StoreLimits
from server.config.models.sql import SqlOptions
from server.storage.database import open_standalone
from store.entries.operations import CreateChannel, Expire, Limits, SetLimits
from store.errors import CorruptionError
from store.sql import bounds, chunked, sizes, survey
from store.store import Callbacks
from tests.support.stores.databases import DRIVERS, created
from tests.unit.store.builders import IDENTITY, SETUP, START_NS, UNLIMITED, Host, fill, messages, opened
from tests.unit.store.places import Tables
from tests.unit.store.sql.steps import apply, execute, wait_until_read

pytestmark = pytest.mark.slow

SIZE = len(messages(1, 1)[0])


def publish(first, last):
    rows = (f"({{0}}, {seq}, {START_NS + 1000 + seq}, 5, 'later')" for seq in range(first, last + 1))
    return f"INSERT INTO Messages VALUES {', '.join(rows)}"


DELETE = "DELETE FROM Messages WHERE id={0}"
RECREATE = (DELETE, "UPDATE Channels SET maxseq=0 WHERE id={0}")

CHANGES = (
    (11, (), 0),
    (11, (publish(21, 23),), 3),
    (11, (f"{DELETE} AND seq<15",), 6),
    (11, (f"{DELETE} AND seq<15", publish(21, 24)), 10),
    (11, (f"{DELETE} AND seq>18",), 8),
    (11, (f"{DELETE} AND seq>18", publish(19, 22)), 12),
    (11, (DELETE,), 0),
    (11, (DELETE, publish(30, 31)), 2),
    (11, (publish(5, 10),), 16),
    (11, (*RECREATE, publish(1, 3)), 3),
    (11, (*RECREATE, publish(11, 20)), 10),
    (11, (*RECREATE, publish(1, 9), publish(11, 20)), 20),
    (1, (*RECREATE, publish(1, 25)), 25),
    (21, (), 0),
    (21, (publish(21, 22),), 2),
    (21, (*RECREATE, publish(1, 3)), 3),
)
"""The first sequence of a channel that ends at 20, another writer's changes, and how many sequences a start counts."""


@pytest.fixture
def counted(monkeypatch):
    """Return the number of sequences that were last counted, by channel ID."""
    found = {}

    def chunks(spans):
        found.clear()
        found.update({number: end - first for number, first, end in spans if first < end})
        return chunked.chunks(spans)

    monkeypatch.setattr(survey, "chunks", chunks)
    return found


@pytest.mark.spec("O861")
@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize(("is_original", "recent_max"), [(False, 0), (True, 32)])
def test_only_what_another_writer_has_changed_is_counted(driver, is_original, recent_max, counted, monkeypatch):
    monkeypatch.setattr(bounds, "RECENT_MAX", recent_max)
    monkeypatch.setattr(chunked, "UNION_MAX", 5)
    tables, changes = Tables(driver, created(driver)), dict(enumerate(CHANGES, 2))
    with opened(tables) as (store, _):
        apply(store, *SETUP)
        for number, (first_seq, _, _) in changes.items():
            apply(store, CreateChannel(number, f"c{number}", UNLIMITED))
            fill(store, 20, channel_id=number)
            apply(store, Expire(number, first_seq))
    execute(tables, *(each.format(number) for number, (_, statements, _) in changes.items() for each in statements))
    if is_original:
        execute(tables, "INSERT INTO Channels (id, name) VALUES (99, 'theirs')")
    for expected in ({number: count for number, (_, _, count) in changes.items() if count}, {}):
        with opened(tables) as (store, _), closing(tables.connect()) as database:
            with database.transaction() as connection:
                stored = connection.rows("SELECT id, MIN(seq), SUM(size) FROM Messages GROUP BY id")
            channels = store.state.channels.values()
            assert {(each.channel_id, each.first_seq, each.total_bytes) for each in channels if each.count} == {*stored}
            assert counted == expected
            for number in changes:
                fill(store, 1, channel_id=number)


def with_gap(driver, **options):
    """Return tables whose channel lacks 20 messages in the middle of its 45."""
    tables = Tables(driver, created(driver), **options)
    with opened(tables) as (store, _):
        apply(store, *SETUP, SetLimits(1, Limits(0, 99 * SIZE, 0)))
        fill(store, 45)
    execute(tables, "DELETE FROM Messages WHERE seq>20 AND seq<=40")
    return tables


def start(tables, host, **limits):
    sql = SqlOptions(driver=tables.driver, source=SecretStr(tables.source))
    options = Options(cluster_id=IDENTITY["cluster_id"], store="SQL", sql=sql, limits=StoreLimits(**limits))
    return closing(open_standalone(options, Callbacks(host.posted.put, print, print), None, None).store)


@pytest.fixture
def _short_scan(monkeypatch):
    monkeypatch.setattr(chunked, "CHUNK_ROWS", 10)
    monkeypatch.setattr(sizes, "SCAN_DELAY_S", 0)


@pytest.mark.spec("O862")
@pytest.mark.usefixtures("_short_scan")
@pytest.mark.parametrize("driver", DRIVERS)
def test_gap_is_found_in_the_background(driver, counted, caplog):
    tables, host = with_gap(driver), Host()
    for count in (45, 25):
        with start(tables, host) as store:
            channel = store.state.channels["foo"]
            assert (channel.total_bytes, counted) == (count * SIZE, {})
            caplog.clear()
            store.resume_work()
            host.run_until(lambda: "the database lacks 20 of the messages 1 to 45" in caplog.text)
            assert channel.total_bytes == 25 * SIZE


@pytest.mark.spec("O862")
@pytest.mark.usefixtures("_short_scan")
@pytest.mark.parametrize("first_seq", [3, 30, 44, 46])
def test_missing_bytes_are_subtracted_once(first_seq):
    """Messages are removed before the correction, and after it."""
    with opened(with_gap("postgres")) as (store, _):
        wait_until_read()
        apply(store, Expire(1, first_seq))
        fill(store, 2)
        apply(store, Expire(1, 47))
        assert store.state.channels["foo"].total_bytes == SIZE


@pytest.mark.spec("O862")
@pytest.mark.parametrize(("refuses", "expected"), [(False, {1: 45}), (True, {})])
def test_channel_is_counted_before_a_lowered_limit_removes_messages(refuses, expected, counted):
    with start(with_gap("postgres"), Host(), max_bytes=30 * SIZE, refuse_when_full=refuses):
        assert counted == expected


@pytest.mark.spec("O862")
def test_cluster_node_with_a_gap_does_not_start():
    with pytest.raises(CorruptionError, match="expected all messages from 1 to 45"):
        Host().open(with_gap("postgres", is_clustered=True))
