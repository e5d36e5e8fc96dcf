"""A crash or a lost connection while a snapshot is installed in a database."""

from contextlib import nullcontext

import pytest

from store.errors import DatabaseError, WriteError
from store.sql import backend, transfer
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, Host, fill, log_entry, opened
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("fault", ["crash before the commit", "crash after the commit", "lost reply"])
def test_interrupted_installation_leaves_the_old_state_or_the_snapshot(driver, fault, tmp_path, monkeypatch):
    def replace_all(connection, *arguments, **options):
        monkeypatch.setattr(backend, "replace_all", transfer.replace_all)
        transfer.replace_all(connection, *arguments, **options)
        if fault != "crash before the commit":
            connection.commit()
        raise DatabaseError("COMMIT", fault) if fault == "lost reply" else RuntimeError(fault)

    with opened(tmp_path / "leader") as (leader, _):
        leader.apply([log_entry(1, SETUP)])
        fill(leader, 3)
        fill(leader, 4)
        leader.flush()
        (tmp_path / "copy").mkdir()
        leader.copy(tmp_path / "copy")
        new = leader.last_applied(), digest(leader)

    tables = Tables(driver, created(driver))
    store = Host().open(tables)
    try:
        store.apply([log_entry(1, SETUP)])
        fill(store, 3)
        store.flush()
        old = store.last_applied(), digest(store)
        monkeypatch.setattr(backend, "replace_all", replace_all)
        with nullcontext() if fault == "lost reply" else pytest.raises(WriteError, match=fault):
            store.install(store.prepare(tmp_path / "copy"))
    finally:
        store.close()

    with opened(tables) as (store, _):
        assert (store.last_applied(), digest(store)) == (old if fault == "crash before the commit" else new)
