"""Covers server/monitoring/http/listener.py."""

import socket
import ssl
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from server.monitoring.http.listener import MonitorCertificateError, MonitoringPort, MonitorPortError, tls_context
from tests.support.certificates import write_weak_certificate
from tests.support.ports import HOST, is_served


async def listen(host: str, number: int) -> socket.socket:
    """A bound and listening socket."""
    port = await MonitoringPort.bind(host, number, None)
    port.listen()
    return port.socket


@pytest.fixture(scope="module")
def certificate() -> trustme.LeafCert:
    """Return a certificate for localhost, issued by a test CA."""
    return trustme.CA().issue_cert("localhost")


@pytest.fixture
def cert_file(certificate: trustme.LeafCert, tmp_path: Path) -> str:
    path = tmp_path / "cert.pem"
    certificate.cert_chain_pems[0].write_to_path(str(path))
    return str(path)


@pytest.fixture
def key_file(certificate: trustme.LeafCert, tmp_path: Path) -> str:
    path = tmp_path / "key.pem"
    certificate.private_key_pem.write_to_path(str(path))
    return str(path)


@pytest.mark.asyncio
async def test_a_free_port() -> None:
    """O300: -1 is a free port, which can be asked for."""
    with await listen(HOST, -1) as listener:
        assert listener.getsockname()[0] == HOST
        assert is_served(listener.getsockname()[1])


@pytest.mark.asyncio
async def test_a_taken_port_is_named_as_in_the_original() -> None:
    """O302: `can't listen to the monitor port: …`, with the reason in Go's words."""
    with await listen(HOST, -1) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(MonitorPortError) as caught:
            await listen(HOST, port)
    assert str(caught.value) == (
        f"can't listen to the monitor port: listen tcp {HOST}:{port}: bind: address already in use"
    )
    assert (caught.value.host, caught.value.port) == (HOST, port)


@pytest.mark.asyncio
@pytest.mark.parametrize("host", ["", "0.0.0.0", "::"])
async def test_all_addresses(host: str) -> None:
    """The words for all addresses mean both families, as in the original; a taken port is found there, too."""
    with await listen(host, -1) as listener:
        port = listener.getsockname()[1]
        assert is_served(port)
        if socket.has_dualstack_ipv6():
            socket.create_connection(("::1", port)).close()
        with pytest.raises(MonitorPortError, match=f":{port}: bind: address already in use$"):
            await listen(host, port)


@pytest.mark.asyncio
async def test_ipv6() -> None:
    """An IPv6 address is served, and stands in brackets."""
    with await listen("::1", -1) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(MonitorPortError, match=rf"listen tcp \[::1\]:{port}: bind: address already in use$"):
            await listen("::1", port)


@pytest.mark.asyncio
async def test_an_address_of_another_machine() -> None:
    """O302: the reason is the system's."""
    with pytest.raises(MonitorPortError, match=r"listen tcp 192\.0\.2\.1:8222: bind: cannot assign requested address$"):
        await listen("192.0.2.1", 8222)


@pytest.mark.asyncio
async def test_a_host_that_does_not_exist() -> None:
    """O302: the reason names the host."""
    with pytest.raises(MonitorPortError, match=r"listen tcp: lookup no-such-host\.invalid: no such host$"):
        await listen("no-such-host.invalid", 8222)


def test_clients_need_no_certificate(cert_file: str, key_file: str) -> None:
    """O302: whatever `--tlsverify` says."""
    context = tls_context(cert_file, key_file)
    assert context.verify_mode == ssl.CERT_NONE
    assert context.minimum_version == ssl.TLSVersion.TLSv1_2


def test_a_weak_certificate(tmp_path: Path) -> None:
    """O302: an old one serves, as in the original."""
    weak = write_weak_certificate(tmp_path, "stan.example")
    assert tls_context(weak.cert, weak.key).verify_mode == ssl.CERT_NONE


def test_a_missing_file_is_named(cert_file: str, tmp_path: Path) -> None:
    """O302: the error says which of the two files is not there."""
    missing = str(tmp_path / "missing.pem")
    with pytest.raises(MonitorCertificateError, match=f"HTTPS monitoring: {missing}: no such file or directory$"):
        tls_context(cert_file, missing)


def test_files_that_are_none(cert_file: str, key_file: str, tmp_path: Path) -> None:
    """Both files and a reason are in the text."""
    garbage = tmp_path / "garbage.pem"
    garbage.write_text("nothing")
    for pair in ((str(garbage), key_file), (cert_file, str(garbage))):
        with pytest.raises(MonitorCertificateError) as caught:
            tls_context(*pair)
        assert repr(pair[0]) in str(caught.value)
        assert repr(pair[1]) in str(caught.value)
        assert caught.value.reason


def test_a_key_of_another_certificate(cert_file: str, tmp_path: Path) -> None:
    """The reason says so."""
    other = tmp_path / "other.pem"
    trustme.CA().issue_cert("localhost").private_key_pem.write_to_path(str(other))
    with pytest.raises(MonitorCertificateError, match=r"key values mismatch$|key type mismatch$"):
        tls_context(cert_file, str(other))


def test_a_key_with_a_password(certificate: trustme.LeafCert, cert_file: str, tmp_path: Path) -> None:
    """There is no password prompt, because the server would hang at a terminal."""
    key = load_pem_private_key(certificate.private_key_pem.bytes(), None)
    path = tmp_path / "encrypted.pem"
    path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")))
    with pytest.raises(MonitorCertificateError, match="password"):
        tls_context(cert_file, str(path))


@pytest.mark.asyncio
async def test_a_port_that_is_taken_after_the_bind() -> None:
    """O302: two servers can bind one port, and the second one to listen reports the usual error."""
    first = await MonitoringPort.bind(HOST, -1, None)
    second = await MonitoringPort.bind(HOST, first.number, None)
    with first.socket, second.socket:
        first.listen()
        with pytest.raises(MonitorPortError, match="bind: address already in use"):
            second.listen()
