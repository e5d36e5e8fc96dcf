"""Output to the standard streams is not truncated."""

import array
import fcntl
import os
import signal
import subprocess
import sys
import termios
import time

import pytest

from server.runtime.standard_streams import prepare_streams

TEXT = "0123456789" * 100_000
"""Much more than a pipe holds."""


def print_text() -> None:
    prepare_streams()
    print(TEXT)


def wait_full(pipe: int) -> None:
    """Wait until the pipe is full."""
    held = array.array("i", [0])
    while held[0] < fcntl.fcntl(pipe, getattr(fcntl, "F_GETPIPE_SZ", 1032)):  # some of conda's Pythons lack the name
        time.sleep(0.01)
        fcntl.ioctl(pipe, termios.FIONREAD, held)


@pytest.mark.linux
def test_unbuffered_output_is_complete_after_sigstop_and_sigcont():
    command = [sys.executable, "-u", "-c", f"from {__name__} import print_text; print_text()"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        wait_full(process.stdout.fileno())
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        process.send_signal(signal.SIGCONT)
        assert process.stdout.read().decode() == f"{TEXT}\n"
