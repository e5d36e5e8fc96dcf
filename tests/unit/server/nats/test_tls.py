"""TLS to NATS, with in-memory handshakes. tests/integration/nats/test_security.py uses real NATS servers."""

import datetime as dt
import os
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from server.config.models.client_tls import ClientTls
from server.errors import OptionError
from server.nats import tls
from server.nats.tls import EmbeddedServerTls, TlsFiles, own_server
from stan_common.tls import system_context
from tests.support.network.certificates import CertificateFiles, write_authority, write_certificate

NAME = "nats.example"


class Pki:
    """CA and certificate files for the NATS server and for an unrelated party."""

    def __init__(self, folder: Path) -> None:
        self.authority, self.other = trustme.CA(), trustme.CA()
        self.ca = write_authority(self.authority, folder / "ca.crt")
        self.other_ca = write_authority(self.other, folder / "other_ca.crt")
        self.between = self.authority.create_child_ca()
        self.server = write_certificate(self.between, folder, "server", NAME)
        self.client = write_certificate(self.authority, folder, "client", "client.example")
        self.stranger = write_certificate(self.other, folder, "stranger", NAME)


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Pki:
    """Certificates that all tests share and none modifies."""
    return Pki(tmp_path_factory.mktemp("pki"))


def serving(files: CertificateFiles, *, client_ca: str = "") -> ssl.SSLContext:
    """Return a server context that presents `files`, and requires a client certificate if `client_ca` is given."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    if client_ca:
        context.load_verify_locations(client_ca)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def shake(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> dict[str, object]:
    """Perform a handshake in memory and return the client's certificate. Raises either side's SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = client.wrap_bio(to_client, to_server, server_hostname=name)
    theirs = server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(5):
        for side in (ours, theirs):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    assert ours.version() is not None
    shown: dict[str, object] = theirs.getpeercert() or {}
    return shown


def refusal(pki_files: TlsFiles) -> OptionError:
    """Return the OptionError that building the TLS context raises."""
    with pytest.raises(OptionError) as caught:
        pki_files.context()
    return caught.value


@pytest.mark.spec("O76")
@pytest.mark.parametrize("anchor", ["ca", "between", "leaf"])
def test_root_intermediate_or_leaf_certificate_can_be_the_trust_anchor(pki: Pki, anchor: str, tmp_path: Path) -> None:
    ca = {
        "ca": pki.ca,
        "between": write_authority(pki.between, tmp_path / "between.crt"),
        "leaf": pki.server.cert,
    }[anchor]
    shake(TlsFiles(ClientTls(ca=ca)).context(), serving(pki.server), NAME)


@pytest.mark.spec("O246")
@pytest.mark.parametrize(
    ("name", "trusts_other", "reason"),
    [(NAME, True, "unable to get local issuer certificate"), ("nats", False, "Hostname mismatch")],
)
def test_wrong_ca_and_wrong_host_name_are_refused(pki: Pki, name: str, trusts_other: bool, reason: str) -> None:
    context = TlsFiles(ClientTls(ca=pki.other_ca if trusts_other else pki.ca)).context()
    with pytest.raises(ssl.SSLCertVerificationError) as caught:
        shake(context, serving(pki.server), name)
    text = tls.failure(caught.value)
    assert text.startswith(f"nats: TLS certificate of the NATS server cannot be verified: {reason}")
    assert not text.endswith(".")


def test_handshake_errors_are_reported_without_openssl_internals() -> None:
    error = ssl.SSLError(1, "[SSL: TLSV13_ALERT_CERTIFICATE_REQUIRED] tlsv13 alert certificate required (_ssl.c:1)")
    error.reason = "TLSV13_ALERT_CERTIFICATE_REQUIRED"
    assert tls.failure(error) == "nats: TLS handshake failed: tlsv13 alert certificate required"


@pytest.mark.spec("O246")
def test_system_cas_are_trusted_by_default(pki: Pki, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)
    monkeypatch.setenv("SSL_CERT_FILE", pki.ca)
    context = TlsFiles(ClientTls()).context()
    assert context.get_ca_certs() == []  # most NATS servers want no TLS, and reading them takes long
    shake(context, serving(pki.server), NAME)


@pytest.mark.spec("O631")
def test_system_cas_are_those_of_the_operating_system_unless_a_variable_names_others(
    pki: Pki, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_trusted() -> bool:
        try:
            shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)
        except ssl.SSLCertVerificationError:
            return False
        return True

    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    own_paths = ssl.get_default_verify_paths()._replace(cafile=pki.ca, openssl_cafile=pki.ca)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: own_paths)
    monkeypatch.setattr("stan_common.tls.CA_BUNDLES", ())
    assert is_trusted()
    monkeypatch.setattr("stan_common.tls.CA_BUNDLES", (f"{tmp_path}/missing.crt", pki.other_ca))
    assert not is_trusted()

    monkeypatch.setattr("stan_common.tls.CA_BUNDLES", (pki.ca,))
    assert is_trusted()
    monkeypatch.setenv("SSL_CERT_FILE", pki.other_ca)
    assert not is_trusted()


@pytest.mark.spec("O631")
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_directories_of_cas_apply_beside_the_file(pki: Pki, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (directory := tmp_path / "hashed").mkdir()
    shutil.copy(pki.ca, directory)
    subprocess.run(["openssl", "rehash", directory], check=True)
    monkeypatch.setenv("SSL_CERT_FILE", pki.other_ca)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    monkeypatch.setattr("stan_common.tls.CA_DIRECTORIES", (f"{tmp_path}/missing", str(directory)))
    shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)

    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path}/missing")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path}/missing:{directory}")
    shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)


@pytest.mark.spec("O631")
@pytest.mark.parametrize("is_named_by_variable", [False, True])
def test_ca_in_a_directory_is_trusted_whatever_its_name(
    pki: Pki, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_named_by_variable: bool
) -> None:
    (tmp_path / "..data").mkdir()  # as in a volume that Kubernetes mounts
    shutil.copy(pki.ca, tmp_path / "..data" / "company")
    (tmp_path / "company").symlink_to("..data/company")
    (tmp_path / "0123abcd.0").symlink_to("deleted.pem")
    (tmp_path / "README").write_text("-----BEGIN CERTIFICATE-----\nnone\n-----END CERTIFICATE-----\n")
    os.mkfifo(tmp_path / "pipe")

    monkeypatch.setenv("SSL_CERT_FILE", pki.other_ca)
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path}/missing:{tmp_path}" if is_named_by_variable else "")
    monkeypatch.setattr("stan_common.tls.CA_DIRECTORIES", () if is_named_by_variable else (str(tmp_path),))
    shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)


@pytest.mark.spec("O631")
def test_file_in_the_variable_replaces_the_systems_bundle_inside_its_directory(
    pki: Pki, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a system without hashed links, SSL_CERT_FILE alone restricts the trust to a private CA."""
    bundle = shutil.copy(pki.ca, tmp_path / "bundle.crt")
    (tmp_path / "alias.crt").symlink_to(bundle)
    monkeypatch.setattr("stan_common.tls.CA_BUNDLES", (str(bundle),))
    monkeypatch.setattr("stan_common.tls.CA_DIRECTORIES", (str(tmp_path),))
    monkeypatch.setenv("SSL_CERT_FILE", pki.other_ca)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)


def test_cas_with_a_hashed_link_are_not_loaded_in_advance(
    pki: Pki, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Parsing all of the system's CAs is slow, so a copy in a bundle beside them is skipped too."""
    shutil.copy(pki.ca, tmp_path / "ca.pem")
    shutil.copy(pki.ca, tmp_path / "bundle.crt")
    (tmp_path / "0123abcd.0").symlink_to("ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", pki.other_ca)
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    assert system_context().cert_store_stats()["x509"] == 1


@pytest.mark.spec("O76")
def test_configured_ca_replaces_the_system_cas(pki: Pki, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", pki.ca)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(TlsFiles(ClientTls(ca=pki.other_ca)).context(), serving(pki.server), NAME)


def test_strict_x509_verification_is_off() -> None:
    """Private CAs often lack extensions that NATS clients do not require."""
    assert not TlsFiles(ClientTls()).context().verify_flags & ssl.VERIFY_X509_STRICT


@pytest.mark.spec("O171")
def test_skip_verify_checks_neither_issuer_nor_name(pki: Pki) -> None:
    for options in (ClientTls(skip_verify=True), ClientTls(skip_verify=True, ca=pki.other_ca, server_name="x")):
        shake(TlsFiles(options).context(), serving(pki.server), "whatever")


@pytest.mark.spec("O74", "O75")
def test_client_certificate_is_presented_if_the_server_requires_one(pki: Pki) -> None:
    for skip_verify in (False, True):
        options = ClientTls(ca=pki.ca, cert=pki.client.cert, key=pki.client.key, skip_verify=skip_verify)
        shown = shake(TlsFiles(options).context(), serving(pki.server, client_ca=pki.ca), NAME)
        assert shown["subjectAltName"] == (("DNS", "client.example"),)
    with pytest.raises(ssl.SSLError, match="PEER_DID_NOT_RETURN_A_CERTIFICATE"):
        shake(TlsFiles(ClientTls(ca=pki.ca)).context(), serving(pki.server, client_ca=pki.ca), NAME)


# The embedded NATS server.


def test_only_the_embedded_servers_own_certificate_is_trusted(pki: Pki, tmp_path: Path) -> None:
    """The certificate is pinned, because the embedded NATS server is reached on loopback without a host name check."""
    sibling = write_certificate(pki.between, tmp_path, "sibling", "127.0.0.1")
    context = TlsFiles(ClientTls(), EmbeddedServerTls((pki.server,))).context()
    shake(context, serving(pki.server), "127.0.0.1")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(context, serving(sibling), "127.0.0.1")


def test_every_certificate_of_the_embedded_server_is_trusted(pki: Pki) -> None:
    context = TlsFiles(ClientTls(), EmbeddedServerTls((pki.server, pki.stranger))).context()
    for files in (pki.server, pki.stranger):
        shake(context, serving(files), "127.0.0.1")


def test_client_tls_options_override_the_pinned_certificate(pki: Pki) -> None:
    own = EmbeddedServerTls((pki.server,))
    shake(TlsFiles(ClientTls(ca=pki.ca), own).context(), serving(pki.server), "127.0.0.1")
    shake(TlsFiles(ClientTls(server_name=NAME), own).context(), serving(pki.server), NAME)
    shake(TlsFiles(ClientTls(skip_verify=True), own).context(), serving(pki.stranger), "127.0.0.1")
    for options, name in ((ClientTls(ca=pki.other_ca), "127.0.0.1"), (ClientTls(server_name="x"), "x")):
        with pytest.raises(ssl.SSLCertVerificationError):
            shake(TlsFiles(options, own).context(), serving(pki.server), name)


def test_embedded_servers_certificate_is_the_default_client_certificate(pki: Pki) -> None:
    demanding = serving(pki.server, client_ca=pki.ca)
    own = EmbeddedServerTls((pki.server,), demands_certificate=True)
    shown = shake(TlsFiles(ClientTls(), own).context(), demanding, "127.0.0.1")
    assert shown["subjectAltName"] == (("DNS", NAME),)
    ours = ClientTls(cert=pki.client.cert, key=pki.client.key)
    shown = shake(TlsFiles(ours, own).context(), demanding, "127.0.0.1")
    assert shown["subjectAltName"] == (("DNS", "client.example"),)
    with pytest.raises(ssl.SSLError, match="PEER_DID_NOT_RETURN_A_CERTIFICATE"):
        shake(TlsFiles(ClientTls(), EmbeddedServerTls((pki.server,))).context(), demanding, "127.0.0.1")


def test_old_and_renewed_certificate_of_the_embedded_server_are_both_trusted(pki: Pki, tmp_path: Path) -> None:
    """The NATS server presents the old certificate until it is reloaded."""
    old = write_certificate(pki.authority, tmp_path, "server", NAME)
    before = serving(old)
    made = TlsFiles(ClientTls(), EmbeddedServerTls((old,)))
    shake(made.context(), before, "127.0.0.1")
    renewed = write_certificate(pki.authority, tmp_path, "server", NAME)
    for server in (before, serving(renewed)):
        shake(made.context(), server, "127.0.0.1")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(made.context(), serving(pki.server), "127.0.0.1")


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, None),
        ({"tls": {}}, None),
        ({"tls": "x"}, None),
        ({"tls": {"cert_store": "WindowsLocalMachine"}}, None),
        ({"tls": {"cert_file": "c", "key_file": "k"}}, EmbeddedServerTls((("c", "k"),))),
        ({"TLS": {"Cert_File": "c", "KEY_FILE": "k"}}, EmbeddedServerTls((("c", "k"),))),
        ({"tls": {"cert_file": "c", "key_file": "k", "verify": False}}, EmbeddedServerTls((("c", "k"),))),
        (
            {"tls": {"cert_file": "c", "key_file": "k", "verify": True}},
            EmbeddedServerTls((("c", "k"),), demands_certificate=True),
        ),
        (
            {"tls": {"cert_file": "c", "key_file": "k", "verify_and_map": True}},
            EmbeddedServerTls((("c", "k"),), demands_certificate=True),
        ),
        (
            {"tls": {"certs": [{"cert_file": "c", "key_file": "k"}, {"cert_file": "d", "key_file": "l"}]}},
            EmbeddedServerTls((("c", "k"), ("d", "l"))),
        ),
    ],
)
def test_embedded_servers_certificates_are_read_from_its_settings(
    settings: dict[str, object], expected: EmbeddedServerTls | None
) -> None:
    assert own_server(settings) == expected


# Files.


def test_files_are_reread_only_when_one_has_changed(pki: Pki, tmp_path: Path) -> None:
    ca = write_authority(pki.other, tmp_path / "ca.crt")
    client = write_certificate(pki.authority, tmp_path, "client", "old.example")
    made = TlsFiles(ClientTls(ca=ca, cert=client.cert, key=client.key))
    first = made.context()
    assert made.context() is first
    write_certificate(pki.authority, tmp_path, "client", "new.example")
    write_authority(pki.authority, tmp_path / "new.crt")
    (tmp_path / "new.crt").replace(ca)
    shown = shake(made.context(), serving(pki.server, client_ca=pki.ca), NAME)
    assert shown["subjectAltName"] == (("DNS", "new.example"),)


def test_unreadable_files_are_retried_on_the_next_call(pki: Pki, tmp_path: Path) -> None:
    ca = tmp_path / "ca.crt"
    write_authority(pki.authority, ca)
    made = TlsFiles(ClientTls(ca=str(ca)))
    made.context()
    ca.unlink()
    for _ in range(2):
        assert str(refusal(made)) == f'client CA file "{ca}" cannot be read: no such file or directory'
    write_authority(pki.authority, ca)
    shake(made.context(), serving(pki.server), NAME)


@pytest.mark.spec("O162")
def test_invalid_ca_files_are_refused(tmp_path: Path, pki: Pki) -> None:
    for content in (b"", b"hidden", Path(pki.client.key).read_bytes()):
        path = tmp_path / "ca.crt"
        path.write_bytes(content)
        error = refusal(TlsFiles(ClientTls(ca=str(path))))
        assert str(error) == f'client CA file "{path}" contains no PEM certificate'
        assert error.option == "--tls_client_cacert"


def test_invalid_certificate_or_key_is_refused_with_the_file_name(tmp_path: Path, pki: Pki) -> None:
    cert, key = pki.client
    junk = tmp_path / "junk"
    junk.write_text("hidden")
    encrypted = tmp_path / "encrypted"
    encrypted.write_bytes(
        serialization.load_pem_private_key(Path(key).read_bytes(), None).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"password"),
        )
    )
    missing = str(tmp_path / "missing")
    cases = (
        (missing, key, "--tls_client_cert", f'certificate file "{missing}" cannot be read: no such file or directory'),
        (cert, missing, "--tls_client_key", f'key file "{missing}" cannot be read: no such file or directory'),
        (str(junk), key, "--tls_client_cert", f'certificate file "{junk}" contains no PEM certificate'),
        (key, key, "--tls_client_cert", f'certificate file "{key}" contains no PEM certificate'),
        (cert, str(junk), "--tls_client_key", f'key file "{junk}" contains no PEM private key for "{cert}"'),
        (
            cert,
            pki.server.key,
            "--tls_client_key",
            f'key file "{pki.server.key}" does not belong to the certificate in "{cert}"',
        ),
        (
            cert,
            str(encrypted),
            "--tls_client_key",
            f'key file "{encrypted}" is encrypted: it must be readable without a password',
        ),
    )
    for cert_name, key_name, option, reason in cases:
        error = refusal(TlsFiles(ClientTls(cert=cert_name, key=key_name)))
        assert str(error) == f"client {reason}"
        assert error.option == option


def test_invalid_certificates_of_the_embedded_server_are_refused(tmp_path: Path) -> None:
    path = tmp_path / "server.crt"
    made = TlsFiles(ClientTls(), EmbeddedServerTls(((str(path), "key"),)))
    for content, reason in (
        (b"hidden", "contains no PEM certificate"),
        (b"-----BEGIN CERTIFICATE-----\nhidden\n-----END CERTIFICATE-----", "contains a corrupt certificate"),
        (b"-----BEGIN CERTIFICATE-----\n\xff\n-----END CERTIFICATE-----", "contains a corrupt certificate"),
    ):
        path.write_bytes(content)
        assert str(refusal(made)) == f'TLS certificate file "{path}" {reason}'


def test_pinned_certificate_may_be_followed_by_an_expired_cross_signature(pki: Pki, tmp_path: Path) -> None:
    """Clients that trust the root itself do not need its signature by a former root."""
    files = write_certificate(pki.authority, tmp_path, "server", NAME)
    root = x509.load_pem_x509_certificate(pki.authority.cert_pem.bytes())
    former = x509.Name.from_rfc4514_string("CN=former root")
    period = [dt.datetime(year, 1, 1, tzinfo=dt.UTC) for year in (2010, 2020)]
    cross_signature = (
        x509.CertificateBuilder(former, root.subject, root.public_key(), 1, *period)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    )
    with Path(files.cert).open("ab") as chain:
        chain.write(cross_signature.public_bytes(serialization.Encoding.PEM))

    for options in (ClientTls(), ClientTls(ca=pki.ca)):
        shake(TlsFiles(options, EmbeddedServerTls((files,))).context(), serving(files), NAME)


@pytest.mark.parametrize("is_system", [False, True])
def test_expired_certificate_of_an_external_server_is_refused(
    pki: Pki, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_system: bool
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", pki.ca)
    past = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
    expired = write_certificate(pki.authority, tmp_path, "expired", NAME, not_after=past)
    with pytest.raises(ssl.SSLCertVerificationError) as caught:
        shake(TlsFiles(ClientTls(ca="" if is_system else pki.ca)).context(), serving(expired), NAME)
    assert tls.failure(caught.value).endswith("cannot be verified: certificate has expired")


CORRUPT = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"


def with_blank_lines(path: str, directory: Path, newline: str = "\n") -> str:
    copy = directory / Path(path).name
    copy.write_text(Path(path).read_text().replace("-----END", "\n-----END"), newline=newline)
    return str(copy)


@pytest.mark.spec("O1088")
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("is_system", [False, True])
def test_ca_file_may_have_blank_lines(pki: Pki, tmp_path: Path, newline: str, is_system: bool, monkeypatch, caplog):
    ca = with_blank_lines(pki.ca, tmp_path, newline)
    if is_system:
        monkeypatch.setenv("SSL_CERT_FILE", ca)
    shake(TlsFiles(ClientTls(ca="" if is_system else ca)).context(), serving(pki.server), NAME)
    assert caplog.messages == []


@pytest.mark.spec("O1088")
def test_ca_files_may_be_joined_without_a_newline(pki: Pki, tmp_path: Path, caplog) -> None:
    ca = tmp_path / "bundle.pem"
    ca.write_text(Path(pki.other_ca).read_text().rstrip() + Path(pki.ca).read_text())
    shake(TlsFiles(ClientTls(ca=str(ca))).context(), serving(pki.server), NAME)
    assert caplog.messages == []


@pytest.mark.linux
@pytest.mark.spec("O1088")
@pytest.mark.parametrize("lacks", ["ctypes", "memfd_create"])
def test_certificate_and_key_may_have_blank_lines(pki: Pki, tmp_path: Path, lacks: str, monkeypatch) -> None:
    if lacks == "memfd_create":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    elif hasattr(os, "memfd_create"):  # no known build of Python lacks both
        monkeypatch.setitem(sys.modules, "ctypes", None)
    cert, key = (with_blank_lines(path, tmp_path) for path in pki.client)
    context = TlsFiles(ClientTls(ca=pki.ca, cert=cert, key=key)).context()
    assert shake(context, serving(pki.server, client_ca=pki.ca), NAME)


@pytest.mark.spec("O1088")
@pytest.mark.parametrize("damaged", [CORRUPT, CORRUPT.replace("AAAA", "{{ ca }}"), CORRUPT.partition("-----END")[0]])
def test_unreadable_ca_is_skipped_with_one_warning(pki: Pki, tmp_path: Path, damaged: str, caplog) -> None:
    ca = tmp_path / "bundle.pem"
    ca.write_text(f"# bundle\n{damaged}{Path(pki.ca).read_text()}# {Path(pki.other_ca).read_text()}")
    for _ in range(2):
        context = TlsFiles(ClientTls(ca=str(ca))).context()
        shake(context, serving(pki.server), NAME)
    assert caplog.messages == [f'skipping the unreadable certificate at line 2 of the CA file "{ca}"']
    with pytest.raises(ssl.SSLCertVerificationError):  # its CA is commented out
        shake(context, serving(pki.stranger), NAME)

    ca.write_text(damaged)
    assert "contains no PEM certificate" in str(refusal(TlsFiles(ClientTls(ca=str(ca)))))


@pytest.mark.spec("O1088")
@pytest.mark.parametrize("label", ["TRUSTED CERTIFICATE", "X509 CERTIFICATE"])
def test_ca_file_may_have_blocks_that_only_openssl_knows(pki: Pki, tmp_path: Path, label: str) -> None:
    ca = tmp_path / "bundle.pem"
    ca.write_text(Path(pki.ca).read_text().replace("CERTIFICATE", label))
    shake(TlsFiles(ClientTls(ca=str(ca))).context(), serving(pki.server), NAME)
