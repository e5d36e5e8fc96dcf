"""Tests which settings SIGHUP reloads, which need a restart, and which are refused (O227)."""

import asyncio
import os
import re
import signal
import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography.x509 import ExtendedKeyUsageOID

from server.nats.address import parse
from server.nats.dial import Security, dial
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch, page, wait_page
from tests.support.network.certificates import write_certificate, write_certificate_for
from tests.support.network.nats_jwt import user_key
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes


class Configured:
    """A server with a configuration file that the test rewrites."""

    def __init__(self, path: Path, **options: object) -> None:
        self.path = path
        self.server = ServerProcess(
            store="MEMORY", monitoring=True, options=("-c", str(path), *options.pop("more", ())), **options
        )

    def write(self, text: str) -> None:
        self.path.write_text(text)

    def reload(self, text: str, expected: str = "STREAM: Reloaded: ") -> str:
        """Rewrite the file, send SIGHUP, and return the log line that reports the outcome."""
        self.write(text)
        mark = self.server.mark()
        os.kill(self.server.pid, signal.SIGHUP)
        return self.server.wait_for_log(expected, since=mark)

    def channel(self, name: str) -> str:
        return f"{self.server.monitoring_url}/streaming/channelsz?channel={name}"


def has_user(connz: dict, user: str) -> bool:
    """Whether a connection is authenticated as that user."""
    return any(one.get("authorized_user") == user for one in connz["connections"])


@pytest.fixture
def configured(tmp_path: Path):
    """A running server whose configuration file changes no setting."""
    made = Configured(tmp_path / "stan.conf")
    made.write("streaming {}")
    with made.server:
        yield made


@pytest.mark.spec("O227", "O508")
@pytest.mark.asyncio
async def test_reloaded_limits_apply_at_once_to_existing_channels(configured: Configured) -> None:
    """Count and age limits remove stored messages, and a running subscription continues."""
    async with await RawClient.connect(configured.server.url, "me") as client:
        for _ in range(20):
            assert (await client.publish("foo", b"x")).error == ""
        subscription = await client.subscribe("foo", start=pb.NewOnly)
        assert configured.reload("streaming { limits { max_msgs: 5 } }").endswith("Reloaded: limits")
        wait_page(configured.channel("foo"), lambda found: (found["msgs"], found["first_seq"]) == (5, 16))
        configured.reload('streaming { limits { max_age: "1ms" } }')
        wait_page(configured.channel("foo"), lambda found: (found["msgs"], found["first_seq"]) == (0, 21))
        configured.reload("streaming { limits { max_msgs: 0 } }")
        for _ in range(7):
            assert (await client.publish("foo", b"y")).error == ""
        await subscription.wait_count(7)
        wait_page(configured.channel("foo"), lambda found: found["msgs"] == 7)


@pytest.mark.spec("O227", "O144")
@pytest.mark.asyncio
async def test_reload_of_an_empty_file_keeps_the_current_limits(tmp_path: Path) -> None:
    """An editor may truncate the file before writing it, and the default limits could remove messages."""
    made = Configured(tmp_path / "stan.conf")
    made.write("streaming { limits { max_bytes: 0 } }")
    with made.server as server:
        line = made.reload("# nothing but a comment\n", "[ERR] STREAM: Reload: ")
        assert line.endswith(f"configuration file {tmp_path / 'stan.conf'} is empty, keeping the current settings")
        assert page(f"{server.monitoring_url}/streaming/storez")["limits"]["max_bytes"] == 0


@pytest.mark.spec("O227", "O507")
@pytest.mark.asyncio
async def test_reloaded_limits_refuse_and_readmit_new_channels_and_subscriptions(configured: Configured) -> None:
    async with await RawClient.connect(configured.server.url, "me") as client:
        assert (await client.publish("a", b"x")).error == ""
        configured.reload("streaming { limits { max_channels: 1, channels { a { max_subs: 1 } } } }")
        assert (await client.publish("b", b"x")).error == "too many channels"
        assert (await client.subscribe("a")).error == ""
        assert (await client.subscribe("a")).error == "too many subscriptions per channel"
        configured.reload('streaming { limits { channels { "*": { max_subs: 2 } } } }')
        assert (await client.publish("b", b"x")).error == ""
        assert (await client.subscribe("a")).error == ""


@pytest.mark.spec("O227", "O509")
@pytest.mark.asyncio
async def test_reloaded_max_inactivity_deletes_channels_that_were_already_idle(configured: Configured) -> None:
    async with await RawClient.connect(configured.server.url, "me") as client:
        assert (await client.publish("idle", b"x")).error == ""
    configured.reload('streaming { limits { max_inactivity: "100ms" } }')
    configured.server.wait_for_log('Channel "idle" has been deleted')


@pytest.mark.spec("O197", "O227")
@pytest.mark.asyncio
async def test_reload_switches_trace_logging_on_and_off(configured: Configured) -> None:
    """The streaming server and the embedded NATS server have separate trace settings."""
    async with await RawClient.connect(configured.server.url, "me") as client:
        await client.publish("foo", b"quiet")
        configured.reload("streaming { sd: true, sv: true }")
        await client.publish("foo", b"loud")
        configured.server.wait_for_log("[TRC] STREAM: [Client:me] Received message from publisher subj=foo")
        configured.server.wait_for_log("[TRC] STREAM: [Client:me] Acking Publisher subj=foo")
        assert configured.server.log.count("Received message from publisher") == 1
        assert not re.search(r"\[TRC\] (?!STREAM)", configured.server.log)
        configured.reload("trace: true")
        await client.publish("foo", b"quiet again")
        configured.server.wait_for_log("[PUB _STAN.pub.test-cluster.foo")
        assert configured.server.log.count("Received message from publisher") == 1


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_reload_applies_max_connections_and_users_to_the_nats_server(configured: Configured) -> None:
    pid = page(f"{configured.server.monitoring_url}/varz")["start"]
    line = configured.reload(
        "max_connections: 50\nauthorization { users: [ { user: us, password: x }, { user: other, password: y } ] }\n"
        "streaming { user: us, password: x }",
    )
    assert line.endswith("Reloaded: NATS server")
    found = wait_page(f"{configured.server.monitoring_url}/varz", lambda varz: varz["max_connections"] == 50)
    assert found["start"] == pid
    other = await dial(parse(f"nats://other:y@{HOST}:{configured.server.port}"), "test", Security())
    await other.close()
    # NATS closed the server's anonymous connection, which has reconnected as the user in the file.
    configured.server.wait_for_log('connection "_NSS-test-cluster-general" reconnected to NATS Server')
    wait_page(f"{configured.server.monitoring_url}/connz?auth=1", lambda found: has_user(found, "us"))


@pytest.mark.spec("O227")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "streaming { limits { max_msgs: x } }",
            r"Reload: \S+:1:32: parameter \"max_msgs\" value is expected to be int64",
        ),
        ("foo bar baz", r"Reload: \S+:1:9: Parse error on line 1: "),
        ('max_payload: "abc"', r'Reload: configuration, key "max_payload": value is expected to be int64, got string'),
        ("streaming { limits { max_msgs: -1 } }", r"Reload: \S+:1:32: max messages limit cannot be negative \(-1\)"),
    ],
)
def test_reload_of_an_invalid_file_changes_nothing(configured: Configured, text: str, expected: str) -> None:
    """The error is logged, and even the valid settings in the file are not applied."""
    configured.reload("streaming { limits { max_msgs: 7 } }")
    line = configured.reload(f"{text}\nmax_connections: 5\n", "[ERR] STREAM: Reload: ")
    assert re.search(expected, line), line
    limits = page(f"{configured.server.monitoring_url}/streaming/storez")["limits"]
    assert limits["max_msgs"] == 7
    assert page(f"{configured.server.monitoring_url}/varz")["max_connections"] == 65536


@pytest.mark.spec("O227")
def test_reload_changes_nothing_while_the_nkey_seed_file_is_missing(tmp_path: Path) -> None:
    """Once the file is restored, the next reload applies both the streaming and the NATS settings."""
    seed, away = tmp_path / "seed", tmp_path / "away"
    seed.write_text(user_key().seed)
    login = f'streaming {{ nkey_seed_file: "{seed}", '
    made = Configured(tmp_path / "stan.conf")
    made.write(f"{login} }}")
    new = f"max_connections: 50\n{login} limits {{ max_msgs: 4 }} }}"
    with made.server as server:
        seed.rename(away)
        line = made.reload(new, "[ERR] STREAM: Reload: ")
        assert line.endswith(f'NKey seed file "{seed}" cannot be read: no such file or directory')
        assert page(f"{server.monitoring_url}/varz")["max_connections"] == 65536
        away.rename(seed)
        assert made.reload(new).endswith("Reloaded: limits, NATS server")
        assert page(f"{server.monitoring_url}/varz")["max_connections"] == 50


@pytest.mark.spec("O227")
def test_refused_reload_logs_no_password(configured: Configured) -> None:
    """nats-server's error quotes the section that it cannot reload, so the passwords must be filtered out."""
    text = "websocket { listen: '127.0.0.1:-1', no_tls: true, authorization { username: u, password: 5hidden5 } }"
    line = configured.reload(text, "[ERR] STREAM: Reload: ")
    assert line.endswith("Reload: config reload not supported for Websocket")
    assert "5hidden5" not in configured.server.log


@pytest.mark.spec("O227")
@pytest.mark.parametrize(
    "text",
    [
        "leafnodes { listen: '127.0.0.1:-1', authorization { user: u, password: SECRET } }",
        "leafnodes { listen: '127.0.0.1:-1', authorization { users: [{user: u, password: SECRET}] } }",
        'leafnodes { listen: "127.0.0.1:-1", authorization { user: u, password: "SECRET\\n" } }',
        "server_name: a, gateway { name: a, listen: '127.0.0.1:-1', authorization { user: u, password: SECRET } }",
    ],
)
def test_refused_change_of_a_password_logs_neither_value(tmp_path: Path, text: str) -> None:
    made = Configured(tmp_path / "stan.conf")
    made.write(text.replace("SECRET", "old-hidden"))
    with made.server as server:
        assert "not supported for" in made.reload(text.replace("SECRET", "new-hidden"), "[ERR] STREAM: Reload: ")
        assert "-hidden" not in server.log


def test_changes_that_need_a_restart_are_logged_and_the_others_applied(configured: Configured) -> None:
    configured.reload('port: 1\nlogfile: "x"\nstreaming { id: other, hb_interval: "1s", limits { max_msgs: 3 } }')
    (line,) = [line for line in configured.server.log.splitlines() if "need a restart" in line]
    # The port is set on the command line, which overrides the file.
    assert line.endswith("Reload: changes that need a restart are ignored: hb_interval, log_file")
    assert page(f"{configured.server.monitoring_url}/streaming/storez")["limits"]["max_msgs"] == 3


def test_burst_of_reloads_applies_the_last_version_of_the_file(configured: Configured) -> None:
    configured.write("streaming { limits { max_msgs: 9 } }")
    for _ in range(20):
        os.kill(configured.server.pid, signal.SIGHUP)
    wait_page(f"{configured.server.monitoring_url}/streaming/storez", lambda found: found["limits"]["max_msgs"] == 9)
    assert configured.server.is_running


@pytest.mark.spec("O227")
def test_reload_with_external_nats_applies_only_streaming_settings(tmp_path: Path) -> None:
    """As in the original, a warning reports that the NATS settings are not applied."""
    with NatsProcess() as nats:
        made = Configured(tmp_path / "stan.conf", nats_url=nats.url)
        made.write("streaming {}")
        with made.server:
            made.reload("max_payload: 2MB\nstreaming { limits { max_msgs: 4 } }")
            made.server.wait_for_log("[WRN] STREAM: Reload supported only for embedded NATS Server's configuration")
            assert page(f"{made.server.monitoring_url}/streaming/storez")["limits"]["max_msgs"] == 4


def test_reload_without_a_configuration_file_changes_nothing(tmp_path: Path) -> None:
    with ServerProcess(store="MEMORY") as server:
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("STREAM: Reloaded: nothing has changed")


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_reloaded_limits_still_apply_after_a_leader_change(tmp_path: Path) -> None:
    path = tmp_path / "stan.conf"
    path.write_text("streaming { limits { max_msgs: 10 } }")
    with ThreeNodes(options=("-sc", str(path))) as nodes:
        leader = nodes.wait_leader()
        async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
            for _ in range(10):
                assert (await client.publish("foo", b"x")).error == ""
            path.write_text("streaming { limits { max_msgs: 3 } }")
            for node in nodes.running:
                os.kill(node.pid, signal.SIGHUP)
                node.wait_for_log("STREAM: Reloaded: limits")
            leader.stop()
            nodes.wait_leader(other_than=leader)
            subscription = await client.subscribe("foo", start=pb.First)
            assert subscription.error == ""
            assert [message.sequence for message in await subscription.take(3)] == [8, 9, 10]


@pytest.mark.spec("O227")
def test_new_leader_logs_an_age_limit_that_differs_from_another_node(tmp_path: Path) -> None:
    path = tmp_path / "stan.conf"
    path.write_text("streaming { limits { max_age: '1h' } }")
    with ThreeNodes(options=("-sc", str(path))) as nodes:
        leader = nodes.wait_leader()
        assert "limits differ from those of" not in leader.log
        assert "differ from the previous leader" not in leader.log
        path.write_text("streaming { limits { max_age: '2h' } }")
        changed, unchanged = nodes.followers()
        os.kill(changed.pid, signal.SIGHUP)
        changed.wait_for_log("STREAM: Reloaded: limits")
        leader.kill()
        successor = nodes.wait_leader(other_than=leader)
        other = changed if successor is unchanged else unchanged
        line = successor.wait_for_log("this leader's limits differ from those of ")
        assert f'"{other.node_id}"' in line  # and perhaps the former leader, whose death is not noticed yet


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_new_leader_logs_that_its_max_age_differs_from_the_previous_leaders(tmp_path: Path) -> None:
    """The followers reload a changed `max_age`, but the leader does not, and is then killed.

    Its successor can learn the old value only from the Raft log.
    """
    path = tmp_path / "stan.conf"
    path.write_text("streaming { limits { max_age: '1h' } }")
    with ThreeNodes(options=("-sc", str(path))) as nodes:
        async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
            assert (await client.publish("foo", b"x")).error == ""
            path.write_text("streaming { limits { max_age: '2h' } }")
            leader = nodes.wait_leader()
            for node in nodes.followers():
                os.kill(node.pid, signal.SIGHUP)
                node.wait_for_log("STREAM: Reloaded: limits")
            leader.kill()
            line = nodes.wait_leader(other_than=leader).wait_for_log("differ from the previous leader")
            assert line.endswith(' "foo" has max_age=2h0m0s instead of 1h0m0s')


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[socket.socket]:
    """Provide a fake of systemd's notification socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(tmp_path / "notify"))
        receiver.settimeout(60)
        yield receiver


def test_service_manager_is_notified_of_each_state(manager: socket.socket) -> None:
    """The server sends READY when it serves clients, RELOADING for a reload, and STOPPING at the start of shutdown."""
    with ServerProcess(store="MEMORY", environment={**os.environ, "NOTIFY_SOCKET": manager.getsockname()}) as server:
        assert manager.recv(100) == b"READY=1"
        os.kill(server.pid, signal.SIGHUP)
        assert manager.recv(100).startswith(b"RELOADING=1\n")
        assert manager.recv(100) == b"READY=1"
        server.stop()
        assert manager.recv(100) == b"STOPPING=1"


def test_ready_reaches_a_service_manager_that_reads_late(manager: socket.socket) -> None:
    """The systemd notification socket is full during startup. READY still arrives, followed by watchdog pings."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other, suppress(BlockingIOError):
        while True:
            other.sendto(b"STATUS=another service", socket.MSG_DONTWAIT, manager.getsockname())
    environment = {**os.environ, "NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "200000"}
    with ServerProcess(store="MEMORY", environment=environment):
        assert b"READY=1" in (manager.recv(100) for _ in range(1000))
        assert manager.recv(100) == b"WATCHDOG=1"


@pytest.mark.asyncio
async def test_repeated_reloads_under_load_lose_and_refuse_no_publish(configured: Configured) -> None:
    async with await RawClient.connect(configured.server.url, "me") as client:
        subscription = await client.subscribe("foo", start=pb.First)
        acks = []
        for turn in range(10):
            acks += [client.publish_nowait("foo", b"%d" % number) for number in range(100)]
            configured.write(f"streaming {{ sv: {str(turn % 2 == 0).lower()}, limits {{ max_msgs: {5000 + turn} }} }}")
            os.kill(configured.server.pid, signal.SIGHUP)
            await asyncio.gather(*acks[-50:])
        assert {ack.error for ack in await asyncio.gather(*acks)} == {""}
        await subscription.wait_count(1000)
        assert subscription.sequences == list(range(1, 1001))


def presented(port: int, *, has_greeting: bool) -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with socket.create_connection((HOST, port), 30) as plain:
        if has_greeting:
            plain.recv(4096)
        with context.wrap_socket(plain) as secure:
            return secure.getpeercert(binary_form=True)


@pytest.mark.spec("O227", "O144")
def test_reload_makes_every_port_present_a_renewed_certificate(tmp_path: Path) -> None:
    """The certificate is reloaded even if the streaming configuration file is empty.

    A second reload with an empty key file fails, and the ports keep the renewed certificate.
    """
    authority, https, websocket, leaf = trustme.CA(), free_port(), free_port(), free_port()
    files = write_certificate(authority, tmp_path, "server", HOST)
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}'
    ports = (
        f'{name} {{ listen: "{HOST}:{port}", {tls} }}' for name, port in (("websocket", websocket), ("leaf", leaf))
    )
    (tmp_path / "nats.conf").write_text("\n".join((tls, f'https: "{HOST}:{https}"', *ports)))
    (tmp_path / "stan.conf").write_text("# placeholder")
    with ServerProcess(options=("-c", f"{tmp_path}/nats.conf", "-sc", f"{tmp_path}/stan.conf")) as server:
        write_certificate(authority, tmp_path, "server", HOST)
        renewed = ssl.PEM_cert_to_DER_cert(Path(files.cert).read_text())
        for outcome in ("Reloaded: certificates and keys", "Reload: can't use certificate"):
            os.kill(server.pid, signal.SIGHUP)
            server.wait_for_log(outcome)
            for port in (server.port, https, websocket, leaf):
                assert presented(port, has_greeting=port in (server.port, leaf)) == renewed, port
            Path(files.key).write_text("")


@pytest.mark.spec("O227")
def test_reload_changes_limits_although_the_tls_key_file_is_missing(tmp_path: Path) -> None:
    """The NATS settings are unchanged, so the embedded NATS server keeps the key that it has loaded."""
    files, made = write_certificate(trustme.CA(), tmp_path, "server", HOST), Configured(tmp_path / "stan.conf")
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}\n'
    made.write(tls)
    with made.server as server:
        Path(files.key).unlink()
        assert made.reload(tls + "streaming { limits { max_msgs: 5 } }").endswith("Reloaded: limits")
        assert "the NATS server keeps its certificates and keys" in server.log


@pytest.mark.spec("O890", "O891")
def test_work_queue_settings_are_reloaded_unless_contradictory(configured: Configured) -> None:
    text = 'streaming { limits { max_age: "1h", channels { jobs { refuse_when_full: true, %s } } } }'
    storez = f"{configured.server.monitoring_url}/streaming/storez"
    line = configured.reload(text % "single_active: true", "[ERR] STREAM: Reload: ")
    assert 'channel "jobs": refuse_when_full cannot be combined with the inherited max_age of 1h0m0s' in line
    assert "channels" not in page(storez)["limits"]
    assert configured.reload(text % 'max_age: "0s"').endswith("Reloaded: limits")
    assert page(storez)["limits"]["channels"]["jobs"]["refuse_when_full"] is True


@pytest.mark.spec("O227")
def test_reload_is_refused_if_a_misspelled_key_would_unprotect_a_work_queue(tmp_path: Path) -> None:
    made = Configured(tmp_path / "stan.conf")
    text = "streaming { limits { channels { jobs { %s: true }, other { %s: true } } } }"
    made.write(text % ("refuse_when_full", "remove_acked"))
    with made.server:
        line = made.reload(text % ("refuse_wen_full", "remove_acked"), "[ERR] STREAM: Reload: ")
        assert 'keeping the current settings, because refuse_when_full would be turned off for "jobs"' in line
        assert 'unknown key "refuse_wen_full"' in line
        assert made.reload(text % ("remove_acked", "remove_acked")).endswith("Reloaded: limits")


def wait_problems(server: ServerProcess, *kinds: str) -> None:
    """Wait until these are the server's only problems with certificates and connections."""

    def matches(status: dict) -> bool:
        listed = {problem["kind"] for problem in status["problems"]}
        return {kind for kind in listed if kind.startswith(("certificate_", "connections_"))} == set(kinds)

    wait_page(f"{server.monitoring_url}/streaming/statusz", matches, timeout_s=60)


@pytest.mark.slow
@pytest.mark.spec("O1100", "O1101", "O1102", "O1105")
def test_expiring_certificate_is_reported_until_a_complete_pair_is_loaded_automatically(tmp_path: Path) -> None:
    authority = trustme.CA()
    files = write_certificate(authority, tmp_path, "server", HOST, not_after=datetime.now(UTC) + timedelta(days=1))
    renewed = write_certificate(authority, tmp_path, "renewed", HOST)
    made = Configured(tmp_path / "stan.conf")
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}\n'
    tls += "authorization { user: alice, password: secret, timeout: 30 }\n"
    made.write(tls + "streaming { reload_certificates: true }")
    with made.server as server:
        old = presented(server.port, has_greeting=True)
        made.write(tls + "max_connections: 5000")

        Path(renewed.cert).replace(files.cert)
        wait_problems(server, "certificate_expiring", "certificate_not_loaded")
        assert presented(server.port, has_greeting=True) == old
        metrics = fetch(f"{server.monitoring_url}/metrics").text
        assert f'stan_certificate_expiring{{use="clients",kind="certificate",file="{files.cert}"}} 1\n' in metrics
        assert "\nstan_certificate_reload_failed 1\n" in metrics

        Path(renewed.key).replace(files.key)
        wait_problems(server)
        assert presented(server.port, has_greeting=True) == ssl.PEM_cert_to_DER_cert(Path(files.cert).read_text())
        assert page(f"{server.monitoring_url}/varz")["max_connections"] != 5000
        assert page(f"{server.monitoring_url}/varz")["auth_required"]
        assert "has been disconnected" not in server.log
        assert "\nstan_nats_reconnects_total 0\n" in fetch(f"{server.monitoring_url}/metrics").text


@pytest.mark.slow
@pytest.mark.spec("O1102")
def test_status_reports_a_route_certificate_without_client_auth(tmp_path: Path) -> None:
    files = write_certificate_for(tmp_path, ExtendedKeyUsageOID.SERVER_AUTH)
    made = Configured(tmp_path / "stan.conf")
    made.write(f'cluster {{ listen: "{HOST}:-1", tls {{ cert_file: "{files.cert}", key_file: "{files.key}" }} }}')
    with made.server as server:
        wait_problems(server, "certificate_lacks_client_auth")
        assert "lacks the extended key usage clientAuth" in server.log


@pytest.mark.slow
@pytest.mark.spec("O1102")
def test_server_starts_with_its_own_expired_certificate_and_reports_an_error(tmp_path: Path) -> None:
    files = write_certificate(trustme.CA(), tmp_path, "server", HOST, not_after=datetime(2020, 1, 1, tzinfo=UTC))
    made = Configured(tmp_path / "stan.conf")
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}'
    made.write(tls)
    error = f'[ERR] STREAM: The certificate in "{files.cert}" will be rejected: it expired at 2020-01-01T00:00:00Z'
    with made.server as server:
        wait_problems(server, "certificate_expiring")
        problems = page(f"{server.monitoring_url}/streaming/statusz")["problems"]
        assert [one["severity"] for one in problems if one["kind"] == "certificate_expiring"] == ["error"]
        assert server.log.count(error) == 1

        made.reload(tls)
        assert server.log.count(error) == 2

        write_certificate(trustme.CA(), tmp_path, "server", HOST)
        made.reload(tls)
        assert server.log.count("will be rejected") == 2


@pytest.mark.linux
@pytest.mark.spec("O227", "O1100")
@pytest.mark.parametrize("is_renewal", [False, pytest.param(True, marks=pytest.mark.full)])
def test_server_stops_while_nats_is_frozen_in_a_reload(tmp_path: Path, is_renewal: bool) -> None:
    files = write_certificate(trustme.CA(), tmp_path, "server", HOST)
    made = Configured(tmp_path / "stan.conf")
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}\n'
    made.write(tls + "streaming { reload_certificates: true }")
    with made.server as server:
        (nats_pid,) = map(int, Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split())
        config = Path(Path(f"/proc/{nats_pid}/cmdline").read_text().split("\0")[2])
        os.kill(nats_pid, signal.SIGSTOP)
        if is_renewal:
            write_certificate(trustme.CA(), tmp_path, "server", HOST)
        else:
            os.kill(server.pid, signal.SIGHUP)
        wait_until(config.exists, "the reload to begin", timeout_s=60)
        assert server.stop() == SIGTERM_STATUS
        assert not config.exists()


@pytest.mark.slow
@pytest.mark.spec("O1104")
def test_reaching_a_reloaded_max_connections_is_reported(configured: Configured) -> None:
    server = configured.server
    wait_page(f"{server.monitoring_url}/varz", lambda varz: varz["connections"] == 1)  # the lobby has closed
    configured.reload("max_connections: 1")
    wait_problems(server, "connections_low")
    assert re.search(r"gnatsd_varz_max_connections\{.*\} 1\n", fetch(f"{server.monitoring_url}/metrics").text)
