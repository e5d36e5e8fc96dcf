"""What `-t` reports about the defaults that have changed since the previous release."""

import json
import os
from pathlib import Path

import pytest

from server.cli import changed_defaults
from server.cli.evaluate import evaluate
from server.errors import OptionError
from stan_common.memory_budget import MIB, budget_for

pytestmark = pytest.mark.spec("O1540")

EXTERNAL = 'nats_server_url: "nats://127.0.0.1:1"'
MIRROR = 'jetstream { mirror: ["a.>"], prefix: "" }'
UNLIMITED = "store_limits { max_bytes: 0 }"
QUEUE = 'store_limits { max_bytes: 0, channels { "*.jobs": { remove_acked: true } } }'
SOURCE = 'jetstream { source: ["a=A"], refuse_publishes: true }'


@pytest.fixture(autouse=True)
def clean_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith("PG")]:
        monkeypatch.delenv(name)


def report(streaming: str, nats: str = "", *, memory_limit: int = 0) -> str:
    Path("stan.conf").write_text(f"streaming {{ {streaming} }}\n{nats}")
    options = evaluate({"c": "stan.conf"}, {}).options
    return "\n".join(changed_defaults.check(options, budget_for(memory_limit)))


def postgres(source: str) -> str:
    return report(f'store: sql, sql {{ driver: postgres, source: "dbname=nss {source}" }}')


def assert_reports(found: str, expected: str) -> None:
    """Assert that there is exactly one warning, which contains `expected`, or none if that is empty."""
    assert len(found.splitlines()) == bool(expected), found
    assert expected in found


@pytest.mark.parametrize(
    ("streaming", "nats", "expected"),
    [
        ("store: file, dir: data", "", ""),
        (EXTERNAL + ", tls { server_name: nats }", "", "tls.server_name requires TLS"),
        (EXTERNAL + ", tls { server_name: nats, insecure: true }", "", ""),
        (EXTERNAL + ", secure: true, tls { server_name: nats }", "", ""),
        ('nats_server_url: "tls://127.0.0.1:1", tls { server_name: nats }', "", ""),
        ("tls { server_name: nats }", "tls { cert_file: c, key_file: k }", ""),
        ('jetstream { source: ["a=A"] }', "", "refuse_publishes defaults to true"),
        ('jetstream { source: ["a=A"], refuse_publishes: false }', "", ""),
        (SOURCE + ", store_limits { channels { a: { refuse_when_full: true } } }", "", 'and a source ("a")'),
        (SOURCE + ", store_limits { channels { b: { refuse_when_full: true } } }", "", ""),
        ("jetstream { mirror: [a] }", "", "without jetstream.prefix"),
        (f"{EXTERNAL}, {UNLIMITED}, jetstream {{ mirror: [a] }}", "", ""),
        (MIRROR, "", ""),
        (MIRROR, "jetstream { max_file_store: 1100MB }", "max_file_store"),
        (MIRROR, 'jetstream { max_file: "1G" }', "max_file_store"),
        (MIRROR, "jetstream { max_file_store: 10GB }", ""),
        (MIRROR, "accounts { A { jetstream { max_file: 1100MB } } }", "max_file_store"),
        (f"{MIRROR}, {UNLIMITED}", "jetstream { max_file_store: 1MB }", ""),
        (f"{MIRROR}, {EXTERNAL}", "", "max_file_store"),
        (f"{MIRROR}, {QUEUE}", "", ""),
        (f"{MIRROR}, {QUEUE}, {EXTERNAL}", "", 'remove_acked ("a.jobs")'),
        (f"{MIRROR}, {QUEUE}", "server_name: a, cluster { port: 6222 }", 'remove_acked ("a.jobs")'),
    ],
)
def test_only_affected_settings_are_reported(streaming: str, nats: str, expected: str) -> None:
    assert_reports(report(streaming, nats), expected)


def test_server_name_is_an_error_if_the_embedded_server_has_no_tls() -> None:
    with pytest.raises(OptionError, match="remove server_name"):
        report("tls { server_name: nats }")


@pytest.mark.parametrize(
    ("limit_mib", "streaming", "nats", "expected"),
    [
        (256, "", "", "max_pending is 64 MiB instead of 96 MiB"),
        (576, "", "", "max_pending is 144 MiB instead of 256 MiB"),
        (100, "", "", ""),
        (1024, "", "", ""),
        (256, "", "max_pending: 96MB", ""),
        (256, "", "max_payload: 32MB", ""),
        (256, EXTERNAL, "", ""),
    ],
)
def test_smaller_max_pending_is_reported(limit_mib: int, streaming: str, nats: str, expected: str) -> None:
    assert_reports(report(streaming, nats, memory_limit=limit_mib * MIB), expected)


def test_stream_that_no_mirror_has_created_affects_backups() -> None:
    stream = Path("data/jetstream/jetstream/$G/streams/own")
    stream.mkdir(parents=True)
    (stream / "meta.inf").write_text(json.dumps({"name": "own"}))
    assert_reports(report("store: file, dir: data", "jetstream: true"), "--without-streams")


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("sslrootcert=missing", 'sslrootcert "missing" cannot be read'),
        ("sslmode=verify-full sslcrl=missing", 'sslcrl "missing" cannot be read'),
        ("sslcrl=missing", "set sslrootcert or sslmode=verify-full"),
    ],
)
def test_certificate_check_that_postgres_used_to_skip_is_an_error(source: str, error: str) -> None:
    with pytest.raises(OptionError, match=error):
        postgres(source)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("", ""),
        ("sslmode=disable sslrootcert=missing", ""),
        ("sslmode=verify-full", ""),
        ("sslmode=verify-full sslrootcert=missing", "cannot be tested"),
        ("sslmode=verify-full sslrootcert=private", ""),
        ("sslrootcert=private", "does not start unless it can read sslrootcert"),
        ("service=unknown", "cannot be checked here"),
        ("service=plain", ""),
        ("service=strict", "sslmode=verify-full instead of require"),
        ("service=strict sslmode=require", ""),
        ("service=open", "sslmode=disable instead of require"),
    ],
)
def test_postgres_settings_that_may_now_differ_cause_a_warning(source: str, expected: str) -> None:
    Path("private").touch(0o600)
    Path(".pg_service.conf").write_text("[plain]\nport=1\n[strict]\nsslmode=verify-full\n[open]\nsslmode=disable\n")
    assert_reports(postgres(source), expected)


def test_host_of_the_service_in_the_environment_causes_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    Path(".pg_service.conf").write_text("[other]\nhost=127.0.0.2\n")
    monkeypatch.setenv("PGSERVICE", "other")
    assert_reports(postgres(""), '"127.0.0.2" instead of localhost')
    assert_reports(postgres("host=localhost"), "")


def test_gssencmode_in_the_environment_causes_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PGGSSENCMODE", "require")
    assert_reports(postgres(""), "gssencmode=require")
    assert_reports(postgres("gssencmode=require"), "")
