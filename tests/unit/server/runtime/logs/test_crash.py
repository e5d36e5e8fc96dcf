"""Covers server/runtime/logs/crash.py, with real segmentation faults."""

import signal
import subprocess
import sys

import pytest

from store.compiled import IS_COMPILED

PRELUDE = """
import contextlib, ctypes, os, resource
from server.runtime.logs.crash import report_crashes
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
file = os.open("crash.txt", os.O_RDWR | os.O_CREAT)
"""

FULL_PIPE = """
_, log = os.pipe()
os.set_blocking(log, False)
with contextlib.suppress(BlockingIOError):
    while True:
        os.write(log, bytes(512))
os.set_blocking(log, True)
"""


@pytest.fixture
def crash(tmp_path):
    def run(program: str) -> tuple[str, str]:
        """Return what the program's crash writes to stderr and to the crash file."""
        text = f"{PRELUDE}{program}\nctypes.string_at(0)".replace("crash.txt", str(tmp_path / "crash.txt"))
        done = subprocess.run([sys.executable, "-c", text], capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == -signal.SIGSEGV
        return done.stderr, (tmp_path / "crash.txt").read_text()

    return run


def test_log_gets_a_copy_of_the_whole_report(crash):
    log, report = crash("report_crashes(2, file); (f := lambda n: f(n - 1) if n else ctypes.string_at(0))(50)")
    assert report.count("<lambda>") == 51
    assert log == (report if IS_COMPILED else "")


def test_crash_file_is_not_used_after_it_was_replaced_by_the_log(crash):
    log, report = crash("report_crashes(2, file); report_crashes(2)")
    assert (log.count("Fatal Python error"), report) == (1, "")


def test_crash_is_logged_if_the_crash_file_cannot_be_written(crash):
    log, _ = crash("report_crashes(2, os.open('crash.txt', os.O_RDONLY))")
    assert ("could not write the report" in log) == IS_COMPILED


@pytest.mark.slow
def test_stalled_log_does_not_keep_a_crashed_server_with_a_file_store_alive(crash):
    assert "Segmentation fault" in crash(FULL_PIPE + "report_crashes(log, file)")[1]
