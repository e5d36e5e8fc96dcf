"""Checks a file store after it has failed to open, failed to write, or crashed the process (O931).

LMDB has no checksums for its pages, so a damaged one can cause any error, or a signal. A failure is recorded in a file,
and the next start checks the pages and records before it trusts LMDB again. It leaves the messages to the scrub,
because damaged messages cause no such failure, and a running node can repair them.
"""

import errno
import logging
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import lmdb

from server.config.models.model import Options
from server.runtime.logs import output
from server.runtime.logs.crash import report_crashes
from server.storage.damage.advice import REPAIR_ADVICE
from stan_common.file_checks import exists, is_dir
from store.errors import CorruptionError, LockLostError, WriteError
from store.files.directory import STORE_DIRECTORY, own_directory
from store.lmdb.environment import DATA_FILE
from store.lmdb.reading.check import check_records

logger = logging.getLogger(__name__)

CRASH_FILE: Final = "crash.txt"
SIGNAL_REPORT: Final = "Fatal Python error"
ABORT_REPORT: Final = f"{SIGNAL_REPORT}: Aborted"
UNCHECKED: Final = "the previous run has failed, and the store was not checked\n"
"""The content of the crash file during such a run. A further report is appended to it."""


def check_earlier_run(directory: Path, *, is_clustered: bool) -> bool:
    """Return whether the last run has failed. Raises CorruptionError if a cluster node must be rebuilt for that.

    In two cases only a second failure in a row causes the check. An abort usually comes from a watchdog, and says no
    more about the store than a kill. A server that is not clustered can only log the result, so it starts first.
    """
    crash_file = directory / CRASH_FILE
    content = crash_file.read_text(errors="replace") if exists(crash_file) else ""
    report = content.removeprefix(UNCHECKED)
    if SIGNAL_REPORT in report:
        logger.warning("the last run crashed: %s", report.strip())
    is_excused = report == content and (report.startswith(ABORT_REPORT) or not is_clustered)
    if report and not is_excused:
        logger.warning("verifying the store, because the last run ended with: %s", report.splitlines()[0])
        try:
            _check(directory)
        except CorruptionError as error:
            if is_clustered:
                raise
            logger.error("%s; %s", error, REPAIR_ADVICE)  # noqa: TRY400  an expected error
    if content:
        with suppress(OSError):  # a node must be able to start on a full disk
            crash_file.write_text(UNCHECKED if is_excused else "")
    return bool(report)


def check_after(directory: Path, error: BaseException | None) -> None:
    """Raise CorruptionError if damage explains the `error` with which the store has just failed to open."""
    if _may_be_damage(error) and not isinstance(error, CorruptionError):
        _check(directory)


def _check(directory: Path) -> None:
    data_file = directory / STORE_DIRECTORY / DATA_FILE
    if exists(data_file) and data_file.stat().st_size:
        check_records(data_file)


def _may_be_damage(error: BaseException | None) -> bool:
    if isinstance(error, WriteError):
        is_full = isinstance(error.reason, OSError) and error.reason.errno == errno.ENOSPC
        return not (is_full or isinstance(error.reason, LockLostError))
    suspects = (CorruptionError, lmdb.Error, struct.error, ValueError, LookupError, ArithmeticError, MemoryError)
    return error is not None and (isinstance(error, suspects) or isinstance(error.__cause__, lmdb.Error))


def _crash_file(options: Options) -> Path | None:
    """Return the crash file, or None unless the server has a file store on disk."""
    if options.store != "FILE":
        return None
    directory = own_directory(Path(options.dir))
    return directory / CRASH_FILE if is_dir(directory / STORE_DIRECTORY) else None


@contextmanager
def recording_crashes(options: Options) -> Iterator[None]:
    """Have a signal such as SIGSEGV or SIGBUS write its report to the crash file too."""
    with ExitStack() as stack:
        with suppress(OSError):  # a node must be able to start on a full disk
            crash_file = _crash_file(options)
            if crash_file is not None:
                crash_file.touch(0o600)
                report_crashes(output.descriptor(), stack.enter_context(crash_file.open("a+")).fileno())
                stack.callback(report_crashes, output.descriptor())
        yield


def record_failure(options: Options, error: BaseException | None) -> None:
    """Write a fatal error to the crash file if a damaged store may have caused it."""
    with suppress(OSError):  # the next run then fails in the same way
        crash_file = _crash_file(options) if _may_be_damage(error) else None
        if crash_file is not None:
            with crash_file.open("a", errors="replace") as file:
                file.write(f"{type(error).__name__}: {error}\n")
