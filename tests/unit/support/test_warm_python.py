"""Forked processes behave like those started in a new interpreter."""

import os
import select
import signal
import subprocess
import sys

import pytest

from tests.support.servers.pidfd import pidfd_open
from tests.support.servers.server_process import INTERPRETER, READY_TEXT
from tests.support.servers.warm_python import READ_AT_START, ROOT, WarmProcess, run

pytestmark = pytest.mark.slow

TIMEOUT_S = 30
ENDED_ALONE = """
from tests.support.servers.warm_python import WarmProcess
print(WarmProcess("server", ["-a", "127.0.0.1", "-p", "-1"]).pid, flush=True)
input()
"""


@pytest.mark.parametrize("words", [["-xxx"], ["-t"], ["--store", "x"]])
def test_forked_command_has_the_same_status_and_output_as_a_real_one(words: list[str]) -> None:
    real = subprocess.run([*INTERPRETER, *words], cwd=ROOT, capture_output=True, text=True, check=False)
    warm = run("server", words)
    assert (warm.returncode, warm.stdout, warm.stderr) == (real.returncode, real.stdout, real.stderr)


@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 143), (signal.SIGINT, 0), (signal.SIGKILL, -9)])
def test_signal_ends_a_forked_process_with_its_own_exit_status(number: signal.Signals, status: int) -> None:
    process = WarmProcess("server", ["-a", "127.0.0.1", "-p", "-1"])
    with process.stdout:
        assert any(READY_TEXT in line for line in process.stdout)
        assert process.poll() is None
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.01)
        process.send_signal(number)
        process.stdout.read()
    assert process.wait(TIMEOUT_S) == process.poll() == status
    process.kill()  # harmless after the exit, even if the PID was reused


def test_prestarted_interpreter_uses_the_given_environment_variables() -> None:
    """Tests save time by running programs in a Python interpreter that was started in advance.

    Its environment can be set afterwards, except for variables that Python reads at startup, such as PYTHONHASHSEED.
    """
    path = {"PATH": os.environ["PATH"]}
    same = {name: value for name, value in os.environ.items() if name.startswith(READ_AT_START)}
    shown = run("server", ["--version"], environment={**path, **same, "NATS_SERVER_BINARY": "/nowhere"}).stdout
    assert shown.endswith(", nats-server: none\n")
    with pytest.raises(AssertionError, match="PYTHONHASHSEED"):
        run("server", ["--version"], environment={**path, **same, "PYTHONHASHSEED": "5"})


def test_forked_process_exits_when_the_test_process_is_killed() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", ENDED_ALONE], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as tests:
        assert tests.stdout is not None
        server = pidfd_open(int(tests.stdout.readline()))
        try:
            tests.kill()
            assert select.select([server], [], [], TIMEOUT_S)[0]
        finally:
            os.close(server)
