"""Covers server/cli/alive_command.py, against real servers that it has to find by itself."""

import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from server.cli.alive_command import CheckTarget, check_alive, check_target_for, main, options_of
from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from tests.support.ports import HOST, free_port
from tests.support.server_process import INTERPRETER, ServerProcess

ROOT = Path(__file__).parents[4]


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
def test_the_command_line_says_where_to_ask(arguments: str, expected: str | None) -> None:
    """Monitoring if there is some, else the NATS port, if it is the server's own and known."""
    options = evaluate(parse(arguments.split(), FLAGS).given, {}).options
    question = check_target_for(options)
    assert (None if question is None else str(question)) == expected


def test_a_port_that_waits_for_a_handshake_greets_nobody(tmp_path: Path) -> None:
    """`handshake_first`: a NATS server that is connected to says nothing before TLS."""
    config = tmp_path / "nats.conf"
    config.write_text('tls { cert_file: "c", key_file: "k", handshake_first: true }')
    options = evaluate(parse(["-c", str(config)], FLAGS).given, {}).options
    assert check_target_for(options) == CheckTarget("tls", "127.0.0.1", 4222)


def test_options_are_read_as_the_server_reads_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A file named on the command line is resolved with the server's working directory and environment."""
    monkeypatch.chdir(tmp_path)  # back at the end
    process = tmp_path / "proc" / "1"
    home = tmp_path / "home"
    process.mkdir(parents=True)
    home.mkdir()
    (home / "stan.conf").write_text("http: $MONITORING")
    (process / "cmdline").write_bytes(b"/opt/x/bin/python\0/nats-streaming-server\0-c\0stan.conf\0")
    (process / "environ").write_bytes(b"MONITORING=8333\0PATH=/bin\0")
    (process / "cwd").symlink_to(home)
    assert options_of(1, tmp_path / "proc").http_port == 8333


def alive(pid: int | str, capsys: pytest.CaptureFixture[str]) -> tuple[int, str]:
    """Exit status and text of the command for a server."""
    status = main([str(pid)])
    return status, capsys.readouterr().out.strip()


@pytest.mark.slow
def test_a_server_that_serves_is_alive(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    """A real one answers, by its monitoring and by its greeting."""
    monkeypatch.chdir(ROOT)  # back at the end
    with ServerProcess(store="MEMORY", monitoring=True, command=INTERPRETER) as server:
        assert alive(server.pid, capsys) == (0, f"alive: {server.monitoring_url}/healthz?kind=live")
        assert check_alive(CheckTarget("nats", HOST, server.port)) == ""


def test_a_server_that_does_not_answer_is_not_alive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The process exists, but nothing listens at the address on its command line."""
    monkeypatch.chdir(ROOT)
    program, port = tmp_path / "nats-streaming-server", free_port()
    program.write_text("import sys\nprint(flush=True)\nsys.stdin.read()")
    command = [sys.executable, str(program), "-p", str(port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        status, text = alive(process.pid, capsys)
        process.communicate()
    assert status == 1
    assert text == f"nats://127.0.0.1:{port} does not respond: [Errno 111] Connection refused"


def test_another_greeting_is_none() -> None:
    """Another program may be listening on the port."""
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as threads:
        answer = threads.submit(check_alive, CheckTarget("nats", HOST, listener.getsockname()[1]))
        connection, _ = listener.accept()
        with connection:
            connection.sendall(b"220 mail")
            assert answer.result(timeout=30) == "unexpected greeting b'220 m', expected b'INFO '"


def test_a_wrong_process_id_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    """One line says what is wrong."""
    status, text = alive("x", capsys)
    assert status == 1
    assert "invalid pid: x" in text
