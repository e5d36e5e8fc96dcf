"""Runs the operator's archive script for each archive slice that the store has written (O551, O552).

From then on, the script owns the slice's files. If the script could not be started, or did not finish before the server
stopped, it is run again for that slice at the next start. Worker threads wait for the scripts, so a script cannot block
the event loop.
"""

import logging
import os
import selectors
import shutil
import signal
import sys
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from queue import SimpleQueue
from subprocess import DEVNULL, PIPE, STDOUT, Popen
from time import monotonic
from typing import Final

from server.config.units import quote
from server.runtime.interpreters import interpreter_error
from store.archive.files import ArchivedSlice

logger = logging.getLogger(__name__)

SCRIPTS_MAX: Final = 4
"""The maximum number of archive scripts that run concurrently (O553)."""

OUTPUT_MAX_BYTES: Final = 4096
"""The maximum amount of a script's output that is logged, in bytes. The rest is read and discarded."""

READ_BYTES: Final = 64 * 1024
"""The size of one read of a script's output, in bytes. It equals the capacity of a pipe."""

SLOW_WARNING_S: Final = 600.0
"""The running time after which a script causes a warning, in seconds. A few hung scripts stop all archiving."""

STOP_MAX_S: Final = 5.0

STOP_SIGNALS: Final = (signal.SIGTERM, getattr(signal, "SIGKILL", signal.SIGTERM))
"""The signals that are sent, in this order, to scripts that are still running when the shutdown times out."""

SIGNAL_WAIT_S: Final = 1.0


class ArchiveScripts:
    """Runs the script on queued archive slices, starting with those that the server's last run left `unfinished`."""

    def __init__(self, script: str, environment: Mapping[str, str], unfinished: Iterable[ArchivedSlice]) -> None:
        self._script = script
        self._environment = dict(environment)
        self._queue: SimpleQueue[ArchivedSlice | None] = SimpleQueue()
        self._processes: set[Popen[bytes]] = set()
        self._is_aborted = False
        """Whether shutdown has timed out. A script that exits after that is run again at the next start."""
        if shutil.which(script, path=self._environment.get("PATH")) is None:
            logger.warning("archive script %s is not an executable program", quote(script))
        reason = self._interpreter_error()
        if reason:
            logger.error("archive script %s cannot run: %s", quote(script), reason)
        for archived in unfinished:
            logger.info(
                "archive script is called again for %s, %s: it had not finished when the server last stopped",
                archived.channel,
                archived.data_file,
            )
            self.call(archived)
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        for _ in range(SCRIPTS_MAX):
            thread = threading.Thread(target=self._run_worker, name="archive-script", daemon=True)
            thread.start()
            self._threads.append(thread)

    def call(self, archived: ArchivedSlice) -> None:
        """Queue an archive slice. Its script starts as soon as fewer than SCRIPTS_MAX are running. Thread-safe."""
        self._queue.put(archived)

    def stop(self) -> None:
        """Wait up to STOP_MAX_S for the queued scripts, then terminate any that are still running. Blocks."""
        for _ in self._threads:
            self._queue.put(None)
        if self._join_threads(STOP_MAX_S):
            return
        self._is_aborted = True
        logger.warning("terminating archive scripts that take too long, they will run again at the next start")
        for number in STOP_SIGNALS:
            for process in list(self._processes):
                with suppress(ProcessLookupError):
                    _send_signal(process, number)
            if self._join_threads(SIGNAL_WAIT_S):
                return

    def _interpreter_error(self) -> str:
        return interpreter_error(self._script, self._environment.get("PATH"))

    def _join_threads(self, max_s: float) -> bool:
        deadline_s = monotonic() + max_s
        for thread in self._threads:
            thread.join(max(0.0, deadline_s - monotonic()))
        return not any(thread.is_alive() for thread in self._threads)

    def _run_worker(self) -> None:
        while (archived := self._queue.get()) is not None and not self._is_aborted:
            try:
                self._run(archived)
            except Exception:  # the worker must survive to process the remaining slices
                logger.exception("unexpected error while running the archive script: file=%s", archived.data_file)

    def _run(self, archived: ArchivedSlice) -> None:
        arguments = [self._script, archived.channel, str(archived.data_file), str(archived.index_file)]
        try:
            process = Popen(  # noqa: S603  the operator's program, without a shell
                arguments,
                env=self._environment,
                stdin=DEVNULL,
                stdout=PIPE,
                stderr=STDOUT,
                bufsize=0,
                start_new_session=True,  # Ctrl-C must reach only the server, which then waits for the script
            )
        except (OSError, ValueError) as error:
            reason = (error.strerror if isinstance(error, OSError) else None) or str(error)
            self._log_failure(f"fork/exec {self._script}: {reason[:1].lower()}{reason[1:]}", "")
            return
        self._processes.add(process)
        try:
            output = self._read_output(process, archived)
        finally:
            self._processes.discard(process)
        if self._is_aborted:
            return
        # With `#!/usr/bin/env`, a process starts even if the interpreter is missing, but the script has not run.
        if process.returncode == 0 or not self._interpreter_error():
            archived.done()
        if process.returncode == 0:
            logger.info(
                "Output of archive script for %s (%s and %s): %s",
                archived.channel, archived.data_file, archived.index_file, output,
            )  # fmt: skip
        elif process.returncode > 0:
            self._log_failure(f"exit status {process.returncode}", output)
        else:
            name = (signal.strsignal(-process.returncode) or "").partition(":")[0]  # macOS appends the number
            self._log_failure(f"signal: {name.lower()}", output)

    def _log_failure(self, reason: str, output: str) -> None:
        """Log a script failure with the original server's exact message and log level (O552)."""
        logger.info("Error invoking archive script %s: %s (output=%s)", quote(self._script), reason, output)

    def _read_output(self, process: Popen[bytes], archived: ArchivedSlice) -> str:
        """Wait for `process` to exit, and return the beginning of its output.

        This does not wait for EOF, because a background process started by the script may keep the pipe open forever.
        """
        assert process.stdout is not None
        if sys.platform == "win32":
            return process.communicate()[0][:OUTPUT_MAX_BYTES].decode(errors="replace").rstrip("\r\n")
        kept, dropped = b"", 0
        exit_fd = _exit_descriptor(process)
        try:
            with process.stdout as output, selectors.DefaultSelector() as selector:
                selector.register(exit_fd, selectors.EVENT_READ)
                selector.register(output, selectors.EVENT_READ)
                timeout_s: float | None = SLOW_WARNING_S
                has_exited = False
                while True:
                    ready = {key.fd for key, _ in selector.select(timeout_s)}
                    if not ready:
                        timeout_s = None
                        logger.warning(
                            "archive script has been running for %.0f s pid=%d channel=%s file=%s",
                            SLOW_WARNING_S, process.pid, archived.channel, archived.data_file,
                        )  # fmt: skip
                    if has_exited or (exit_fd in ready and output.fileno() not in ready):
                        break
                    has_exited = exit_fd in ready  # one more read drains the pipe
                    if output.fileno() in ready:
                        data = os.read(output.fileno(), READ_BYTES)
                        if not data:
                            selector.unregister(output)
                        dropped += max(0, len(kept) + len(data) - OUTPUT_MAX_BYTES)
                        kept = (kept + data)[:OUTPUT_MAX_BYTES]
        finally:
            os.close(exit_fd)
        process.wait()
        text = kept.decode(errors="replace").rstrip("\n")
        return f"{text}… ({dropped} more bytes)" if dropped else text


def _exit_descriptor(process: Popen[bytes]) -> int:
    """Return a file descriptor that becomes readable when the child process exits. The child is not reaped.

    `os.pidfd_open` does the same, but some builds of Python, such as conda's, do not have it.
    """
    reading, writing = os.pipe()

    def wait() -> None:
        with suppress(ChildProcessError):
            if sys.platform == "win32":
                process.wait()
            else:
                os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        os.close(writing)

    threading.Thread(target=wait, name="archive-exit", daemon=True).start()
    return reading


def _send_signal(process: Popen[bytes], number: signal.Signals) -> None:
    """Send a signal to the script's process group. On Windows, kill only the script itself."""
    if sys.platform == "win32":
        process.kill()
    else:
        os.killpg(process.pid, number)
