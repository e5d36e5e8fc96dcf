"""Binding the monitoring port, and loading its TLS certificate."""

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

from server.monitoring.http.binding import MonitorPortError
from server.monitoring.http.listener import MonitorCertificateError, MonitoringPort, tls_context
from tests.support.network.certificates import write_weak_certificate
from tests.support.network.ports import HOST, is_served


async def listen(host: str, number: int) -> socket.socket:
    """Return a bound and listening socket."""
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


@pytest.mark.spec("O300")
@pytest.mark.asyncio
async def test_port_minus_one_selects_a_free_port() -> None:
    with await listen(HOST, -1) as listener:
        assert listener.getsockname()[0] == HOST
        assert is_served(listener.getsockname()[1])


@pytest.mark.spec("O302")
@pytest.mark.asyncio
async def test_port_in_use_gives_the_originals_error() -> None:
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
async def test_wildcard_host_listens_on_ipv4_and_ipv6(host: str) -> None:
    with await listen(host, -1) as listener:
        port = listener.getsockname()[1]
        assert is_served(port)
        if socket.has_dualstack_ipv6():
            socket.create_connection(("::1", port)).close()
        with pytest.raises(MonitorPortError, match=f":{port}: bind: address already in use$"):
            await listen(host, port)


@pytest.mark.asyncio
async def test_ipv6_address_is_bound_and_shown_in_brackets() -> None:
    with await listen("::1", -1) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(MonitorPortError, match=rf"listen tcp \[::1\]:{port}: bind: address already in use$"):
            await listen("::1", port)


@pytest.mark.spec("O302")
@pytest.mark.asyncio
@pytest.mark.linux
async def test_non_local_address_gives_the_systems_error() -> None:
    with pytest.raises(MonitorPortError, match=r"listen tcp 192\.0\.2\.1:8222: bind: cannot assign requested address$"):
        await listen("192.0.2.1", 8222)


@pytest.mark.spec("O302")
@pytest.mark.asyncio
async def test_unknown_host_is_named_in_the_error() -> None:
    with pytest.raises(MonitorPortError, match=r"listen tcp: lookup no-such-host\.invalid: no such host$"):
        await listen("no-such-host.invalid", 8222)


@pytest.mark.spec("O302")
def test_clients_need_no_certificate(cert_file: str, key_file: str) -> None:
    context = tls_context(cert_file, key_file)
    assert context.verify_mode == ssl.CERT_NONE
    assert context.minimum_version == ssl.TLSVersion.TLSv1_2


@pytest.mark.spec("O302")
def test_weak_certificate_is_accepted(tmp_path: Path) -> None:
    weak = write_weak_certificate(tmp_path, "stan.example")
    assert tls_context(weak.cert, weak.key).verify_mode == ssl.CERT_NONE


@pytest.mark.spec("O302")
def test_missing_certificate_or_key_file_is_named(cert_file: str, tmp_path: Path) -> None:
    missing = str(tmp_path / "missing.pem")
    with pytest.raises(MonitorCertificateError, match=f"HTTPS monitoring: {missing}: no such file or directory$"):
        tls_context(cert_file, missing)


def test_invalid_pem_error_names_both_files(cert_file: str, key_file: str, tmp_path: Path) -> None:
    garbage = tmp_path / "garbage.pem"
    garbage.write_text("nothing")
    for pair in ((str(garbage), key_file), (cert_file, str(garbage))):
        with pytest.raises(MonitorCertificateError) as caught:
            tls_context(*pair)
        assert repr(pair[0]) in str(caught.value)
        assert repr(pair[1]) in str(caught.value)
        assert caught.value.reason


def test_key_of_another_certificate_is_refused(cert_file: str, tmp_path: Path) -> None:
    other = tmp_path / "other.pem"
    trustme.CA().issue_cert("localhost").private_key_pem.write_to_path(str(other))
    with pytest.raises(MonitorCertificateError, match=r"key values mismatch$|key type mismatch$"):
        tls_context(cert_file, str(other))


def test_encrypted_key_is_refused_without_a_password_prompt(
    certificate: trustme.LeafCert, cert_file: str, tmp_path: Path
) -> None:
    key = load_pem_private_key(certificate.private_key_pem.bytes(), None)
    path = tmp_path / "encrypted.pem"
    path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")))
    with pytest.raises(MonitorCertificateError, match="password"):
        tls_context(cert_file, str(path))


@pytest.mark.spec("O302")
@pytest.mark.asyncio
async def test_port_taken_between_bind_and_listen_is_reported_as_in_use() -> None:
    first = await MonitoringPort.bind(HOST, -1, None)
    second = await MonitoringPort.bind(HOST, first.number, None)
    with first.socket, second.socket:
        first.listen()
        with pytest.raises(MonitorPortError, match="bind: address already in use"):
            second.listen()
