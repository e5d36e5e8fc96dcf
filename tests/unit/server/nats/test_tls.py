"""Covers server/nats/tls.py with in-memory handshakes.

tests/integration/test_nats_security.py uses real NATS servers.
"""

import datetime as dt
import ssl
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives import serialization

from server.config.client_tls import ClientTls
from server.errors import OptionError
from server.nats import tls
from server.nats.tls import EmbeddedServerTls, TlsFiles, own_server
from tests.support.certificates import CertificateFiles, write_authority, write_certificate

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
    """Not changed by any test."""
    return Pki(tmp_path_factory.mktemp("pki"))


def serving(files: CertificateFiles, *, client_ca: str = "") -> ssl.SSLContext:
    """What a server has that shows `files`, and that demands certificates by `client_ca` if given."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    if client_ca:
        context.load_verify_locations(client_ca)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def shake(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> dict[str, object]:
    """Make a handshake in memory. Raises SSLError of either side. Returns the client's certificate."""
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
    """The refusal to build a context."""
    with pytest.raises(OptionError) as caught:
        pki_files.context()
    return caught.value


@pytest.mark.parametrize("anchor", ["ca", "between", "leaf"])
def test_any_named_certificate_is_an_anchor(pki: Pki, anchor: str, tmp_path: Path) -> None:
    """O76: the authority, one below it, and the server's certificate itself, as in NATS clients."""
    ca = {
        "ca": pki.ca,
        "between": write_authority(pki.between, tmp_path / "between.crt"),
        "leaf": pki.server.cert,
    }[anchor]
    shake(TlsFiles(ClientTls(ca=ca)).context(), serving(pki.server), NAME)


@pytest.mark.parametrize(
    ("name", "trusts_other", "reason"),
    [(NAME, True, "unable to get local issuer certificate"), ("nats", False, "Hostname mismatch")],
)
def test_wrong_authority_and_wrong_name_are_refused(pki: Pki, name: str, trusts_other: bool, reason: str) -> None:
    """O246: both the issuer and the name are verified, and the error gives the reason."""
    context = TlsFiles(ClientTls(ca=pki.other_ca if trusts_other else pki.ca)).context()
    with pytest.raises(ssl.SSLCertVerificationError) as caught:
        shake(context, serving(pki.server), name)
    text = tls.failure(caught.value)
    assert text.startswith(f"nats: TLS certificate of the NATS server cannot be verified: {reason}")
    assert not text.endswith(".")


def test_other_failures_are_told_in_words() -> None:
    """OpenSSL's reason, without its module and line."""
    error = ssl.SSLError(1, "[SSL: TLSV13_ALERT_CERTIFICATE_REQUIRED] tlsv13 alert certificate required (_ssl.c:1)")
    error.reason = "TLSV13_ALERT_CERTIFICATE_REQUIRED"
    assert tls.failure(error) == "nats: TLS handshake failed: tlsv13 alert certificate required"


def test_system_is_trusted_without_options(pki: Pki, monkeypatch: pytest.MonkeyPatch) -> None:
    """O246: the system's authorities, which OpenSSL lets the environment name."""
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(TlsFiles(ClientTls()).context(), serving(pki.server), NAME)
    monkeypatch.setenv("SSL_CERT_FILE", pki.ca)
    context = TlsFiles(ClientTls()).context()
    assert context.get_ca_certs() == []  # most NATS servers want no TLS, and reading them takes long
    shake(context, serving(pki.server), NAME)


def test_named_authority_replaces_the_systems(pki: Pki, monkeypatch: pytest.MonkeyPatch) -> None:
    """O76."""
    monkeypatch.setenv("SSL_CERT_FILE", pki.ca)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(TlsFiles(ClientTls(ca=pki.other_ca)).context(), serving(pki.server), NAME)


def test_strictness_of_new_pythons_is_off() -> None:
    """Authorities that operators made for themselves often lack extensions that NATS clients do not ask for."""
    assert not TlsFiles(ClientTls()).context().verify_flags & ssl.VERIFY_X509_STRICT


def test_nothing_is_verified_when_told_so(pki: Pki) -> None:
    """O171: neither the issuer nor the name is verified, even if a CA is configured."""
    for options in (ClientTls(skip_verify=True), ClientTls(skip_verify=True, ca=pki.other_ca, server_name="x")):
        shake(TlsFiles(options).context(), serving(pki.server), "whatever")


def test_certificate_is_shown_to_servers_that_demand_one(pki: Pki) -> None:
    """O74, O75, also without verification."""
    for skip_verify in (False, True):
        options = ClientTls(ca=pki.ca, cert=pki.client.cert, key=pki.client.key, skip_verify=skip_verify)
        shown = shake(TlsFiles(options).context(), serving(pki.server, client_ca=pki.ca), NAME)
        assert shown["subjectAltName"] == (("DNS", "client.example"),)
    with pytest.raises(ssl.SSLError, match="PEER_DID_NOT_RETURN_A_CERTIFICATE"):
        shake(TlsFiles(ClientTls(ca=pki.ca)).context(), serving(pki.server, client_ca=pki.ca), NAME)


# Our own server.


def test_own_server_is_known_by_its_certificate_alone(pki: Pki, tmp_path: Path) -> None:
    """The embedded server is reached on loopback, so its certificate is pinned and no host name is checked.

    Any other certificate is rejected, whichever CA signed it.
    """
    sibling = write_certificate(pki.between, tmp_path, "sibling", "127.0.0.1")
    context = TlsFiles(ClientTls(), EmbeddedServerTls((pki.server,))).context()
    shake(context, serving(pki.server), "127.0.0.1")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake(context, serving(sibling), "127.0.0.1")


def test_each_certificate_of_the_own_server_is_believed(pki: Pki) -> None:
    """A NATS server may have several, for clients that ask for different names."""
    context = TlsFiles(ClientTls(), EmbeddedServerTls((pki.server, pki.stranger))).context()
    for files in (pki.server, pki.stranger):
        shake(context, serving(files), "127.0.0.1")


def test_operator_says_whom_to_believe_of_the_own_server(pki: Pki) -> None:
    """A named authority counts instead; a name is asked for when it is given; and nothing with skip_verify."""
    own = EmbeddedServerTls((pki.server,))
    shake(TlsFiles(ClientTls(ca=pki.ca), own).context(), serving(pki.server), "127.0.0.1")
    shake(TlsFiles(ClientTls(server_name=NAME), own).context(), serving(pki.server), NAME)
    shake(TlsFiles(ClientTls(skip_verify=True), own).context(), serving(pki.stranger), "127.0.0.1")
    for options, name in ((ClientTls(ca=pki.other_ca), "127.0.0.1"), (ClientTls(server_name="x"), "x")):
        with pytest.raises(ssl.SSLCertVerificationError):
            shake(TlsFiles(options, own).context(), serving(pki.server), name)


def test_own_server_that_demands_a_certificate_is_shown_its_own(pki: Pki) -> None:
    """Unless we have one of our own, or it demands none."""
    demanding = serving(pki.server, client_ca=pki.ca)
    own = EmbeddedServerTls((pki.server,), demands_certificate=True)
    shown = shake(TlsFiles(ClientTls(), own).context(), demanding, "127.0.0.1")
    assert shown["subjectAltName"] == (("DNS", NAME),)
    ours = ClientTls(cert=pki.client.cert, key=pki.client.key)
    shown = shake(TlsFiles(ours, own).context(), demanding, "127.0.0.1")
    assert shown["subjectAltName"] == (("DNS", "client.example"),)
    with pytest.raises(ssl.SSLError, match="PEER_DID_NOT_RETURN_A_CERTIFICATE"):
        shake(TlsFiles(ClientTls(), EmbeddedServerTls((pki.server,))).context(), demanding, "127.0.0.1")


def test_own_server_is_believed_before_and_after_it_takes_up_a_new_certificate(pki: Pki, tmp_path: Path) -> None:
    """The file is renewed, and only a later reload makes the NATS server show it: both must do meanwhile."""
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
def test_own_server_is_read_from_its_settings(settings: dict[str, object], expected: EmbeddedServerTls | None) -> None:
    """Names in any case, one certificate or several, as the NATS server reads them."""
    assert own_server(settings) == expected


# Files.


def test_files_are_read_again_only_when_one_has_changed(pki: Pki, tmp_path: Path) -> None:
    """Certificates are renewed while we run; without a change the context is the same object."""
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


def test_files_that_became_unusable_are_tried_again(pki: Pki, tmp_path: Path) -> None:
    """A renewal that is half done passes: the next call reads again, and a context of before is not used meanwhile."""
    ca = tmp_path / "ca.crt"
    write_authority(pki.authority, ca)
    made = TlsFiles(ClientTls(ca=str(ca)))
    made.context()
    ca.unlink()
    for _ in range(2):
        assert str(refusal(made)) == f'client CA file "{ca}" cannot be read: no such file or directory'
    write_authority(pki.authority, ca)
    shake(made.context(), serving(pki.server), NAME)


def test_unusable_authorities_are_refused(tmp_path: Path, pki: Pki) -> None:
    """O162 for the files of TLS; nothing of them is shown."""
    for content in (b"", b"hidden", Path(pki.client.key).read_bytes()):
        path = tmp_path / "ca.crt"
        path.write_bytes(content)
        error = refusal(TlsFiles(ClientTls(ca=str(path))))
        assert str(error) == f'client CA file "{path}" contains no PEM certificate'
        assert error.option == "--tls_client_cacert"


def test_unusable_certificates_are_refused(tmp_path: Path, pki: Pki) -> None:
    """The text names the file that is at fault."""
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


def test_unusable_certificates_of_the_own_server_are_refused(tmp_path: Path) -> None:
    """They were good enough for the NATS server, or it would not have started; the text names them nevertheless."""
    path = tmp_path / "server.crt"
    made = TlsFiles(ClientTls(), EmbeddedServerTls(((str(path), "key"),)))
    for content, reason in (
        (b"hidden", "contains no PEM certificate"),
        (b"-----BEGIN CERTIFICATE-----\nhidden\n-----END CERTIFICATE-----", "contains a corrupt certificate"),
        (b"-----BEGIN CERTIFICATE-----\n\xff\n-----END CERTIFICATE-----", "contains a corrupt certificate"),
    ):
        path.write_bytes(content)
        assert str(refusal(made)) == f'TLS certificate file "{path}" {reason}'


def test_expired_certificate_is_told(pki: Pki, tmp_path: Path) -> None:
    """What operators meet most often."""
    past = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
    expired = write_certificate(pki.authority, tmp_path, "expired", NAME, not_after=past)
    with pytest.raises(ssl.SSLCertVerificationError) as caught:
        shake(TlsFiles(ClientTls(ca=pki.ca)).context(), serving(expired), NAME)
    assert tls.failure(caught.value).endswith("cannot be verified: certificate has expired")
