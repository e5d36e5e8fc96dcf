"""The configuration check (`-t`), with the real nats-server (O622)."""

import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography.x509 import ExtendedKeyUsageOID

from server.cli.check_command import run
from server.cli.evaluate import evaluate
from store.lmdb import compression
from tests.support.network.certificates import write_certificate, write_certificate_for
from tests.support.network.ports import HOST
from tests.support.original.store import OriginalStore
from tests.unit.server.config.nats_judge import judge


def check(text: str, directory: Path) -> int:
    path = directory / "stan.conf"
    path.write_text(text)
    return run(evaluate({"c": str(path)}, {}), as_json=False)


@pytest.mark.spec("O622")
@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("no_auth_user: ann", 'no_auth_user: "ann" present, but users/nkeys are not defined'),
        ("system_account: SYS", "error resolving system account"),
        (
            'lame_duck_duration: "30s"\nlame_duck_grace_period: "1m"',
            "lame duck grace period (1m0s) should be strictly lower",
        ),
        ("websocket { port: 8080 }", "websocket requires TLS configuration"),
        ("gateway { port: 7222 }", "gateway has no name"),
        ("jetstream: true\ncluster { port: 6222 }", "jetstream cluster requires `server_name` to be set"),
    ],
)
def test_config_check_detects_settings_that_nats_server_rejects_only_at_startup(
    text: str, error: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """`nats-server -t` accepts each of these settings."""
    assert judge(text, tmp_path).is_accepted
    assert check(text, tmp_path) == 1
    assert error in capfd.readouterr().err


@pytest.mark.spec("O622")
@pytest.mark.parametrize("keys", ['credentials: "{}"', 'nkey_seed_file: "{}"', 'tls {{ client_ca: "{}" }}'])
def test_missing_tls_and_credential_files_are_an_error(
    keys: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    missing = tmp_path / "missing"
    assert check(f"streaming {{ {keys.format(missing)} }}", tmp_path) == 1
    assert f'"{missing}" cannot be read' in capfd.readouterr().err


@pytest.mark.spec("O1102")
@pytest.mark.parametrize(
    ("first_hour", "last_hour", "reason"),
    [(-9, -1, "expired at {end}, and was valid from {start}"), (1, 9, "is not valid before {start}"), (-1, 1, "")],
)
@pytest.mark.parametrize("listener", ["{tls}", "cluster {{ port: 6222, {tls} }}"])
def test_certificate_outside_its_dates_causes_a_warning(first_hour, last_hour, reason, listener, tmp_path, capfd):
    start, end = (datetime.now(UTC) + timedelta(hours=hours) for hours in (first_hour, last_hour))
    files = write_certificate(trustme.CA(), tmp_path, "server", HOST, not_before=start, not_after=end)
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}" }}'
    assert check(listener.format(tls=tls), tmp_path) == 0

    warnings = [line for line in capfd.readouterr().err.splitlines() if "warning" in line]
    reason = reason.format(start=f"{start:%Y-%m-%dT%H:%M:%SZ}", end=f"{end:%Y-%m-%dT%H:%M:%SZ}")
    assert len(warnings) == bool(reason)
    assert all(f'The certificate in "{files.cert}" will be rejected: it {reason}' in line for line in warnings)


@pytest.mark.spec("O1102")
@pytest.mark.parametrize(("listener", "warnings"), [("{tls}", 0), ("cluster {{ port: 6222, {tls} }}", 1)])
def test_route_certificate_without_client_auth_causes_a_warning(listener, warnings, tmp_path, capfd):
    files = write_certificate_for(tmp_path, ExtendedKeyUsageOID.SERVER_AUTH)
    tls = f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}" }}'
    assert check(listener.format(tls=tls), tmp_path) == 0
    assert capfd.readouterr().err.count("lacks the extended key usage clientAuth") == warnings


@pytest.mark.spec("O823")
@pytest.mark.parametrize(
    ("directory", "name", "warnings"), [("original", "", 1), ("original", "name: bus", 0), ("new", "", 0)]
)
def test_unnamed_nats_cluster_causes_a_warning_before_a_takeover(directory, name, warnings, tmp_path, capfd):
    OriginalStore(tmp_path / "original").channel("foo").slice(1, seqs=range(1, 4))
    streaming = f'streaming {{ store: file, dir: "{tmp_path / directory}", ft_group: g }}'
    assert check(f"cluster {{ port: 6222\n{name} }}\n{streaming}", tmp_path) == 0
    assert capfd.readouterr().err.count("the NATS cluster has no name") == warnings


@pytest.mark.spec("O622")
def test_config_check_uses_no_port_and_creates_no_file(tmp_path: Path) -> None:
    """It must be safe to check the configuration of a running server."""
    with socket.create_server((HOST, 0)) as taken:
        port = taken.getsockname()[1]
        text = (
            f'listen: "{HOST}:{port}"\nprof_port: {port}\nserver_name: a\njetstream {{ store_dir: "{tmp_path}/js" }}\n'
            f'cluster {{ listen: "{HOST}:{port}", routes: ["nats://{HOST}:{port}"] }}'
        )
        assert check(text, tmp_path) == 0
        taken.setblocking(False)
        with pytest.raises(BlockingIOError):
            taken.accept()
    assert [path.name for path in tmp_path.iterdir()] == ["stan.conf"]


@pytest.mark.spec("O946")
def test_archive_script_without_its_interpreter_causes_only_a_warning(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    script = tmp_path / "archive"
    script.write_text("#!/missing/sh\n")
    script.chmod(0o700)
    assert check(f'streaming {{ store: file, dir: "{tmp_path}", file {{ slice_script: "{script}" }} }}', tmp_path) == 0
    assert f'warning: archive script "{script}" cannot run: its interpreter "/missing/sh"' in capfd.readouterr().err


@pytest.mark.spec("O1170")
@pytest.mark.parametrize(
    ("store", "compress", "has_zstd", "status"),
    [("file", True, False, 1), ("file", True, True, 0), ("file", False, False, 0), ("memory", True, False, 0)],
)
@pytest.mark.parametrize("directory", ["new", "original"])
def test_compression_without_zstd_is_an_error(
    store, compress, has_zstd, status, directory, tmp_path, capfd, monkeypatch
):
    OriginalStore(tmp_path / "original").channel("foo").slice(1, seqs=range(1, 4))
    if not has_zstd:
        compression.load_zstd.cache_clear()
        monkeypatch.setattr(compression, "import_module", lambda _name: __import__("missing_zstd"))

    text = f'streaming {{ store: {store}, dir: "{tmp_path / directory}", file {{ compress: {compress} }} }}'
    assert check(text, tmp_path) == status
    assert capfd.readouterr().err.count("compressed messages need") == status


@pytest.mark.spec("O681")
@pytest.mark.parametrize(
    ("text", "status"),
    [
        ('store_limits { channels { "audit.>": { max_mgs: 5000 } } }', 1),
        ("store_limits { max_byts: 5000 }", 1),
        ("store_limits { chanels { audit { max_msgs: 5000 } } }", 1),
        ("store_limits { audit { max_msgs: 5000 } }", 1),
        ("store_limit { max_msgs: 5000 }", 1),
        ("max_msgs: 5000", 1),
        ("store_limits { junk: 1 }", 0),
        ("store_limits { max_mgs: 5000, max_msgs: $max_mgs }", 0),
        ("hb_intervl: 1", 0),
    ],
)
def test_mistyped_limit_fails_but_other_unknown_keys_do_not(
    text: str, status: int, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "stan.conf"
    config.write_text(f'streaming {{ nats_server_url: "nats://127.0.0.1:1", {text} }}')
    assert run(evaluate({"c": str(config)}, {}), as_json=False) == status
    assert ("correct or remove the key" in capfd.readouterr().err) == bool(status)


@pytest.mark.spec("O1307", "O1309")
@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("streaming { jetstream { mirror: [a] } }", "name a persistent directory with --store_dir"),
        (
            "streaming { dir: data, jetstream { mirror: [a] } }, server_name: a, cluster { port: 6222 }",
            "but has no routes",
        ),
    ],
)
def test_config_check_refuses_a_mirror_that_cannot_start(
    text: str, error: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert check(text, tmp_path) == 1
    assert error in capfd.readouterr().err


@pytest.mark.spec("O1308")
def test_streams_of_a_missing_account_are_an_error(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    stream = tmp_path / "jetstream" / "$G" / "streams" / "s"
    stream.mkdir(parents=True)
    (stream / "meta.inf").touch()
    assert check(f'jetstream {{ store_dir: "{tmp_path}" }}, accounts {{ SHOP {{}} }}', tmp_path) == 1
    assert 'has streams (1) of the account "$G"' in capfd.readouterr().err
