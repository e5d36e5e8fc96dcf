"""A server's configuration file, certificates and data, for tests that edit them while the server runs."""

import asyncio
import ssl
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, ClientIdentity, RawClient
from tests.support.network.certificates import write_authority
from tests.support.network.ports import HOST
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess

BOTH_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
TIMEOUT_S = 30


class ConfiguredServer(ServerProcess):
    """A server that takes everything but its address from the file `stan.conf` in `directory`."""

    def arguments(self) -> list[str]:
        return ["-a", HOST, "-p", str(self.port), "-c", str(self.directory / "stan.conf")]


@dataclass
class Installation:
    """The files below `home`. The settings map keys to their text in the configuration file, where @ means `home`."""

    home: Path
    streaming: dict[str, str] = field(default_factory=lambda: {"store": "file", "dir": '"@/data"'})
    nats: dict[str, str] = field(default_factory=dict)
    authority: trustme.CA = field(default_factory=trustme.CA)

    def save(self) -> None:
        """Write the configuration file. A key with an empty text is left out."""
        streaming, nats = (
            "".join(f"{key}: {text}\n" for key, text in settings.items() if text)
            for settings in (self.streaming, self.nats)
        )
        text = f"{nats}streaming {{\n{streaming}}}\n"
        (self.home / "stan.conf").write_text(text.replace("@", str(self.home)))

    def require_tls(self) -> None:
        """Make NATS verify its clients. The server presents the same certificate as NATS does."""
        write_authority(self.authority, self.home / "ca.crt")
        self.issue()
        self.nats["tls"] = (
            '{ cert_file: "@/tls.crt", key_file: "@/tls.key", ca_file: "@/ca.crt", verify: true, timeout: 30 }'
        )
        self.streaming["tls"] = '{ client_cert: "@/tls.crt", client_key: "@/tls.key", client_ca: "@/ca.crt" }'

    def issue(self, *usages: x509.ObjectIdentifier, authority: trustme.CA | None = None) -> None:
        """Write tls.crt and tls.key. By default, the certificate has both usages and is signed by the trusted CA."""
        authority = authority or self.authority
        issuer = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
        issuer_key = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
        key = ec.generate_private_key(ec.SECP256R1())
        now = datetime.now(UTC)
        certificate = (
            x509.CertificateBuilder(issuer.subject, x509.Name.from_rfc4514_string("CN=stan"), key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=1))
            .not_valid_after(now + timedelta(days=90))
            .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))]), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages or BOTH_USAGES), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key()), critical=False)
            .sign(issuer_key, hashes.SHA256())
        )

        pem = serialization.Encoding.PEM
        (self.home / "tls.crt").write_bytes(certificate.public_bytes(pem))
        (self.home / "tls.key").write_bytes(
            key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        )

    def publish(self, port: int, cluster_id: str = DEFAULT_CLUSTER_ID, data: bytes = b"job") -> str:
        """Connect without credentials, with TLS if NATS requires it, and return the error of a publish."""

        async def session() -> str:
            client = RawClient(await self._connect(port), ClientIdentity("app"), cluster_id)
            async with client:
                if error := (await client.register(timeout_s=TIMEOUT_S)).error:
                    return error
                return (await client.publish("orders", data, timeout_s=TIMEOUT_S)).error

        return asyncio.run(session())

    async def _connect(self, port: int) -> RawNats:
        reader, writer = await asyncio.open_connection(HOST, port)
        info = await reader.readline()
        if b'"tls_required":true' in info:
            context = ssl.create_default_context()
            self.authority.configure_trust(context)
            self.authority.issue_cert("app").configure_cert(context)
            await writer.start_tls(context, server_hostname=HOST)

        reader.feed_data(info)  # the greeting begins by reading it
        nats = RawNats(reader, writer)
        await nats._greet("app")
        return nats
