"""The liveness check, against real servers that it has to find by itself (O945)."""

import os
import re
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
import trustme

from server.cli import alive_command
from server.cli.alive_command import check_alive, main
from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.node.component_options import check_target_for
from server.runtime.check_target import CheckTarget, TargetFile
from tests.support.network.certificates import write_certificate
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import INTERPRETER, ServerProcess

ROOT = Path(__file__).parents[4]

NO_PORT = "alive: the process is running and has no port to check"

MEASURED = """
import runpy, sys
try:
    runpy.run_module("server.cli.alive_command", run_name="__main__")
finally:
    print(*sys.modules, open("/proc/self/status").read(), file=sys.stderr)
"""


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("-m 8222", "http://127.0.0.1:8222/healthz?kind=live"),
        ("-p 4223 -m 8223", "http://127.0.0.1:8223/healthz?kind=live"),
        ("-a 10.0.0.5 -m 8222", "http://10.0.0.5:8222/healthz?kind=live"),
        ("-a :: -m 8222", "http://[::1]:8222/healthz?kind=live"),
        ("-ns nats://nats-main:4222 -m 8222", "http://127.0.0.1:8222/healthz?kind=live"),
        ("-ms 8443 -tls -tlscert c -tlskey k", "https://127.0.0.1:8443/healthz?kind=live"),
        ("-st FILE -dir datastore", "nats://127.0.0.1:4222"),
        ("-p 4444", "nats://127.0.0.1:4444"),
        ("-p 4444 -m -1", "nats://127.0.0.1:4444"),
        ("-p -1", None),
        ("-ns nats://nats-main:4222", None),
    ],
)
def test_check_uses_the_monitoring_port_or_else_the_embedded_nats_port(arguments: str, expected: str | None) -> None:
    options = evaluate(parse(arguments.split(), FLAGS).given, {}).options
    question = check_target_for(options)
    assert (None if question is None else str(question)) == expected


def test_liveness_check_uses_tls_if_nats_has_handshake_first(tmp_path: Path) -> None:
    """With `handshake_first`, the NATS server sends no greeting before the TLS handshake."""
    config = tmp_path / "nats.conf"
    config.write_text('tls { cert_file: "c", key_file: "k", handshake_first: true }')
    options = evaluate(parse(["-c", str(config)], FLAGS).given, {}).options
    assert check_target_for(options) == CheckTarget("tls", "127.0.0.1", 4222)


def alive(pid: int | str, capsys: pytest.CaptureFixture[str]) -> tuple[int, str]:
    """Run the command for a process, and return its exit status and output."""
    status = main([str(pid)])
    return status, capsys.readouterr().out.strip()


def tls_block(directory: Path, extra: str = "") -> str:
    files = write_certificate(trustme.CA(), directory, "server", "stan.example")
    return f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}"\n{extra} }}\n'


@pytest.mark.spec("O945")
@pytest.mark.slow
@pytest.mark.parametrize(("scheme", "limit_mib"), [("http", 15), ("https", 22)])
def test_check_of_a_server_with_a_configuration_file_needs_little_memory(
    tmp_path: Path, scheme: str, limit_mib: int
) -> None:
    port = free_port()
    config = tmp_path / "stan.conf"
    config.write_text(f"{tls_block(tmp_path)}{scheme}_port: {port}")
    with ServerProcess(options=("-c", str(config))) as server:
        config.unlink()
        # -S omits the start-up hooks of development tools, which the image does not have.
        command = [sys.executable, "-S", "-c", MEASURED, str(server.pid)]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == f"alive: {scheme}://{HOST}:{port}/healthz?kind=live\n"
    modules = set(done.stderr.split())
    assert modules.isdisjoint({"server.config", "asyncio", "dataclasses", "http", "logging", "subprocess"})
    assert "unicodedata" not in modules
    assert ("ssl" in modules) == (scheme == "https")
    [peak_kib] = re.findall(r"VmHWM:\s+(\d+)", done.stderr)
    assert int(peak_kib) < limit_mib * 1024


@pytest.mark.spec("O945")
@pytest.mark.slow
def test_check_follows_only_the_changes_that_a_reload_applies(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "stan.conf"
    config.write_text(tls_block(tmp_path))
    with ServerProcess(options=("-c", str(config))) as server:
        assert alive(server.pid, capsys) == (0, f"alive: nats://{HOST}:{server.port}")
        config.write_text(f"{tls_block(tmp_path, 'handshake_first: true')}http_port: {free_port()}")
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded: NATS server")
        assert alive(server.pid, capsys) == (0, f"alive: tls://{HOST}:{server.port}")


@pytest.mark.slow
def test_a_hung_or_stopped_server_is_not_alive(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with ServerProcess(monitoring=True) as server:
        pid = server.pid
        url = f"{server.monitoring_url}/healthz?kind=live"
        assert alive(pid, capsys) == (0, f"alive: {url}")
        server.pause()
        monkeypatch.setattr(alive_command, "TIMEOUT_S", 0.1)
        assert alive(pid, capsys) == (1, f"{url} does not respond: timed out")
        server.kill()
    assert alive(pid, capsys)[0] == 1


@pytest.mark.slow
def test_check_waits_for_a_server_that_has_just_been_launched(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(alive_command, "START_WAIT_S", 60)
    with ServerProcess(options=("-p", "-1"), command=INTERPRETER).spawned() as server:
        assert alive(server.pid, capsys) == (0, NO_PORT)


@pytest.mark.linux
@pytest.mark.parametrize("has_memfd", [True, False])
def test_a_process_that_does_not_listen_is_not_alive(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], has_memfd: bool
) -> None:
    if not has_memfd:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    port = free_port()
    with closing(TargetFile()) as file:
        file.create(CheckTarget("nats", HOST, port))
        status, text = alive(os.getpid(), capsys)
    assert status == 1
    assert text == f"nats://127.0.0.1:{port} does not respond: [Errno 111] Connection refused"


@pytest.mark.linux
def test_check_finds_the_only_server_among_other_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def check_after_adding(pid: int, parent: int, command: str, descriptors: Path) -> str:
        process = tmp_path / str(pid)
        process.mkdir()
        (process / "cmdline").write_text(command.replace(" ", "\0"))
        (process / "stat").write_text(f"{pid} (name) S {parent}")
        (process / "fd").symlink_to(descriptors)
        main([], tmp_path)
        return capsys.readouterr().out.strip()

    monkeypatch.setattr(alive_command, "START_WAIT_S", 0)
    program = "python /nats-streaming-server"
    own = Path("/proc/self/fd")
    empty = tmp_path / "empty"
    empty.mkdir()
    with closing(TargetFile()) as file:
        file.create(None)
        assert check_after_adding(1, 0, f"init -- {program}", empty) == "0 streaming servers are running, expected 1"
        assert "process 2 is still starting, or is not a server" in check_after_adding(2, 0, f"{program} export", empty)
        assert check_after_adding(3, 1, program, own) == NO_PORT
        assert check_after_adding(4, 3, program, own) == NO_PORT  # a forked child
        assert check_after_adding(5, 0, f"{program} -sl reload", tmp_path / "unreadable") == NO_PORT
        assert check_after_adding(6, 0, "python -m server", own) == "2 streaming servers are running, expected 1"


@pytest.mark.linux
@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 7\r\n\r\nfailed\n", ": status 503: failed"),
        (b"220 mail\r\n", " does not respond: 220 mail"),
        (b"", " does not respond: Remote end closed connection without response"),
    ],
)
def test_any_response_but_200_fails_the_check(response: bytes, reason: str, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as threads, closing(TargetFile()) as file:
        target = CheckTarget("http", HOST, listener.getsockname()[1])
        file.create(target)
        answer = threads.submit(alive, os.getpid(), capsys)
        listener.settimeout(30)
        connection, _ = listener.accept()
        with connection:
            connection.recv(1024)
            connection.sendall(response)
        assert answer.result(timeout=30) == (1, f"{target}{reason}")


def test_greeting_of_another_program_fails_the_check() -> None:
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as threads:
        answer = threads.submit(check_alive, CheckTarget("nats", HOST, listener.getsockname()[1]))
        connection, _ = listener.accept()
        with connection:
            connection.sendall(b"220 mail")
            assert answer.result(timeout=30) == "unexpected greeting b'220 m', expected b'INFO '"


def test_a_wrong_process_id_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    status, text = alive("x", capsys)
    assert status == 1
    assert "invalid pid: x" in text
