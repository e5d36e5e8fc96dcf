"""A leader steps down when its own database is unreachable for a long time (O565, O569)."""

from server.storage.database_watch import CHECK_INTERVAL_S, FAILED_CHECKS_MAX, DatabaseWatch
from tests.support.moved_loop import MovedLoop


def test_only_lasting_trouble_counts():
    loop, told, trouble = MovedLoop(), [], [""]
    watch = DatabaseWatch(lambda: trouble[0], lambda: told.append(loop.time()), loop)
    watch.start()
    trouble[0] = "sql: gone"
    loop.move(CHECK_INTERVAL_S * (FAILED_CHECKS_MAX - 1))
    trouble[0] = ""
    loop.move(CHECK_INTERVAL_S)
    trouble[0] = "sql: gone"
    assert told == []
    loop.move(CHECK_INTERVAL_S * FAILED_CHECKS_MAX)
    assert len(told) == 1
    watch.stop()
    loop.move(10 * CHECK_INTERVAL_S)
    assert len(told) == 1
