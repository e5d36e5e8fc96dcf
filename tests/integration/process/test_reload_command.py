"""`--signal reload` reports the result of its reload (O1235, O1236)."""

import asyncio
import json
import os
import signal
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest
import trustme

from server.cli import reload_request, signal_command
from server.protocol.local_socket import RELOAD_PATH
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import page
from tests.support.network.certificates import write_certificate
from tests.support.network.ports import HOST
from tests.support.servers.failed_starts import exit_status
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import INTERPRETER, ServerProcess

pytestmark = pytest.mark.linux

Capture = pytest.CaptureFixture[str]


def reload(server: ServerProcess, capfd: Capture) -> tuple[int, str]:
    """Run the command, and return its exit status and its stderr."""
    status = signal_command.run(f"reload={server.pid}")
    return status, capfd.readouterr().err


@pytest.mark.spec("O1235")
def test_rejected_file_fails_with_its_reason_and_without_its_secrets(tmp_path: Path, capfd: Capture) -> None:
    config = tmp_path / "stan.conf"
    login = 'authorization { user: alice, password: "s3cret" }\n'
    config.write_text(login)
    with ServerProcess(store="MEMORY", options=("-c", str(config))) as server:
        rejected = {
            login.replace("}", ""): str(config),
            login + 'max_control_line: "s3cret"': "max_control_line",
            login + 'server_name: "s3cret"': "config reload not supported for ServerName",
        }
        for text, reason in rejected.items():
            config.write_text(text)
            status, output = reload(server, capfd)
            assert status == 1
            assert output.startswith("reload failed: no setting has changed: ")
            assert reason in output
            assert "s3cret" not in output

        config.write_text(login.replace("s3cret", "new"))
        assert reload(server, capfd) == (0, "")
        server.wait_for_log("Reloaded: NATS server")

        config.write_text(login + 'streaming { hb_interval: "7s" }')
        assert reload(server, capfd) == (
            1,
            "reload failed: not applied: hb_interval. Applied: NATS server. Restart the server to apply the rest\n",
        )


@pytest.mark.spec("O1235")
def test_only_the_reload_that_introduces_a_change_for_a_restart_fails(tmp_path: Path, capfd: Capture) -> None:
    config = tmp_path / "stan.conf"
    config.write_text('streaming { hb_interval: "5s" }')
    with ServerProcess(store="MEMORY", options=("-c", str(config)), monitoring=True) as server:
        for interval, status in (("7s", 1), ("7s", 0), ("8s", 1), ("5s", 0), ("8s", 1)):
            config.write_text(f'streaming {{ hb_interval: "{interval}" }}')
            actual, output = reload(server, capfd)
            problems = page(f"{server.monitoring_url}/streaming/statusz")["problems"]
            is_pending = interval != "5s"
            assert (actual, "not applied: hb_interval" in output) == (status, is_pending)
            assert [one["kind"] for one in problems] == ["restart_needed"] * is_pending


@pytest.mark.spec("O622")
def test_check_accepts_anonymous_clients_beside_a_system_account(tmp_path: Path) -> None:
    config = tmp_path / "stan.conf"
    config.write_text("accounts { SYS { users: [{ user: admin, password: x }] } }\nsystem_account: SYS")
    status, output = exit_status([*INTERPRETER, "-c", str(config), "-t"])
    assert status == 0, output


@pytest.mark.spec("O227")
def test_new_unknown_key_among_the_limits_is_rejected(tmp_path: Path, capfd: Capture) -> None:
    config = tmp_path / "stan.conf"
    text = 'streaming { store_limits { max_msgs: 2000, %s\n channels { "audit.>": { %s } } } }'
    config.write_text(text % ("junk: 1", "max_msgs: 5000"))
    with ServerProcess(store="MEMORY", options=("-c", str(config))) as server:
        for override in ("max_mgs: 5000", "junk: 1"):
            config.write_text(text % ("junk: 1", override))
            status, output = reload(server, capfd)
            assert status == 1
            assert output.startswith("reload failed: no setting has changed: ")
            assert f'unknown key "{override.partition(":")[0]}" in audit.>' in output

        # A key that the server started with is tolerated, even on another line, until a reload has removed it.
        for junk, expected in (("\njunk: 2", 0), ("", 0), ("junk: 1", 1)):
            config.write_text(text % (junk, "max_msgs: 6000"))
            assert reload(server, capfd)[0] == expected


@pytest.mark.spec("O1235")
def test_key_that_the_nats_server_rejects_fails_although_limits_are_reloaded(tmp_path: Path, capfd: Capture) -> None:
    files = write_certificate(trustme.CA(), tmp_path, "server", HOST)
    config = tmp_path / "stan.conf"
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}\n'
    config.write_text(tls)
    with ServerProcess(store="MEMORY", options=("-c", str(config))) as server:
        Path(files.key).write_text("")
        config.write_text(tls + "streaming { limits { max_msgs: 5 } }")
        status, output = reload(server, capfd)
    assert status == 1
    assert output.startswith("reload failed: the NATS server keeps its certificates and keys: ")
    assert output.endswith("warning: reloaded despite the error: limits\n")


@pytest.mark.spec("O1235")
def test_server_that_does_not_answer_is_a_failure(monkeypatch: pytest.MonkeyPatch, capfd: Capture) -> None:
    monkeypatch.setattr(reload_request, "TIMEOUT_S", 0.05)
    with ServerProcess(store="MEMORY") as server:
        os.kill(server.pid, signal.SIGSTOP)
        try:
            status, output = reload(server, capfd)
        finally:
            os.kill(server.pid, signal.SIGCONT)
    assert status == 1
    assert "the result is unknown, see the server's log: the server has not answered within 0.05 s" in output


@pytest.mark.spec("O1235")
def test_monitoring_port_has_no_reload() -> None:
    with (
        ServerProcess(store="MEMORY", monitoring=True) as server,
        closing(HTTPConnection(urlsplit(server.monitoring_url).netloc)) as connection,
    ):
        connection.request("POST", RELOAD_PATH)
        assert connection.getresponse().status == HTTPStatus.NOT_FOUND
    assert "Reloaded: " not in server.log


@pytest.mark.spec("O681")
@pytest.mark.parametrize(
    ("lower", "override", "typo"),
    [
        ("max_msgs: 2", "max_msgs: 5", "max_mgs"),
        ('max_age: "1ms"', 'max_age: "1h"', "max_aeg"),
        ('max_inactivity: "1ms"', 'max_inactivity: "1h"', "max_inactivty"),
    ],
)
def test_start_with_a_mistyped_limit_removes_nothing_until_the_key_is_gone(
    lower: str, override: str, typo: str, tmp_path: Path, capfd: Capture
) -> None:
    config = tmp_path / "stan.conf"
    text = "streaming { store_limits { %s\n channels { audit { max_subs: 9, %s } } } }"
    config.write_text(text % (lower, override))

    async def publish(count: int) -> None:
        async with await RawClient.connect(server.url, "app") as client:
            for _ in range(count):
                assert not (await client.publish_nowait("audit", b"x")).error

    def stored() -> int:
        with urlopen(f"{server.monitoring_url}/streaming/serverz") as response:
            return int(json.load(response)["total_msgs"])

    with ServerProcess(monitoring=True, options=("-c", str(config))) as server:
        asyncio.run(publish(4))
        config.write_text(text % (lower, f"{typo}:{override.partition(':')[2]}"))
        server.restart()
        asyncio.run(publish(1))
        assert reload(server, capfd)[0] == 0
        assert stored() == 5
        assert f'correct or remove "{typo}"' in server.log

        config.write_text(text % (lower, ""))
        assert reload(server, capfd)[0] == 0
        wait_until(lambda: stored() <= 2, "the lower limit")
