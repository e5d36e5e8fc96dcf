"""TLS between this server and the database, as configured in the data source."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from store.errors import DatabaseUnreachableError
from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.certificates import write_authority, write_certificate
from tests.support.databases import shared_server
from tests.support.ports import HOST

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
    for file in files:
        server.give(Path(file))
    with server.with_options("ssl=on", f"ssl_cert_file={files.cert}", f"ssl_key_file={files.key}"):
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
