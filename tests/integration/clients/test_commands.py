"""Runs `stan-pub`, `stan-sub` and `stan-bench` against a real server, together with real client libraries.

Commands that return at once run in the test process. Commands that run until a signal run as subprocesses.
"""

import os
import pty
import re
import signal
import subprocess
from pathlib import Path
from types import TracebackType
from typing import Self

import pytest
import trustme

from server.commands import bench, pub, sub
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.log_reader import LogReader
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.warm_python import WarmProcess

TIMEOUT_S = 30.0

INTERRUPTED = "\nReceived an interrupt, unsubscribing and closing connection...\n\n"


class StanSub:
    """`stan-sub` as a process; `lines` reads what it prints on stderr."""

    def __init__(self, server: ServerProcess, *words: str) -> None:
        self._process = WarmProcess("server.commands.sub", ("-s", server.url, *words), stderr=subprocess.PIPE)
        assert self._process.stderr is not None
        self.lines = LogReader(self._process.stderr)

    def __enter__(self) -> Self:
        self.lines.wait_for("Listening on ", timeout_s=TIMEOUT_S)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._process.poll() is None:
            self._process.kill()
        self._process.wait(TIMEOUT_S)
        self.lines.join(TIMEOUT_S)
        assert self._process.stdout is not None
        self._process.stdout.close()

    def end(self, number: signal.Signals = signal.SIGINT) -> tuple[int, str]:
        """Send a signal, and return the exit status and stdout."""
        self._process.send_signal(number)
        assert self._process.stdout is not None
        return self._process.wait(TIMEOUT_S), self._process.stdout.read()

    def received(self) -> list[str]:
        """Return the payloads that the command has printed."""
        return re.findall(r'Received: .* data:"(.*?)" ', self.lines.text)


def test_stan_pub_messages_reach_a_client_library(
    client: ClientWorker, server: ServerProcess, names: str, capfd: pytest.CaptureFixture[str]
) -> None:
    """`stan-pub` publishes synchronously and asynchronously, and prints the same lines as the original's tool."""
    client.subscribe("all", names, "first")
    assert pub.main(["-s", server.url, "-id", f"{names}-pub", names, "hello world"]) == 0
    assert capfd.readouterr() == ("", f"Published [{names}] : 'hello world'\n")
    assert pub.main(["-server", server.url, "--clientid", f"{names}-pub", "-a", names, "ä"]) == 0
    out, err = capfd.readouterr()
    found = re.fullmatch(rf"Published \[{names}\] : 'ä' \[guid: (\w{{22}})\]\nReceived ACK for guid (\w{{22}})\n", err)
    assert found is not None, err
    assert (found[1], out) == (found[2], "")
    assert data_of(client.wait_messages("all", 2)) == ["hello world", "ä"]


@pytest.mark.parametrize("program", ["python"], indirect=True)
def test_stan_sub_prints_the_messages_that_a_client_library_publishes(
    client: ClientWorker, server: ServerProcess, names: str
) -> None:
    """`stan-sub` is then stopped with Ctrl-C, and must close its connection so that its client ID can be reused."""
    publish_all(client, names, "one", 'a"quoted"one')
    with StanSub(server, "-id", f"{names}-sub", "-all", names) as subscriber:
        subscriber.lines.wait_for("[#2]", timeout_s=TIMEOUT_S)
        publish_all(client, names, "three")
        subscriber.lines.wait_for("[#3]", timeout_s=TIMEOUT_S)
        assert subscriber.end() == (0, INTERRUPTED)
    lines = [re.sub(r"timestamp:\d{19} $", "timestamp:T ", line) for line in subscriber.lines.lines]
    assert lines == [
        f"Connected to {server.url} clusterID: [test-cluster] clientID: [{names}-sub]",
        f"Listening on [{names}], clientID=[{names}-sub], qgroup=[] durable=[]",
        f'[#1] Received: sequence:1 subject:"{names}" data:"one" timestamp:T ',
        f'[#2] Received: sequence:2 subject:"{names}" data:"a\\"quoted\\"one" timestamp:T ',
        f'[#3] Received: sequence:3 subject:"{names}" data:"three" timestamp:T ',
    ]
    assert pub.main(["-s", server.url, "-id", f"{names}-sub", names, "x"]) == 0


def test_durable_resumes_until_it_is_removed_with_unsub(server: ServerProcess, names: str) -> None:
    words = ("-id", names, "-durable", "d", "-all", names)

    def publish(text: str) -> None:
        assert pub.main(["-s", server.url, names, text]) == 0

    publish("one")
    with StanSub(server, *words) as subscriber:
        subscriber.lines.wait_for("[#1]", timeout_s=TIMEOUT_S)
        assert subscriber.end(signal.SIGTERM)[0] == 128 + signal.SIGTERM
    publish("two")
    with StanSub(server, "-unsub", "-t", *words) as subscriber:
        line = subscriber.lines.wait_for("[#1]", timeout_s=TIMEOUT_S)
        assert re.match(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[#1\] Received: sequence:2 ", line)
        assert subscriber.end()[0] == 0
    with StanSub(server, *words) as subscriber:
        subscriber.lines.wait_for("[#2]", timeout_s=TIMEOUT_S)
        assert subscriber.received() == ["one", "two"]


def test_sub_exits_with_an_error_when_its_client_id_is_taken_over(server: ServerProcess, names: str) -> None:
    """`stan-sub` is paused so that it misses a heartbeat, which lets another client connect with its ID."""
    with StanSub(server, "-id", names, names) as subscriber:
        subscriber._process.send_signal(signal.SIGSTOP)
        assert pub.main(["-s", server.url, "-id", names, names, "hello"]) == 0
        subscriber._process.send_signal(signal.SIGCONT)
        subscriber.lines.wait_for(
            "Connection lost, reason: client has been replaced or is no longer registered", timeout_s=TIMEOUT_S
        )
        assert subscriber._process.wait(TIMEOUT_S) == 1


def test_stan_pub_failures_print_one_line_without_credentials_and_exit_with_status_1(
    server: ServerProcess, names: str, capfd: pytest.CaptureFixture[str]
) -> None:
    port = free_port()
    at = f"Make sure a NATS Streaming Server is running at: {server.url}, clusterID: "
    rows = [
        (
            ["-s", f"nats://u:secret@{HOST}:{port}"],
            names,
            (
                f"Can't connect: nats: no servers available for connection. "
                f"Make sure a NATS Streaming Server is running at: nats://[REDACTED]@{HOST}:{port}, "
                "clusterID: [test-cluster]"
            ),
        ),
        (
            ["-c", "wrong"],
            names,
            f"Can't connect: stan: connect request timeout (possibly wrong cluster ID?). {at}[wrong]",
        ),
        (
            ["-c", "a b"],
            names,
            'Can\'t connect: invalid cluster ID "a b": it must not contain spaces, wildcards or empty tokens.',
        ),
        (
            ["-s", "http://x"],
            names,
            'Can\'t connect: invalid URL "http://x", allowed: nats://host:port or tls://host:port.',
        ),
        (["-s", f"tls://{HOST}:{server.port}"], names, "Can't connect: nats: secure connection not available."),
        (
            ["-id", "a.b"],
            names,
            "Can't connect: stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed.",
        ),
        (["-creds", "/nowhere"], names, 'NATS credentials file "/nowhere" cannot be read: no such file or directory'),
        (["-cd", "/nowhere"], names, 'no *.pem files in the directory "/nowhere" (-cd)'),
        (
            [],
            "foo.*",
            (
                'Error during publish: stan: invalid subject "foo.*": '
                "it must not contain wildcards, slashes, spaces or empty tokens"
            ),
        ),
        (
            [],
            "a\udcff",
            'Error during publish: stan: invalid subject "a\\xff": it must be UTF-8 without control characters',
        ),
        (
            ["-c", "c" * 1010],
            names,
            f'Can\'t connect: invalid cluster ID "{"c" * 1010}": it has 1010 bytes, and the maximum is 1009.',
        ),
        (
            [],
            names.upper(),
            (
                f'Error during publish: rejecting channel "{names.upper()}" '
                f'because channel "{names}" alreay exists (different cases not allowed)'
            ),
        ),
    ]
    assert pub.main(["-s", server.url, names, "first"]) == 0
    capfd.readouterr()
    for options, channel, line in rows:
        status = pub.main(["-s", server.url, *options, channel, "x"])
        assert (status, *capfd.readouterr()) == (1, "", f"{line}\n")


@pytest.mark.parametrize("program", ["python"], indirect=True)
def test_client_id_in_use_prints_the_servers_error(
    client: ClientWorker, server: ServerProcess, names: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert client.is_running
    assert pub.main(["-s", server.url, "-id", names, names, "x"]) == 1
    assert capfd.readouterr().err == "Can't connect: stan: clientID already registered.\n"


def test_stan_pub_reports_wrong_nats_credentials(capfd: pytest.CaptureFixture[str]) -> None:
    """As a control, the right credentials give a different error: a timeout, since no streaming server is running."""
    with NatsProcess(configuration="authorization { user: me, password: secret }") as nats:
        assert pub.main(["-s", nats.url, "-u", "me", "-pw", "wrong", "foo", "x"]) == 1
        assert capfd.readouterr().err == "Can't connect: nats: Authorization Violation.\n"
        assert pub.main(["-s", nats.url, "-u", "me", "-pw", "secret", "foo", "x"]) == 1
        assert "connect request timeout" in capfd.readouterr().err


def test_tls_connection_needs_the_ca_and_the_client_certificate(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    authority, other = trustme.CA(), trustme.CA()
    trusted = tmp_path / "trusted"
    trusted.mkdir()
    write_authority(other, trusted / "a.pem")
    ca = write_authority(authority, trusted / "b.pem")
    server, me = (write_certificate(authority, tmp_path, stem, HOST) for stem in ("server", "me"))
    tls = f'tls {{ timeout: 60, cert_file: "{server.cert}", key_file: "{server.key}", ca_file: "{ca}", verify: true }}'
    with NatsProcess(configuration=tls) as nats:
        words = ["-s", nats.url.replace("nats:", "tls:"), "-cf", me.cert, "-ck", me.key]
        assert pub.main([*words, "foo", "x"]) == 1
        assert "nats: TLS certificate of the NATS server cannot be verified" in capfd.readouterr().err
        assert pub.main([*words, "-cd", str(trusted), "foo", "x"]) == 1
        assert "connect request timeout" in capfd.readouterr().err  # the error is about the missing streaming server


RATE = r"[\d,]+ msgs/sec ~ [\d.]+ [KMG]?B/sec"
SPREAD = r"min [\d,]+ \| avg [\d,]+ \| max [\d,]+ \| stddev [\d,]+ msgs"
TIMES = r"p50 [\d.]+[mµ]?s \| p90 [\d.]+[mµ]?s \| p99 [\d.]+[mµ]?s \| max [\d.]+[mµ]?s"


def test_bench_prints_the_original_report_and_latencies_and_writes_csv(
    server: ServerProcess, names: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    table = tmp_path / "bench.csv"
    words = ["-s", server.url, "-id", names, "-np", "2", "-ns", "1", "-n", "1001", "-csv", str(table), names]
    assert bench.main(words) == 0
    out, err = capfd.readouterr()
    assert err == "Starting benchmark [msgs=1001, msgsize=128, pubs=2, subs=1]\n"
    assert re.fullmatch(
        rf"NATS Streaming Pub/Sub stats: {RATE}\n"
        rf" Pub stats: {RATE}\n  \[1\] {RATE} \(501 msgs\)\n  \[2\] {RATE} \(500 msgs\)\n  {SPREAD}\n"
        rf" Sub stats: {RATE}\n"
        rf"Publish to ack: {TIMES}\nPublish to delivery: {TIMES}\n"
        rf"Saved metric data in csv file {table}\n",
        out,
    )
    rows = [line.split(",") for line in table.read_text(encoding="utf-8").splitlines()]
    assert [row[1] for row in rows] == ["ClientID", "S0", "P0", "P1"]
    assert [row[3] for row in rows] == ["MsgBytes", str(1001 * 128), str(501 * 128), str(500 * 128)]


def test_stan_bench_divides_messages_among_queue_members(
    server: ServerProcess, names: str, capfd: pytest.CaptureFixture[str]
) -> None:
    """The message counts that `stan-bench` reports for two queue members add up to the number published."""
    words = ["-s", server.url, "-id", names, "-np", "1", "-ns", "2", "-qgroup", "g", "-n", "50", "-ms", "0", "-sync"]
    assert bench.main([*words, names]) == 0
    counts = [int(count) for count in re.findall(r"  \[\d\] .* \((\d+) msgs\)", capfd.readouterr().out)]
    assert len(counts) == 2
    assert sum(counts) == 50


def test_stan_bench_shows_progress_on_a_terminal_and_exits_on_ctrl_c(server: ServerProcess, names: str) -> None:
    main, terminal = pty.openpty()
    words = ("-s", server.url, "-id", names, "-np", "0", "-ns", "1", names)
    process = WarmProcess("server.commands.bench", words, stderr=terminal, environment={**os.environ, "TERM": "xterm"})
    os.close(terminal)
    shown = b""
    with process.stdout:
        while b"0/100000" not in shown:
            shown += os.read(main, 4096)
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == 128 + signal.SIGINT
    os.close(main)
    assert b"Starting benchmark [msgs=100000, msgsize=128, pubs=0, subs=1]" in shown


def test_every_command_names_the_length_of_a_channel_name_that_is_too_long(server, capfd) -> None:
    longest = "é" * 127 + "x"
    assert pub.main(["-s", server.url, longest, "x"]) == 0
    for main, words in ((pub.main, ["x"]), (sub.main, []), (bench.main, [])):
        capfd.readouterr()
        assert main(["-s", server.url, f"{longest}x", *words]) == 1
        assert "it has 256 bytes, and the maximum is 255" in capfd.readouterr().err
    for option in ("--durable", "--qgroup"):
        assert sub.main(["-s", server.url, option, f"{longest}x", "orders"]) == 1
        assert "name has 256 bytes, and the maximum is 255" in capfd.readouterr().err
