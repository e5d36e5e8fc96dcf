"""Every TLS client accepts a CA made with plain `openssl req -x509`, and still verifies certificates (O631).

Python refuses such a CA by default.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
import trustme

from server.admin.files.commit_index import committed_index
from server.config.models.client_tls import ClientTls
from server.errors import UnavailableError
from server.nats.address import parse
from server.nats.dial import DialError, Security, dial
from server.nats.tls import TlsFiles
from store.errors import DatabaseUnreachableError
from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.commands.admin_process import stan_admin
from tests.support.network.certificates import (
    CertificateFiles,
    write_authority,
    write_certificate,
    write_openssl_certificate,
)
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.warm_python import run
from tests.support.stores.databases import DRIVERS, shared_server

REFUSED = "certificate verify failed"


class Issued(NamedTuple):
    ca: str
    files: CertificateFiles


class Served(NamedTuple):
    nats_url: str
    monitoring_url: str


@pytest.fixture(scope="module", params=[2048, 1024])
def issued(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Issued:
    """Create a CA, and a certificate with an RSA key of that many bits."""
    return Issued(*write_openssl_certificate(tmp_path_factory.mktemp("ca"), HOST, bits=request.param))


@pytest.fixture(scope="module")
def served(issued: Issued) -> Iterator[Served]:
    """A server with TLS on both ports."""
    port = free_port()
    options = ("-ms", str(port), "--tls", "--tlscert", issued.files.cert, "--tlskey", issued.files.key)
    with ServerProcess(store="MEMORY", options=options) as server:
        yield Served(server.url, f"https://{HOST}:{port}")


@pytest.mark.spec("O631")
def test_stan_admin_trusts_the_ca_in_ssl_cert_file(issued: Issued, served: Served) -> None:
    command = ("status", "--monitor", served.monitoring_url)
    refused = stan_admin(*command)
    assert REFUSED in " ".join((refused.out + refused.err).split())
    done = stan_admin(*command, SSL_CERT_FILE=issued.ca)
    assert (done.status, done.err) == (0, ""), done


@pytest.mark.spec("O631")
def test_backup_trusts_the_private_ca_over_https(issued: Issued, served: Served, monkeypatch) -> None:
    """A backup reads the commit index from the HTTPS monitoring port, and needs the CA in SSL_CERT_FILE."""
    with pytest.raises(UnavailableError, match=REFUSED):
        committed_index([served.monitoring_url])
    monkeypatch.setenv("SSL_CERT_FILE", issued.ca)
    assert committed_index([served.monitoring_url]) > 0


@pytest.mark.spec("O631")
def test_nats_connections_accept_the_private_ca(issued: Issued, served: Served) -> None:
    """`stan-pub` can verify the NATS server's certificate only if SSL_CERT_FILE names the CA."""
    arguments = ("-s", served.nats_url, "orders", "tea")
    refused = run("server.commands.pub", arguments, environment=dict(os.environ), timeout_s=60)
    assert "cannot be verified" in refused.stderr
    done = run("server.commands.pub", arguments, environment={**os.environ, "SSL_CERT_FILE": issued.ca}, timeout_s=60)
    assert (done.returncode, "Published" in done.stdout + done.stderr) == (0, True), done


@pytest.mark.spec("O631")
@pytest.mark.parametrize("driver", DRIVERS)
def test_database_connections_accept_the_private_ca(driver: str, tmp_path: Path, monkeypatch) -> None:
    """The MySQL and PostgreSQL drivers can verify the certificate only if SSL_CERT_FILE names the CA."""
    ca, files = write_openssl_certificate(tmp_path, HOST)
    server = shared_server(driver)
    cert, key = (shutil.copy(file, server.folder) for file in files)
    for file in (cert, key):
        server.give(Path(file))
    if driver == "mysql":
        options, source = (f"--ssl-cert={cert}", f"--ssl-key={key}"), f"{server.created()}?tls=true"
    else:
        options = ("ssl=on", f"ssl_cert_file={cert}", f"ssl_key_file={key}")
        source = f"{server.created()} sslmode=verify-full sslrootcert=system"
    with server.with_options(*options):
        with pytest.raises(DatabaseUnreachableError, match=REFUSED):
            Database.connect(parse_source(driver, source))
        monkeypatch.setenv("SSL_CERT_FILE", ca)
        Database.connect(parse_source(driver, source)).close()


@pytest.mark.spec("O1087")
@pytest.mark.asyncio
async def test_absolute_host_name_matches_the_certificate_of_nats(tmp_path: Path) -> None:
    authority = trustme.CA()
    trusted = TlsFiles(ClientTls(ca=write_authority(authority, tmp_path / "ca.pem")))
    cert, key = write_certificate(authority, tmp_path, "nats", "nats.example")
    with NatsProcess(configuration=f'tls {{ cert_file: "{cert}", key_file: "{key}", timeout: 60 }}') as nats:
        address = parse(nats.url)
        dialled = await dial(address, "test", Security(tls_context=trusted.context, server_name="nats.example."))
        await dialled.close()
        with pytest.raises(DialError, match="Hostname mismatch"):
            await dial(address, "test", Security(tls_context=trusted.context, server_name="other.example."))
