"""Runs a server that must refuse to start, and reads its reason."""

import subprocess

import pytest

from tests.support.servers.log_reader import WaitError
from tests.support.servers.server_process import READY_TEXT, ServerProcess


def refused_start(process: ServerProcess) -> str:
    """Start a server that must exit with status 1 (O233, O255), and return its log. Its NATS server must exit too."""
    process.spawn()
    try:
        process.wait_for_log(READY_TEXT)
    except WaitError as error:
        log = error.log
        status = process.wait_end()
    else:
        process.stop()
        pytest.fail(f"the server started:\n{process.log}")
    finally:
        process.remove()
    assert (status, "Traceback" in log) == (1, False), log
    return log


def fatal_line(log: str) -> str:
    """Return the reason from the single log line that explains the failed start (O255)."""
    lines = [line for line in log.splitlines() if "[FTL] STREAM: " in line]
    assert len(lines) == 1, log
    return lines[0].partition("[FTL] STREAM: Failed to start: ")[2]


def exit_status(arguments: list[str]) -> tuple[int, str]:
    """Run the server's command until it exits, and return its status and output."""
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stdout + done.stderr


def refusal(server: ServerProcess) -> str:
    """Return the error of a server that refuses to start."""
    server.spawn()
    assert server.wait_end() == 1
    return server.log.strip().splitlines()[-1]
