"""Tests that `-t` warns of a change in this release only if the configuration is affected."""

from pathlib import Path

import pytest

from server.cli import changed_defaults
from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse

CAS, PAM, PURGED, BATCHES, HELD = "system's CAs", "PAM or IAM", "is purged", "NATS 2.12", "holds a moved durable's"

EXTERNAL = "-ns nats://127.0.0.1:1"
HTTPS = 'https_port: 8222, tls { cert_file: "cert.pem", key_file: "key.pem" }'
MYSQL = "-st SQL -sql_driver mysql -sql_source user@tcp(127.0.0.1)/stan"
POSTGRES = "-st SQL -sql_driver postgres -sql_source postgres://user@127.0.0.1/stan"
QUEUE = 'store_limits { channels { "jobs.eu" { remove_acked: true } } }'


@pytest.mark.spec("O1540")
@pytest.mark.parametrize(
    ("line", "text", "expected"),
    [
        ("", "", []),
        (EXTERNAL, "", []),
        ("-ns tls://127.0.0.1:1", "", [CAS]),
        ("-ns tls://127.0.0.1:1 -tls_client_cacert ca.pem", "", []),
        ("", HTTPS, ["monitoring port"]),
        (EXTERNAL, HTTPS, []),
        (MYSQL, "", [PAM]),
        (f"{MYSQL}?tls=true&allowCleartextPasswords=true", "", [CAS]),
        (POSTGRES, "", []),
        (f"{POSTGRES}?sslmode=verify-full", "", [CAS]),
        (f"{POSTGRES}?sslmode=verify-full&sslrootcert=ca.pem", "", []),
        ("", f'streaming {{ jetstream {{ mirror: ["orders.>"] }}, {QUEUE} }}', [PURGED]),
        (EXTERNAL, f'streaming {{ jetstream {{ mirror: ["jobs.>"] }}, {QUEUE} }}', [PURGED, BATCHES, HELD]),
        (EXTERNAL, f'streaming {{ jetstream {{ source: ["jobs.eu=JOBS"] }}, {QUEUE} }}', [HELD]),
    ],
)
def test_warnings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, text: str, expected: list[str]) -> None:
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    path = tmp_path / "stan.conf"
    path.write_text(text or "port: 4222")
    options = evaluate(parse(["-c", str(path), *line.split()], FLAGS).given, {}).options

    found = list(changed_defaults.warnings(options))

    assert len(found) == len(expected), found
    assert all(part in warning for part, warning in zip(expected, found, strict=True)), found
