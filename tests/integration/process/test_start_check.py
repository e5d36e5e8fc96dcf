"""Compares the verdicts of `-t` and of a reload with real starts (O622)."""

import json
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from server.cli import signal_command
from server.cli.evaluate import evaluate
from server.cluster.ft.group import STANDBY_LINE
from server.errors import ConfigError
from server.nats.pem_files import read_all
from server.node.reload.own_certificates import check_replacements
from server.node.trial_login import login_error
from tests.integration.process.start_edits import EDITS, NO_LOGIN, NO_SUBJECT, Base, Edit, cluster, users
from tests.support.network.certificates import write_certificate, write_certificate_for
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.network.raw_nats import NoRespondersError
from tests.support.servers.failed_starts import exit_status
from tests.support.servers.import_recorder import COMMAND, IS_RECORDING, late_imports
from tests.support.servers.installation import ConfiguredServer, Installation
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import READY_TEXT
from tests.support.servers.warm_python import run

pytestmark = [pytest.mark.linux, pytest.mark.spec("O622")]

Capture = pytest.CaptureFixture[str]

DENIED = "Permissions Violation for Subscription"


@pytest.fixture(scope="module")
def external() -> Iterator[NatsProcess]:
    with NatsProcess() as nats:
        yield nats


def install(base: Base, home: Path, external: NatsProcess | None = None) -> Installation:
    installation = Installation(home)
    if base is Base.SECURE:
        installation.require_tls()
        installation.nats |= {"no_auth_user": "app", "authorization": users()}
        installation.streaming |= {"encryption_key": "first", "user": "stan", "password": "secret"}
    elif base is Base.CLUSTER:
        installation.streaming["cluster"] = cluster()
    elif base is Base.STANDBY:
        installation.streaming |= {"ft_group": "pair", "nats_server_url": f'"{external.url}"'}
    installation.save()
    return installation


def reload(server: ConfiguredServer, capfd: Capture) -> tuple[int, str]:
    status = signal_command.run(f"reload={server.pid}")
    return status, capfd.readouterr().err


def files_of(home: Path) -> dict[Path, tuple[int, int]]:
    return {path: ((status := path.stat()).st_mtime_ns, status.st_size) for path in (home, *home.rglob("*"))}


def starts(server: ConfiguredServer) -> bool:
    """Start the server, and return whether it becomes ready. It may also exit, or wait for a denied subscription."""
    server.spawn()

    def has_logged(text: str) -> bool:
        return any(text in line for line in server.lines)

    wait_until(lambda: has_logged(READY_TEXT) or has_logged(DENIED) or not server.is_running, "the start's outcome")
    assert server.is_running or server.wait_end() == 1, server.log
    return has_logged(READY_TEXT)


def serves(installation: Installation, port: int) -> bool:
    with suppress(NoRespondersError):  # the server reconnects if its own password has changed
        assert installation.publish(port) == ""
        return True
    return False


def apply(edit: Edit, installation: Installation) -> None:
    installation.streaming |= edit.streaming
    installation.nats |= edit.nats
    installation.save()
    edit.files(installation)


CASES = [
    pytest.param(edit, base, id=f"{edit.name}-{base.name}", marks=[] if base in edit.routine else [pytest.mark.full])
    for edit in EDITS
    for base in edit.bases
]


@pytest.mark.parametrize(("edit", "base"), CASES)
def test_check_and_reload_predict_the_start(
    edit: Edit, base: Base, external: NatsProcess, tmp_path: Path, capfd: Capture
) -> None:
    installation = install(base, tmp_path, external)
    server = ConfiguredServer(directory=tmp_path, nats_url=external.url if base is Base.STANDBY else None)
    port = external.port if base is Base.STANDBY else server.port
    reloads = []

    with ExitStack() as running:
        running.callback(server.stop)
        if base is Base.STANDBY:
            active = running.enter_context(ConfiguredServer(directory=tmp_path, nats_url=external.url))
            server.spawn()
            server.wait_for_log(STANDBY_LINE)
        else:
            server.start()

        if not edit.needs_stop:
            apply(edit, installation)
            reloads.append(reload(server, capfd))
            # Only the first reload fails for a change that needs a restart, so the second must find out more.
            if "not applied" in reloads[0][1] and not edit.needs_key:
                reloads.append(reload(server, capfd))

        # The server still serves after any reload.
        if base is Base.STANDBY:
            active.stop()
            server.wait_ready()
        wait_until(lambda: serves(installation, port), "a publish", server)

    if edit.needs_stop:
        apply(edit, installation)
    server.options = edit.flags

    # The check changes no file.
    before = files_of(tmp_path)
    checked = run("server", [*server.arguments(), *server.options, "-t"])
    assert files_of(tmp_path) == before
    assert (checked.returncode, edit.error in checked.stderr) == (int(bool(edit.error)), True), checked.stderr

    # It succeeds exactly if the server starts, and a reload succeeds only then.
    try:
        has_started = starts(server)
    finally:
        server.stop()
    assert has_started == (checked.returncode == 0), server.log
    assert has_started or all(status == 1 for status, _ in reloads), reloads


def is_admitted(port: int) -> bool:
    with socket.create_connection((HOST, port)) as connection, connection.makefile("rb") as lines:
        lines.readline()
        connection.sendall(b'CONNECT {"user": "app", "pass": "secret", "verbose": true}\r\n')
        return lines.readline() == b"+OK\r\n"


def test_user_is_revoked_although_the_next_start_would_fail(tmp_path: Path, capfd: Capture) -> None:
    installation = install(Base.PLAIN, tmp_path)
    (tmp_path / "run").mkdir()
    installation.nats |= {"pid_file": '"@/run/stan.pid"', "authorization": users()}
    installation.streaming |= {"user": "stan", "password": "secret"}
    installation.save()

    with ConfiguredServer(directory=tmp_path) as server:
        assert is_admitted(server.port)
        (tmp_path / "run").rename(tmp_path / "gone")
        installation.nats["authorization"] = users().replace("user: app", "user: successor")
        installation.save()
        status, output = reload(server, capfd)

        assert status == 1
        assert f'the next start would fail: "{tmp_path}/run/stan.pid" cannot be written' in output
        assert not is_admitted(server.port)


def test_user_is_revoked_although_a_mirror_lacks_its_permissions(tmp_path: Path, capfd: Capture) -> None:
    installation = install(Base.PLAIN, tmp_path)
    authorization = users('permissions { publish { deny: "$JS.API.>" } }')
    installation.nats["authorization"] = authorization
    installation.streaming |= {"user": "stan", "password": "secret", "jetstream": "{ mirror: [orders] }"}
    installation.save()

    with ConfiguredServer(directory=tmp_path) as server:
        installation.nats["authorization"] = authorization.replace("user: app", "user: successor")
        installation.save()
        status, output = reload(server, capfd)

        assert (status, "$JS.API.STREAM.INFO.orders" in output) == (1, True), output
        assert not is_admitted(server.port)


EXPIRED = datetime(2020, 1, 1, tzinfo=UTC)


def test_reload_keeps_a_valid_certificate_instead_of_an_expired_one(tmp_path: Path, capfd: Capture) -> None:
    installation = install(Base.PLAIN, tmp_path)
    installation.issue()
    installation.nats["tls"] = '{ cert_file: "@/tls.crt", key_file: "@/tls.key", timeout: 30 }'
    installation.save()

    with ConfiguredServer(directory=tmp_path) as server:
        for name in ("tls", "renamed"):
            files = write_certificate(installation.authority, tmp_path, name, HOST, not_after=EXPIRED)
            installation.nats["tls"] = f'{{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}'
            installation.save()
            status, output = reload(server, capfd)

            assert status == 1
            assert f'no setting has changed: the certificate in "{files.cert}" expired' in output
            assert installation.publish(server.port) == ""


@pytest.mark.parametrize(("early_by", "is_refused"), [(timedelta(minutes=4), False), (timedelta(hours=1), True)])
def test_new_certificate_may_come_from_a_clock_that_is_slightly_ahead(
    tmp_path: Path, early_by: timedelta, is_refused: bool
) -> None:
    installation = install(Base.PLAIN, tmp_path)
    files = write_certificate(installation.authority, tmp_path, "tls", HOST)
    installation.nats["tls"] = f'{{ cert_file: "{files.cert}", key_file: "{files.key}" }}'
    installation.save()
    options = evaluate({"c": str(tmp_path / "stan.conf")}, {}).options
    loaded = read_all([files.cert])

    write_certificate(installation.authority, tmp_path, "tls", HOST, not_before=datetime.now(UTC) + early_by)
    with pytest.raises(ConfigError, match="is not valid before") if is_refused else nullcontext():
        check_replacements(options, loaded, options)


def test_user_is_revoked_although_the_loaded_certificate_has_expired(tmp_path: Path, capfd: Capture) -> None:
    installation = install(Base.PLAIN, tmp_path)
    files = write_certificate(installation.authority, tmp_path, "tls", HOST, not_after=EXPIRED)
    tls = f'{{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 30 }}'
    installation.nats |= {"tls": tls, "allow_non_tls": "true", "authorization": users()}
    installation.streaming |= {"user": "stan", "password": "secret"}
    installation.save()

    with ConfiguredServer(directory=tmp_path) as server:
        assert is_admitted(server.port)
        installation.nats["authorization"] = users().replace("user: app", "user: successor")
        installation.save()
        status, output = reload(server, capfd)

        assert (status, "will be rejected: it expired" in output) == (1, True), output
        assert not is_admitted(server.port)


@pytest.mark.parametrize(
    ("jetstream", "allowed", "denied"),
    [
        ("mirror: [orders]", ["orders"], "$JS.API.STREAM.INFO.orders"),
        ('mirror: ["orders.>"]', ["orders.>", "$JS.API.STREAM.INFO.orders-eu"], ""),
        ('source: ["orders=ORDERS"]', [], "$JS.API.STREAM.INFO.ORDERS"),
        ('mirror: [orders], prefix: "js."', ["$JS.API.>", "orders"], "js.orders"),
        ('mirror: [orders, "jobs.>"], source: ["a=A"], prefix: "js."', ["$JS.API.>", "js.orders", "js.jobs.eu"], ""),
        ('mirror: [orders], url: "nats://127.0.0.1:1"', [], ""),
    ],
)
def test_trial_login_tries_the_subjects_of_mirrors_and_sources(
    tmp_path: Path, jetstream: str, allowed: list[str], denied: str
) -> None:
    installation = install(Base.PLAIN, tmp_path)
    installation.nats["authorization"] = users(f"permissions {{ publish: {json.dumps(['_INBOX.>', *allowed])} }}")
    installation.streaming |= {"user": "stan", "password": "secret", "jetstream": f"{{ {jetstream} }}"}
    installation.save()

    error = login_error(evaluate({"c": str(tmp_path / "stan.conf")}, {}).options)
    assert (bool(error), denied in error) == (bool(denied), True), error


def test_refused_login_over_tls_logs_nothing(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    installation = install(Base.SECURE, tmp_path)
    installation.streaming["password"] = "wrong"
    installation.save()

    assert NO_LOGIN in login_error(evaluate({"c": str(tmp_path / "stan.conf")}, {}).options)
    assert caplog.messages == []


def test_check_fails_if_the_server_could_not_reply(tmp_path: Path) -> None:
    """Such a server becomes ready, but no client can connect."""
    installation = install(Base.SECURE, tmp_path)
    installation.nats["authorization"] = users('permissions { publish: "_STAN.>" }')
    installation.save()

    checked = run("server", ["-c", str(tmp_path / "stan.conf"), "-t"])
    assert (checked.returncode, NO_SUBJECT in checked.stderr) == (1, True), checked.stderr


@pytest.mark.spec("O227")
def test_max_payload_takes_effect_only_at_a_restart(tmp_path: Path, capfd: Capture) -> None:
    installation = install(Base.PLAIN, tmp_path)
    with ConfiguredServer(directory=tmp_path) as server:
        installation.nats["max_payload"] = "8MB"
        installation.save()
        status, output = reload(server, capfd)
        assert (status, "not applied: max_payload" in output) == (1, True), output

        server.restart()
        assert installation.publish(server.port, data=bytes(2 << 20)) == ""


@pytest.mark.spec("O1101", "O1541")
def test_automatic_renewal_keeps_a_certificate_that_admits_the_server_and_imports_nothing(tmp_path: Path) -> None:
    installation = install(Base.SECURE, tmp_path)
    installation.streaming["reload_certificates"] = "true"
    installation.save()

    with ConfiguredServer(directory=tmp_path, command=COMMAND) as server:
        server.wait_for_log(IS_RECORDING)
        installation.issue(ExtendedKeyUsageOID.SERVER_AUTH)
        server.wait_for_log(NO_LOGIN)
        assert installation.publish(server.port) == ""
    assert late_imports(server) == []


@pytest.mark.slow
@pytest.mark.spec("O1101")
def test_automatic_renewal_replaces_an_expiring_certificate_although_a_new_login_would_fail(tmp_path: Path) -> None:
    installation = install(Base.SECURE, tmp_path)
    write_certificate(installation.authority, tmp_path, "tls", HOST, not_after=datetime.now(UTC) + timedelta(days=1))
    installation.streaming["reload_certificates"] = "true"
    installation.save()

    with ConfiguredServer(directory=tmp_path) as server:
        installation.issue(ExtendedKeyUsageOID.SERVER_AUTH)
        server.wait_for_log(NO_LOGIN)
        server.wait_for_log("Loaded renewed certificates for NATS")
        assert installation.publish(server.port) == ""


@pytest.mark.spec("O1102")
def test_reload_only_warns_of_a_route_certificate_without_client_auth(tmp_path: Path, capfd: Capture) -> None:
    """Such a node still accepts routes, so the hook that renews its certificate must not fail."""
    installation = install(Base.PLAIN, tmp_path)
    files = write_certificate_for(tmp_path, ExtendedKeyUsageOID.SERVER_AUTH)
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}" }}'
    installation.nats["cluster"] = f'{{ listen: "{HOST}:-1", {tls} }}'
    installation.save()

    with ConfiguredServer(directory=tmp_path) as server:
        status, output = reload(server, capfd)
    assert (status, "lacks the extended key usage clientAuth" in output) == (0, True), output


def test_check_fails_under_python_with_optimization() -> None:
    status, output = exit_status([sys.executable, "-O", "-m", "server", "-t"])
    assert (status, "refusing to run under python -O" in output) == (1, True), output
