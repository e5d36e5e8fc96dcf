"""Records the request to shut down. The first signal or fatal error sets the exit status (O196, O233)."""

import asyncio
import logging
from typing import Final

import raft.errors
import store.errors
from server.config.models.model import Options
from server.errors import InvariantError, NatsUnavailableError, ServerError
from server.runtime import descriptors
from server.storage.damage.advice import with_advice

logger = logging.getLogger(__name__)

EXIT_FATAL: Final = 1

_EXPECTED: Final = (OSError, ServerError, raft.errors.RaftError, store.errors.StoreError)
_BUGS: Final = (InvariantError, raft.errors.InvariantError, store.errors.InvariantError)


def log_fatal(error: BaseException, options: Options, *, prefix: str = "") -> None:
    """Log an expected error's message after `prefix`, or the type and the traceback of any other error."""
    cause = error
    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    if _is_expected(cause):
        reason = descriptors.describe(cause) if isinstance(cause, OSError) else with_advice(cause, options)
        logger.critical("%s%s", prefix, reason)
    else:
        logger.critical("Unexpected error: %r", cause, exc_info=error)


def _is_expected(error: BaseException) -> bool:
    """Return whether `error` is not a bug, and has a message that can be logged in place of a traceback."""
    if isinstance(error, store.errors.WriteError):  # it wraps whatever stopped the writer, including a bug
        is_from_library = type(error.reason).__module__.startswith(("lmdb", "psycopg", "pymysql"))
        return is_from_library or _is_expected(error.reason)
    return isinstance(error, _EXPECTED) and not isinstance(error, _BUGS) and bool(str(error))


class Shutdown:
    """The shutdown state of the server process. It uses only options that a reload cannot change."""

    def __init__(self, loop: asyncio.AbstractEventLoop, options: Options) -> None:
        self._options = options
        self.status: asyncio.Future[int] = loop.create_future()
        """The exit status. It completes when a shutdown is requested."""
        self.is_fatal = False
        """Whether a fatal error has occurred. Nothing is written after one."""
        self.error: BaseException | None = None
        """The first fatal error."""
        self.is_stopping = False
        """Whether the components have begun to stop."""

    @property
    def is_requested(self) -> bool:
        return self.status.done()

    def request(self, status: int) -> None:
        if not self.is_requested:
            self.status.set_result(status)

    def fail(self, error: BaseException) -> None:
        """Request a shutdown because of a fatal error. Only the first error is logged.

        No acknowledged operation is lost, because it is in the journal.
        """
        if not self.is_fatal:
            self.error = error
            log_fatal(error, self._options)
        self.is_fatal = True
        self.request(EXIT_FATAL)

    def connection_closed(self, reason: str) -> None:
        """Handle a NATS connection that has closed permanently. This is fatal unless the server is already stopping."""
        if not self.is_stopping:
            self.fail(NatsUnavailableError(f"connection to NATS closed permanently: {reason}"))
