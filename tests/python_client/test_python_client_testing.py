"""Runs an application's tests with the installed client's fixture, and with a server from another environment."""

import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.clients.builds import STAN_CLIENT, ToolMissingError, installed_stan_client, python_39_client
from tests.support.network.ports import HOST
from tests.support.servers.server_process import REPOSITORY

TIMEOUT_S = 150

COMMAND = f"""#!{sys.executable}
import sys
sys.path.append({str(REPOSITORY)!r})  # after PYTHONPATH, like an installed package
from nats_streaming_commands import server
sys.exit(server())
"""


@pytest.fixture(autouse=True)
def application(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Enter a directory that is also on PYTHONPATH, and whose packages are named like the server's."""
    directory, command = tmp_path / "application", tmp_path / "nats-streaming-server"
    for package in ("store", "server"):
        (directory / package).mkdir(parents=True)
        (directory / package / "__init__.py").write_text("OWNER = 'application'")
    command.write_text(COMMAND)
    command.chmod(0o755)
    monkeypatch.chdir(directory)
    monkeypatch.setenv("PYTHONPATH", str(directory))
    monkeypatch.setenv("STAN_SERVER_COMMAND", str(command))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return directory


def run_pytest() -> str:
    command = [installed_stan_client(sys.executable), "-m", "pytest", "-q", "-Werror"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    return done.stdout + done.stderr


def test_installing_the_client_adds_nothing_to_a_test_run(application: Path) -> None:
    (application / "test_it.py").write_text("import sys\ndef test_it(): assert 'stan' not in sys.modules")
    assert "\n1 passed" in run_pytest()


def test_example_of_the_manual_runs_and_a_failure_shows_the_log(application: Path, tmp_path: Path) -> None:
    page = (REPOSITORY / "docs/operate/testing.md").read_text()
    conftest, example, _ = re.findall(r"(?s)```python\n(.*?)```", page)
    example = example.replace("server.url)", "server.url, connect_timeout=60)")  # for a busy machine
    (application / "conftest.py").write_text(conftest)
    (application / "test_it.py").write_text(f"import store\n{example}    raise LookupError(store.OWNER)")
    report = run_pytest()
    assert "LookupError: application" in report
    assert "\n1 failed in" in report
    assert report.count("Streaming Server is ready") == 2
    assert "STREAM: Shutting down" in report
    assert list(tmp_path.glob("stan-*")) == []


def test_the_context_managers_own_tests_pass(application: Path) -> None:
    shutil.copy(STAN_CLIENT / "tests/test_testing.py", application)
    assert re.search(r"\n\d+ passed in", report := run_pytest()), report


def test_server_and_nats_exit_when_a_test_process_on_the_oldest_python_is_killed() -> None:
    try:
        python = python_39_client(is_old=False)
    except ToolMissingError as error:
        pytest.skip(str(error))
    program = "from stan.testing import Server\nwith Server() as one: print(one.port); input()"
    command, environment = [*python.command, "-uc", program], {**os.environ, **python.environment}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        port = int(process.stdout.readline())
        # Watch a connection, because another test may take over the port.
        with socket.create_connection((HOST, port), TIMEOUT_S) as nats, nats.makefile("rb") as lines:
            assert lines.readline().startswith(b"INFO")
            process.kill()
            assert lines.read().replace(b"PING\r\n", b"") == b""
