"""TLS between this server and the database, as configured in the data source."""

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from store.errors import DatabaseUnreachableError
from store.sql.database import Database
from store.sql.libpq import connection_arguments
from store.sql.source import parse_source
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.ports import HOST
from tests.support.stores.databases import shared_server

pytestmark = pytest.mark.slow

MYSQL_CIPHER = "SHOW SESSION STATUS LIKE 'Ssl_cipher'"
POSTGRES_CIPHER = "SELECT pid, COALESCE(cipher, '') FROM pg_stat_ssl WHERE pid=pg_backend_pid()"


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    """Return the CA that issues the servers' certificates."""
    return trustme.CA()


@pytest.fixture(scope="module")
def authority_file(authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return the path of the CA's certificate."""
    return write_authority(authority, tmp_path_factory.mktemp("authority") / "ca.pem")


@pytest.fixture
def mysql(authority: trustme.CA) -> Iterator[str]:
    """Yield the data source of a MariaDB server with TLS."""
    server = shared_server("mysql")
    files = write_certificate(authority, server.folder, "tls", HOST)
    for file in files:
        server.give(Path(file))
    with server.with_options(f"--ssl-cert={files.cert}", f"--ssl-key={files.key}"):
        yield server.created()


@pytest.fixture
def postgres(authority: trustme.CA) -> Iterator[str]:
    """Yield the data source, without `sslmode`, of a PostgreSQL server with TLS."""
    server = shared_server("postgres")
    files = write_certificate(authority, server.folder, "tls", HOST)
    ca = write_authority(authority, server.folder / "ca.pem")
    for file in (*files, ca):
        server.give(Path(file))
    with server.with_options("ssl=on", f"ssl_cert_file={files.cert}", f"ssl_key_file={files.key}", f"ssl_ca_file={ca}"):
        yield server.created().replace(" sslmode=disable", "")


def cipher(driver: str, text: str) -> object:
    """Return the TLS cipher of a connection, or an empty string without TLS."""
    database = Database.connect(parse_source(driver, text))
    with database.transaction() as connection:
        ((_, found),) = connection.rows(MYSQL_CIPHER if driver == "mysql" else POSTGRES_CIPHER)
    database.close()
    return found


@pytest.mark.spec("O563")
def test_mysql_uses_tls_as_configured(mysql: str, authority_file: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only `tls=true` verifies the certificate, against the system's CAs."""
    assert cipher("mysql", mysql) == ""
    assert cipher("mysql", f"{mysql}?tls=skip-verify") != ""
    assert cipher("mysql", f"{mysql}?tls=preferred") != ""
    with pytest.raises(DatabaseUnreachableError, match="certificate verify failed"):
        cipher("mysql", f"{mysql}?tls=true")
    monkeypatch.setenv("SSL_CERT_FILE", authority_file)
    assert cipher("mysql", f"{mysql}?tls=true") != ""
    with pytest.raises(DatabaseUnreachableError, match=r"doesn't match|is not valid for"):
        cipher("mysql", f"{mysql.replace(HOST, 'localhost')}?tls=true")


@pytest.mark.spec("O564")
def test_postgres_requires_tls_by_default_and_verifies_on_request(
    postgres: str, authority_file: str, tmp_path: Path
) -> None:
    assert cipher("postgres", postgres) != ""
    assert cipher("postgres", f"{postgres} sslmode=disable") == ""
    assert cipher("postgres", f"{postgres} sslmode=verify-full sslrootcert={authority_file}") != ""
    other = write_authority(trustme.CA(), tmp_path / "other.pem")
    with pytest.raises(DatabaseUnreachableError, match="certificate verify failed"):
        cipher("postgres", f"{postgres} sslmode=verify-ca sslrootcert={other}")


@pytest.mark.spec("O563", "O564")
def test_required_tls_never_falls_back_to_plain_text() -> None:
    mysql, postgres = shared_server("mysql").created(), shared_server("postgres").created()
    assert cipher("mysql", f"{mysql}?tls=preferred") == ""
    for mode in ("true", "skip-verify"):
        with pytest.raises(DatabaseUnreachableError, match="SSL is required"):
            cipher("mysql", f"{mysql}?tls={mode}")
    with pytest.raises(DatabaseUnreachableError, match="server does not support SSL"):
        cipher("postgres", postgres.replace(" sslmode=disable", ""))


def test_postgres_sources_in_the_manual_work_without_tls() -> None:
    page = (Path(__file__).parents[4] / "docs/operate/sql.md").read_text(encoding="utf-8")
    source = shared_server("postgres").created().replace(" sslmode=disable", "")
    parameters = re.findall(r'"host=db user=nss password=secret dbname=nss_db([^"]*)"', page)
    assert [cipher("postgres", source + rest) for rest in parameters] == ["", ""]


@pytest.fixture
def home(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Yield an empty `~/.postgresql` in a home directory that any user can reach. No variable names a CA."""
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    with tempfile.TemporaryDirectory() as directory:
        monkeypatch.setenv("HOME", directory)
        (files := Path(directory, ".postgresql")).mkdir()
        yield files


@pytest.fixture
def trust(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Return a function that makes a file the system's list of CAs."""
    return lambda file: monkeypatch.setattr("stan_common.tls.CA_BUNDLES", (file,))


def assert_refused(source: str, reason: str = "certificate verify failed") -> None:
    with pytest.raises(DatabaseUnreachableError, match=reason):
        cipher("postgres", source)


@pytest.mark.spec("O564")
def test_postgres_verifies_with_the_systems_cas_unless_another_is_named(
    postgres: str, authority_file: str, home: Path, trust, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = write_authority(trustme.CA(), home / "other.pem")
    verifying = ("sslmode=verify-full", "sslmode=verify-ca", "sslrootcert=system")
    trust(authority_file)
    for parameters in (*verifying, "sslmode=verify-full sslrootcert=system"):
        assert cipher("postgres", f"{postgres} {parameters}") != ""
        assert_refused(f"{postgres} {parameters} host=localhost", "does not match host name")
    assert_refused(f"{postgres} sslmode=require sslrootcert=system", "weak sslmode")

    full = f"{postgres} sslmode=verify-full"
    assert_refused(f"{full} sslrootcert={other}")
    assert_refused(f"{full} sslrootcert={home}/missing.pem", "missing.pem. cannot be read: No such file")
    (home / "services").write_text(f"[nss]\nsslrootcert={other}\n")
    for variables in ({"PGSSLROOTCERT": other}, {"PGSERVICEFILE": f"{home}/services", "PGSERVICE": "nss"}):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            assert_refused(full)
    default = Path(shutil.copy(other, home / "root.crt"))
    assert_refused(full)
    default.unlink()

    trust(other)
    for parameters in verifying:
        assert_refused(f"{postgres} {parameters}")
    for parameters in ("", "sslmode=require", "sslmode=''"):
        assert cipher("postgres", f"{postgres} {parameters}") != ""
    monkeypatch.setenv("SSL_CERT_FILE", authority_file)
    assert cipher("postgres", full) != ""
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    assert_refused(f"{postgres} host=localhost", "does not match host name")


@contextlib.contextmanager
def hidden(directory: Path) -> Iterator[None]:
    """Deny this process access to the directory, as systemd's ProtectHome does. Root must become another user."""
    user = os.geteuid()
    directory.chmod(0)
    os.seteuid(user or 65534)
    try:
        yield
    finally:
        os.seteuid(user)
        directory.chmod(0o700)


@pytest.mark.spec("O564")
def test_postgres_uses_a_client_certificate_in_the_home_directory_only_if_it_can_look_there(
    postgres: str, authority: trustme.CA, home: Path
) -> None:
    def client_name() -> object:
        database = Database.connect(parse_source("postgres", postgres))
        with contextlib.closing(database), database.transaction() as connection:
            return connection.rows("SELECT client_dn FROM pg_stat_ssl WHERE pid=pg_backend_pid()")[0][0]

    certificate = authority.issue_cert("nss", common_name="nss")
    certificate.cert_chain_pems[0].write_to_path(home / "postgresql.crt")
    certificate.private_key_pem.write_to_path(home / "postgresql.key")
    (home / "postgresql.key").chmod(0o600)
    assert "CN=nss" in str(client_name())
    with hidden(home.parent):
        assert client_name() is None
        assert_refused(f"{postgres} sslcert={home}/postgresql.crt", "Permission denied")


@pytest.mark.spec("O564")
def test_ca_of_a_service_is_not_replaced_by_the_variable(
    postgres: str, authority_file: str, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (home / "services").write_text(f"[nss]\nsslrootcert={authority_file}\n")
    monkeypatch.setenv("PGSERVICEFILE", f"{home}/services")
    monkeypatch.setenv("PGSSLROOTCERT", "system")
    assert cipher("postgres", f"{postgres} service=nss host=localhost") != ""  # the certificate has another name


@pytest.mark.spec("O564", "O1245")
@pytest.mark.parametrize(
    ("parameters", "service", "variables", "expected"),
    [
        ("", "", {}, {"sslmode": "require", "gssencmode": "disable", "host": "localhost"}),
        ("", "", {"PGSSLMODE": ""}, {"sslmode": "require"}),
        ("", "sslmode=prefer", {}, {"sslmode": "prefer"}),
        ("", "sslmode=disable", {}, {"sslmode": "disable"}),
        ("", "sslrootcert=system", {}, {"sslmode": "verify-full"}),
        ("", "sslmode=verify-full", {"PGSSLMODE": "disable"}, {"sslmode": "verify-full"}),
        ("sslmode=disable", "sslmode=verify-full", {}, {"sslmode": "disable"}),
        ("sslmode=''", "", {"PGSSLMODE": "verify-full"}, {"sslmode": "verify-full"}),
        ("", "host=db\ngssencmode=require", {}, {"host": None, "gssencmode": None}),
    ],
)
def test_defaults_do_not_override_the_service_or_the_environment(
    home: Path, monkeypatch: pytest.MonkeyPatch, parameters, service, variables, expected
) -> None:
    (home / "pg_service.conf").write_text(f"[nss]\n{service}\n")
    for name, value in {"PGSYSCONFDIR": str(home), "PGSERVICE": "nss", **variables}.items():
        monkeypatch.setenv(name, value)
    arguments = connection_arguments(parse_source("postgres", parameters))
    assert {name: arguments.get(name) for name in expected} == expected


@pytest.mark.spec("O1245")
def test_mode_and_ca_file_apply_from_every_source(
    postgres: str, authority_file: str, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing = home / "missing.pem"
    services = f"[full]\nsslmode=verify-full\nsslrootcert={authority_file}\n[lost]\nsslrootcert={missing}\n"
    (home.parent / ".pg_service.conf").write_text(services)
    assert cipher("postgres", f"{postgres} service=full") != ""
    assert_refused(f"{postgres} service=full host=localhost", "does not match host name")
    assert_refused(f"{postgres} service=other", 'service "other" not found')

    unreadable = "sslrootcert .* cannot be read"
    assert_refused(f"{postgres} service=lost", unreadable)
    for mode in ("allow", "prefer", "require"):
        assert_refused(f"{postgres} sslmode={mode} sslrootcert={missing}", unreadable)
    named = shutil.copy(authority_file, home / "ca.pem")
    with hidden(home.parent):
        assert_refused(f"{postgres} sslrootcert={named}", f"{unreadable}: Permission denied")

    home.parent.chmod(0o755)
    with hidden(home):
        assert_refused(postgres, "root.crt. cannot be read: Permission denied")
    (home / "root.crt").symlink_to(missing)
    assert_refused(postgres, "root.crt. cannot be read: No such file")

    monkeypatch.setenv("PGSSLROOTCERT", str(missing))
    assert_refused(postgres, "missing.pem. cannot be read")
    assert cipher("postgres", f"{postgres} sslmode=disable") == ""
    monkeypatch.setenv("SSL_CERT_FILE", str(missing))
    assert_refused(f"{postgres} sslrootcert=system", "SSL_CERT_FILE .* cannot be read")


def write_revocation_list(authority: trustme.CA, path: Path, *revoked: x509.Certificate) -> Path:
    yesterday = datetime.now(UTC) - timedelta(days=1)
    builder = x509.CertificateRevocationListBuilder(
        x509.load_pem_x509_certificate(authority.cert_pem.bytes()).subject,
        yesterday,
        yesterday + timedelta(days=3),
        revoked_certificates=[x509.RevokedCertificateBuilder(one.serial_number, yesterday).build() for one in revoked],
    )
    key = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
    path.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    return path


@pytest.mark.spec("O1245")
def test_revocation_list_is_never_skipped(
    postgres: str, authority: trustme.CA, authority_file: str, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    served = shared_server("postgres").folder / "tls.crt"
    certificate = x509.load_pem_x509_certificate(served.read_bytes())
    (directory := home / "lists").mkdir()
    revoking = write_revocation_list(authority, directory / "revoking.crl", certificate)
    subprocess.run(["openssl", "rehash", directory], check=True)
    empty = write_revocation_list(authority, home / "empty.crl")
    (home / "damaged.crl").write_text("not PEM")

    monkeypatch.setenv("SSL_CERT_FILE", authority_file)
    for verifying in (f"{postgres} sslmode=verify-full", f"{postgres} sslrootcert={authority_file}"):
        assert cipher("postgres", f"{verifying} sslcrl={empty}") != ""
        assert_refused(f"{verifying} sslcrl={revoking}")
        assert_refused(f"{verifying} sslcrldir={directory}")
        assert_refused(f"{verifying} sslcrldir={home}/missing")
        assert_refused(f"{verifying} sslcrl={home}/missing.crl", "sslcrl .* cannot be read")
        assert_refused(f"{verifying} sslcrl={home}/damaged.crl", "not a certificate revocation list")
    assert_refused(f"{postgres} sslcrl={revoking}", "set sslrootcert or sslmode=verify-full")

    shutil.copy(revoking, home / "root.crl")
    assert_refused(f"{postgres} sslrootcert=system")
    monkeypatch.delenv("SSL_CERT_FILE")
    monkeypatch.setenv("SSL_CERT_DIR", str(home))
    assert_refused(f"{postgres} sslrootcert=system", "requires a CA file")
