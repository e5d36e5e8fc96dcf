"""Writes certificates signed by a test CA to files, in the form in which an operator would have them."""

import datetime as dt
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

_SHA256_WITH_RSA = bytes.fromhex("2a864886f70d01010b")
_SHA1_WITH_RSA = bytes.fromhex("2a864886f70d010105")


class CertificateFiles(NamedTuple):
    """The names of a certificate file, which also contains the issuer chain, and of its key file."""

    cert: str
    key: str


def write_authority(authority: trustme.CA, path: Path) -> str:
    authority.cert_pem.write_to_path(path)
    return str(path)


def write_certificate(
    authority: trustme.CA, folder: Path, stem: str, *names: str, **dates: dt.datetime | None
) -> CertificateFiles:
    """Write a certificate for `names` to files whose names begin with `stem`, replacing existing files.

    `dates` may set `not_before` and `not_after`.
    """
    issued = authority.issue_cert(*names, **dates)
    cert, key = folder / f"{stem}.crt", folder / f"{stem}.key"
    cert.write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
    issued.private_key_pem.write_to_path(key)
    return CertificateFiles(str(cert), str(key))


def write_certificate_for(folder: Path, *usages: x509.ObjectIdentifier) -> CertificateFiles:
    """Write a self-signed certificate with these extended key usages. Without any, it has no extensions."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "node")])
    now = dt.datetime.now(dt.UTC)
    day = dt.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
    if usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)

    pem = serialization.Encoding.PEM
    paths = CertificateFiles(str(folder / "node.crt"), str(folder / "node.key"))
    Path(paths.cert).write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem))
    Path(paths.key).write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    return paths


def write_weak_certificate(folder: Path, *names: str) -> CertificateFiles:
    """Write an outdated certificate for `names`: a 1024-bit RSA key, signed by a CA with SHA-1."""
    key, issuer = (rsa.generate_private_key(65537, bits) for bits in (1024, 2048))
    subject, authority = (
        x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]) for name in (names[0], "authority")
    )
    now = dt.datetime.now(dt.UTC)
    made = (
        x509.CertificateBuilder(authority, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(days=1))
        .not_valid_after(now + dt.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), critical=False)
        .sign(issuer, hashes.SHA256())
    )
    # The library does not sign with SHA-1 any more.
    signed = made.tbs_certificate_bytes.replace(_SHA256_WITH_RSA, _SHA1_WITH_RSA)
    signature = issuer.sign(signed, padding.PKCS1v15(), hashes.SHA1())
    whole = made.public_bytes(serialization.Encoding.DER).replace(_SHA256_WITH_RSA, _SHA1_WITH_RSA)
    old = x509.load_der_x509_certificate(whole[: -len(signature)] + signature)
    paths = CertificateFiles(str(folder / "weak.crt"), str(folder / "weak.key"))
    Path(paths.cert).write_bytes(old.public_bytes(serialization.Encoding.PEM))
    Path(paths.key).write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
    )
    return paths


def write_openssl_certificate(folder: Path, address: str, *, bits: int = 2048) -> tuple[str, CertificateFiles]:
    """Write a CA file and a certificate for an IP address with the usual `openssl` commands.

    The CA has no key usage extension.
    """
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    (folder / "names").write_text(f"subjectAltName=IP:{address}\n")
    for arguments in (
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.pem",
        f"req -newkey rsa:{bits} -nodes -subj /CN=server -keyout server.key -out server.csr",
        "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial -extfile names -out server.crt",
    ):
        subprocess.run(["openssl", *arguments.split()], cwd=folder, capture_output=True, check=True)
    return str(folder / "ca.pem"), CertificateFiles(str(folder / "server.crt"), str(folder / "server.key"))
