"""Renews the certificate in a Kubernetes secret as cert-manager does, and connects clients that verify it."""

import asyncio
import datetime as dt
import ssl
from collections.abc import Sequence
from typing import Final

import trustme

from tests.containers.kubernetes import Kubernetes
from tests.support.clients.raw_client import ClientIdentity, RawClient
from tests.support.network.raw_nats import RawNats

SECRET: Final = "stan-tls"
NAMES: Final = ("stan-client.nats-streaming", "*.stan.nats-streaming.svc", "*.stan")
CLIENT_PORT: Final = 4222
ROUTE_PORT: Final = 6222

SHORT_LIFE: Final = dt.timedelta(seconds=90)
"""Within this time, the pods must load both a certificate and its successor."""
LONG_LIFE: Final = dt.timedelta(days=90)


class Renewals:
    """The CA of the secret `SECRET`, which the pods use for clients and routes."""

    def __init__(self, cluster: Kubernetes, namespace: str) -> None:
        self._cluster = cluster
        self._namespace = namespace
        self._authority = trustme.CA()
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._authority.configure_trust(self._context)
        self._authority.issue_cert("client").configure_cert(self._context)

    def issue(self, life: dt.timedelta) -> bytes:
        """Put a new certificate into the secret, and return it in DER format."""
        issued = self._authority.issue_cert(*NAMES, not_after=dt.datetime.now(dt.UTC) + life)
        parts = {
            "tls.crt": issued.cert_chain_pems[0],
            "tls.key": issued.private_key_pem,
            "ca.crt": self._authority.cert_pem,
        }
        files = {name: part.bytes().decode() for name, part in parts.items()}
        metadata = {"name": SECRET, "namespace": self._namespace}
        self._cluster.apply({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": files})

        # A kubelet updates the files of a changed pod at once, instead of within a minute.
        change = f"renewed={dt.datetime.now(dt.UTC).timestamp()}"
        self._cluster.kubectl("--namespace", self._namespace, "annotate", "pods", "--all", "--overwrite", change)
        return ssl.PEM_cert_to_DER_cert(files["tls.crt"])

    async def check(self, hosts: Sequence[str]) -> int:
        """Renew two certificates and let them expire. Return how many messages were published meanwhile.

        Each pod has a client that never reconnects or retries.
        """
        clients = [await self._connect(host, f"steady-{number}") for number, host in enumerate(hosts)]
        renewing = asyncio.create_task(self._renew(hosts))
        published = 0
        while not renewing.done():
            for client in clients:
                assert (await client.publish("renewals", b"steady")).error == ""
                published += 1
            await asyncio.wait([renewing], timeout=0.05)
        await renewing
        for client in clients:
            await _close(client)
        return published

    async def _renew(self, hosts: Sequence[str]) -> None:
        for life in (SHORT_LIFE, SHORT_LIFE):
            certificate = await asyncio.to_thread(self.issue, life)
            expiry = dt.datetime.now(dt.UTC) + life
            await self._wait_presented(hosts, certificate)
        await self._wait_presented(hosts, await asyncio.to_thread(self.issue, LONG_LIFE))

        has_expired = False
        while not has_expired:
            has_expired = dt.datetime.now(dt.UTC) > expiry
            await self._connect_new_clients(hosts)

    async def _wait_presented(self, hosts: Sequence[str], certificate: bytes) -> None:
        for host in hosts:
            for port in (CLIENT_PORT, ROUTE_PORT):
                while await self._presented(host, port) != certificate:
                    await self._connect_new_clients(hosts)

    async def _connect_new_clients(self, hosts: Sequence[str]) -> None:
        await asyncio.sleep(1)
        for host in hosts:
            client = await self._connect(host, "new")
            assert (await client.publish("renewals", b"new")).error == ""
            await _close(client)

    async def _presented(self, host: str, port: int) -> bytes:
        _, writer = await self._open(host, port)
        certificate: bytes = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.transport.abort()
        return certificate

    async def _connect(self, host: str, client_id: str) -> RawClient:
        nats = RawNats(*await self._open(host, CLIENT_PORT))
        await nats._greet(client_id)
        client = RawClient(nats, ClientIdentity(client_id), "stan")
        assert (await client.register()).error == ""
        return client

    async def _open(self, host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a TLS connection. The INFO that precedes a client's handshake remains readable."""
        reader, writer = await asyncio.open_connection(host, port)
        info = await reader.readline() if port == CLIENT_PORT else b""
        await writer.start_tls(self._context, server_hostname=NAMES[0])
        reader.feed_data(info)
        return reader, writer


async def _close(client: RawClient) -> None:
    await client.close()
    await client.nats.close()
