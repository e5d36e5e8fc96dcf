"""How the process shuts down."""

import asyncio

import lmdb
import pytest

from server.config.models.model import Options
from server.errors import InvariantError
from server.node.shutdown import EXIT_FATAL, Shutdown
from store.errors import StoreError, WriteError


@pytest.mark.spec("O196")
@pytest.mark.asyncio
async def test_only_the_first_fatal_error_is_logged_and_sets_the_exit_status(caplog: pytest.LogCaptureFixture) -> None:
    shutdown = Shutdown(asyncio.get_running_loop(), Options())
    shutdown.fail(StoreError("disk full"))
    shutdown.fail(StoreError("consequence"))
    shutdown.request(0)
    assert shutdown.status.result() == EXIT_FATAL
    assert [record.message for record in caplog.records] == ["disk full"]


@pytest.mark.asyncio
async def test_permanently_closed_connection_is_fatal_unless_the_server_is_stopping() -> None:
    for is_stopping in (True, False):
        shutdown = Shutdown(asyncio.get_running_loop(), Options())
        shutdown.is_stopping = is_stopping
        shutdown.connection_closed("authorization violation")
        assert shutdown.is_fatal is shutdown.status.done() is not is_stopping


@pytest.mark.spec("O196")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("error", "line"),
    [
        (AssertionError(), "Unexpected error: AssertionError()"),
        (KeyError(7), "Unexpected error: KeyError(7)"),
        (TimeoutError(), "Unexpected error: TimeoutError()"),
        (InvariantError("gap"), "Unexpected error: InvariantError('gap')"),
        (WriteError("db", MemoryError()), "Unexpected error: WriteError('writing to db failed: MemoryError')"),
        (WriteError("db", lmdb.DiskError("full")), "writing to db failed: full"),
        (ExceptionGroup("tasks", [OSError("full")]), "full"),
    ],
)
async def test_fatal_line_names_the_cause_and_only_a_bug_has_a_traceback(error, line, caplog) -> None:
    Shutdown(asyncio.get_running_loop(), Options()).fail(error)
    assert [(one.message, bool(one.exc_info)) for one in caplog.records] == [(line, line.startswith("Unexpected"))]
