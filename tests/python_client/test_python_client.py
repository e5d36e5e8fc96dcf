"""Tests the client in clients/python, installed as users install it."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients.builds import STAN_CLIENT, installed_stan_client
from tests.support.network.certificates import write_openssl_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.servers.server_process import REPOSITORY, ServerProcess

TIMEOUT_S = 120


@pytest.fixture(scope="module")
def server() -> Iterator[ServerProcess]:
    with ServerProcess() as process:
        yield process


def test_client_calls_nothing_that_only_newer_pythons_have(tmp_path: Path) -> None:
    """The client supports Python 3.9, but the oldest version that mypy knows is 3.10."""
    command = [sys.executable, "-m", "mypy", "--python-version=3.10", f"--cache-dir={tmp_path}", "--package=stan"]
    assert subprocess.call(command, cwd=REPOSITORY) == 0


def test_the_clients_own_tests_pass(server: ServerProcess) -> None:
    done = subprocess.run(
        [
            installed_stan_client(sys.executable),
            "-m",
            "pytest",
            "-q",
            "-p",
            "no:cacheprovider",
            "-c",
            "pyproject.toml",
            "tests",
            "--ignore=tests/test_testing.py",  # see test_python_client_testing.py
        ],
        cwd=STAN_CLIENT,
        env={
            **os.environ,
            "STAN_URL": server.url,
            "PYTHONSAFEPATH": "1",
        },  # import the installed package, not the source directory
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


PUBLISH = """
import asyncio, sys, stan

async def main():
    async with stan.connect("test-cluster", "app", sys.argv[1], connect_timeout=30) as client:
        assert not (await client.publish("orders", b"tea")).error

asyncio.run(main())
"""


@pytest.mark.spec("O631")
def test_client_trusts_a_private_ca_without_a_key_usage_extension(tmp_path: Path) -> None:
    """`openssl req -x509` creates such CA certificates, but Python 3.13 and later refuse them by default."""
    ca, files = write_openssl_certificate(tmp_path, HOST)
    with ServerProcess(options=("--tls", "--tlscert", files.cert, "--tlskey", files.key)) as server:
        done = subprocess.run(
            [installed_stan_client(sys.executable), "-c", PUBLISH, server.url],
            env={**os.environ, "SSL_CERT_FILE": ca},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    assert done.returncode == 0, done.stderr


def test_first_readme_program_runs_until_it_is_stopped(server: ServerProcess) -> None:
    text = (STAN_CLIENT / "README.md").read_text()
    (program,) = re.findall(r"```python\n(import asyncio.*?)```", text, re.DOTALL)
    process = subprocess.Popen(
        [
            installed_stan_client(sys.executable),
            "-u",
            "-c",
            program.replace("nats://127.0.0.1:4222", server.url).replace('"my-client"', f'"my-client", "{server.url}"'),
        ],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "1 b'hello'\n"
    finally:
        process.kill()
        process.communicate()


LOST = """
import asyncio, sys, stan

async def main():
    async def lost(error):
        print(error)

    async with stan.connect("test-cluster", "app", sys.argv[1], \
ping_interval=1, ping_max_out=3, conn_lost_cb=lost) as client:
        subscription = await client.subscribe("orders")
        print("subscribed")
        async for _ in subscription:
            pass

try:
    asyncio.run(main())
except stan.StanError as error:
    print(error)
"""


def test_program_is_notified_when_the_server_dies_but_nats_stays_up() -> None:
    """NATS answers the client's pings with "no responders", and the client reports a lost connection."""
    with NatsProcess() as nats, ServerProcess(nats_url=nats.url) as server:
        process = subprocess.Popen(
            [installed_stan_client(sys.executable), "-u", "-c", LOST, nats.url], stdout=subprocess.PIPE, text=True
        )
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "subscribed\n"
            server.kill()
            printed, _ = process.communicate(timeout=TIMEOUT_S)
            assert printed == "stan: connection lost due to PING failure\n" * 2
        finally:
            process.kill()
            process.communicate()


STALLED = """
import asyncio, sys, stan

async def main():
    async with stan.connect("test-cluster", "app", sys.argv[1], connect_timeout=30, ping_interval=1) as client:
        print("connected")
        sys.stdin.readline()
        await asyncio.gather(*(client.publish("orders", bytes(900_000), ack_wait=None) for _ in range(20)))

try:
    asyncio.run(main())
except stan.StanError as error:
    print(error)
"""


def test_program_exits_when_nats_stops_reading() -> None:
    """The connection cannot flush the data that it has buffered, which must not block the exit."""
    with NatsProcess() as nats, ServerProcess(nats_url=nats.url, store="MEMORY"):
        command = [installed_stan_client(sys.executable), "-u", "-c", STALLED, nats.url]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "connected\n"
            nats.pause()
            try:
                printed, _ = process.communicate("\n", timeout=TIMEOUT_S)
            finally:
                nats.resume()
            assert (printed, process.returncode) == ("stan: connection lost due to PING failure\n", 0)
        finally:
            process.kill()
            process.wait()
