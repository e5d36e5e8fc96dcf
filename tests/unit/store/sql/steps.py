"""Steps that several tests of the SQL store share."""

import threading
from contextlib import closing

from store.entries.operations import CreateChannel
from store.sql.load import load
from store.sql.sizes import THREAD_NAME
from tests.unit.store.builders import SETUP, UNLIMITED, log_entry

DEADLINE_S = 20.0

CHANNELS = (*SETUP, *(CreateChannel(number, f"c{number}", UNLIMITED) for number in (2, 3, 4)))


def execute(tables, *statements):
    with closing(tables.connect()) as database, database.transaction() as connection:
        for statement in statements:
            connection.execute(statement)


def apply(store, *operations):
    store.apply([log_entry(store.last_applied()[0] + 1, operations)])


def load_clustered(rows):
    stored = rows.stored()
    stored.info.position.is_clustered = True
    return load(stored, is_caching=True)


def wait_for(look, expected):
    """Poll `look` until it returns `expected`, and fail at the deadline."""
    pause = threading.Event()
    for _ in range(int(DEADLINE_S / 0.05)):
        if look() == expected:
            return
        pause.wait(0.05)
    assert look() == expected


def wait_until_read():
    """Wait until the thread that loads message sizes has finished."""
    wait_for(lambda: [thread for thread in threading.enumerate() if thread.name == THREAD_NAME], [])
