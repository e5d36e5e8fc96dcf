"""Which SQL databases of the original server can be used in place."""

import threading
import traceback
from contextlib import closing

import pytest
from pydantic import SecretStr

from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.config.models.sql import SqlOptions
from server.errors import DataError
from server.storage.database import connect, open_clustered, open_standalone
from server.storage.directory.location import NOT_CLUSTERED_TEXT
from store.errors import DatabaseLostError
from store.sql.database import Connection
from store.store import Callbacks
from tests.support.original.tables import OriginalTables, original_at_work
from tests.support.stores.databases import DRIVERS, created

pytestmark = pytest.mark.slow


@pytest.fixture(params=DRIVERS)
def options(request, tmp_path):
    """Return the options for a server with a new database."""
    sql = SqlOptions(driver=request.param, source=SecretStr(created(request.param)))
    cluster = ClusterOptions(node_id="a", log_path=str(tmp_path / "log"))
    return Options(cluster_id="test-cluster", store="SQL", sql=sql, cluster=cluster)


def leave(options, node_id):
    """Create the minimal tables that the original server leaves in a database."""
    database = connect(options.sql)
    OriginalTables(database, node_id=node_id)
    database.close()


@pytest.mark.spec("O562")
def test_database_of_a_clustered_original_is_refused(options):
    """A clustered original keeps its subscriptions in its Raft log, so every durable would be lost."""
    leave(options, "old")
    for _ in range(2):  # the lock is released
        with pytest.raises(DataError, match=r'clustered node "old" of the original server, .* import stan-sql$'):
            open_standalone(options, Callbacks(print, print, print), None, None)
        with pytest.raises(DataError, match=r'clustered node "old" of the original server, .* import stan-sql$'):
            open_clustered(options, print)


@pytest.mark.spec("O562")
def test_own_database_opens_after_a_standalone_original_has_used_it(options):
    """The node ID that this server has stored does not make the original a clustered one."""
    open_standalone(options, Callbacks(print, print, print), None, None).store.close()
    with closing(connect(options.sql)) as database, database.transaction() as connection:
        connection.insert("Channels", ("id", "name"), [(1, "theirs")])
    with closing(open_standalone(options, Callbacks(print, print, print), None, None).store) as store:
        assert list(store.state.channels) == ["theirs"]


@pytest.mark.spec("O562")
def test_warning_if_a_running_original_cannot_be_ruled_out(options, caplog):
    leave(options, "")
    source = options.sql.source.get_secret_value()
    hidden = f"{source} options='-c track_activities=off'" if options.sql.driver == "postgres" else created("mysql")
    with original_at_work(options.sql.driver, hidden):
        open_standalone(options, Callbacks(print, print, print), None, None).store.close()
    assert ("cannot check whether the original server is still using it" in caplog.text) == (
        options.sql.driver == "postgres"
    )


@pytest.mark.spec("O257")
def test_database_of_a_standalone_original_is_refused_in_clustered_mode(options):
    leave(options, "")
    with pytest.raises(DataError) as refusal:
        open_clustered(options, print)
    assert str(refusal.value) == NOT_CLUSTERED_TEXT
    open_standalone(options, Callbacks(print, print, print), None, None).store.close()


@pytest.mark.spec("O565")
@pytest.mark.parametrize("is_committed", [False, True])
def test_start_survives_a_failed_commit_of_any_transaction(options, monkeypatch, is_committed):
    commit, seen = Connection.commit, set()

    def failing(connection):
        place = tuple(
            (frame.name, frame.lineno) for frame in traceback.extract_stack() if "/store/sql/" in frame.filename
        )
        is_failing = threading.current_thread() is threading.main_thread() and place not in seen
        if is_committed or not is_failing:
            commit(connection)
        if is_failing:
            seen.add(place)
            connection._session.close()
            raise DatabaseLostError("COMMIT", "terminating connection")

    monkeypatch.setattr("store.sql.outage.START_ATTEMPTS", 10)  # one step has several transactions
    monkeypatch.setattr(Connection, "commit", failing)
    data = open_standalone(options, Callbacks(print, print, print), None, None)
    monkeypatch.undo()
    data.store.close()
    assert len(seen) > 8
    again = open_standalone(options, Callbacks(print, print, print), None, None)
    again.store.close()
    assert (data.is_new, again.identity) == (True, data.identity)
