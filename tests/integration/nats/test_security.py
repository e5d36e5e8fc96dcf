"""Tests authentication and TLS verification against a real NATS server (O73-O76, O160-O163, O240-O247)."""

import asyncio
import json
import logging
import os
import re
import ssl
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest
import trustme

from server.config.models.client_tls import ClientTls
from server.errors import NatsUnavailableError
from server.nats.address import Login
from server.nats.dial import NO_CLIENT_CERTIFICATE, NO_TLS, Security, build_security
from server.nats.tls import EmbeddedServerTls, TlsFiles, own_server
from stan_common.tls import load_system_cas
from tests.support.clients.full_session import use_everything
from tests.support.clients.raw_client import RawClient
from tests.support.network.certificates import (
    CertificateFiles,
    write_authority,
    write_certificate,
    write_weak_certificate,
)
from tests.support.network.nats_jwt import Operator, user_key
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import READY_TEXT, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.unit.server.nats.harness import Recorder

NAME = "nats.example"
UNVERIFIED = "nats: TLS certificate of the NATS server cannot be verified: "
REFUSED = "nats: Authorization Violation"


class Pki:
    """Files with CAs and certificates for the NATS server, for clients, and for an unrelated party."""

    def __init__(self, folder: Path) -> None:
        authority, other = trustme.CA(), trustme.CA()
        self.authority = authority
        self.ca = write_authority(authority, folder / "ca.crt")
        self.other_ca = write_authority(other, folder / "other_ca.crt")
        self.server = write_certificate(authority, folder, "server", NAME)
        self.loopback = write_certificate(authority, folder, "loopback", HOST)
        self.client = write_certificate(authority, folder, "client", "client.example")
        self.stranger = write_certificate(other, folder, "stranger", NAME)


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Pki:
    """CAs and certificates that no test modifies."""
    return Pki(tmp_path_factory.mktemp("pki"))


def tls_section(files: CertificateFiles, more: str = "") -> str:
    """Return a NATS configuration that requires TLS.

    The default handshake timeout of 2 s is too short for a busy machine.
    """
    return f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}", timeout: 60\n{more} }}\n'


def security(
    client_tls: ClientTls | None = None,
    *,
    login: Login | None = None,
    credentials: str | Path = "",
    seed: str | Path = "",
    own: EmbeddedServerTls | None = None,
) -> Security:
    """Return the security settings that the server builds from its options."""
    return build_security(
        login=login or Login(),
        client_tls=client_tls or ClientTls(),
        credentials_file=str(credentials),
        nkey_seed_file=str(seed),
        own_server=own,
    )


async def round_trip(recorder: Recorder) -> None:
    """Check that the connection receives a message that it publishes."""
    before = len(recorder.messages)
    sid = recorder.connection.subscribe("round.trip")
    recorder.connection.write((b"PUB round.trip 2\r\n", b"hi", b"\r\n"))
    await recorder.until(lambda: len(recorder.messages) > before)
    assert recorder.messages[-1] == (b"MSG round.trip %d 2" % sid, b"hi")
    recorder.connection.unsubscribe(sid)


async def works(process: NatsProcess, given: Security) -> None:
    """Check that the connection is accepted and carries messages."""
    recorder = Recorder(process.url, security=given)
    async with recorder:
        await round_trip(recorder)


async def refused(process: NatsProcess, given: Security) -> str:
    """Check that the connection is refused, and return the error that the operator sees."""
    recorder = Recorder(process.url, security=given)
    with pytest.raises(NatsUnavailableError) as caught:
        await recorder.connection.connect()
    return str(caught.value)


async def accounts(port: int) -> list[object]:
    """The accounts of the connections that the NATS server's monitoring on `port` shows."""

    def ask() -> bytes:
        with urllib.request.urlopen(f"http://{HOST}:{port}/connz?auth=true", timeout=10) as answer:
            content: bytes = answer.read()
            return content

    return [shown["account"] for shown in json.loads(await asyncio.to_thread(ask))["connections"]]


# Authentication.


@pytest.mark.spec("O94-O96", "O161")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("options", "right", "wrong"),
    [
        (("--user", "u", "--pass", "p"), Login(user="u", password="p"), Login(user="u", password="x")),
        (("--auth", "tok"), Login(token="tok"), Login(token="x")),
    ],
)
async def test_only_the_right_user_or_token_is_accepted(options: tuple[str, ...], right: Login, wrong: Login) -> None:
    with NatsProcess(options=options) as process:
        await works(process, security(login=right))
        assert await refused(process, security(login=wrong)) == REFUSED
        assert await refused(process, security()) == REFUSED


@pytest.mark.spec("O162")
@pytest.mark.asyncio
async def test_nkey_authentication_succeeds_only_with_the_seed_of_a_known_key(tmp_path: Path) -> None:
    """O162 (TestServerAuthNKey): the known key's seed file ends with a newline, which must be ignored."""
    known, unknown = user_key(), user_key()
    (tmp_path / "known").write_text(f"{known.seed}\n")
    (tmp_path / "unknown").write_text(unknown.seed)
    with NatsProcess(configuration=f"authorization {{ users: [ {{ nkey: {known.public} }} ] }}\n") as process:
        await works(process, security(seed=tmp_path / "known"))
        assert await refused(process, security(seed=tmp_path / "unknown")) == REFUSED


@pytest.mark.spec("O160")
@pytest.mark.asyncio
async def test_jwt_credentials_are_accepted_only_from_the_configured_operator(tmp_path: Path) -> None:
    operator = Operator()
    (tmp_path / "bob").write_text(operator.credentials("bob"))
    (tmp_path / "mallory").write_text(Operator().credentials("mallory"))
    with NatsProcess(configuration=operator.configuration) as process:
        await works(process, security(credentials=tmp_path / "bob"))
        assert await refused(process, security(credentials=tmp_path / "mallory")) == REFUSED
        assert await refused(process, security()) == REFUSED


@pytest.mark.spec("O245")
@pytest.mark.asyncio
async def test_nkey_and_password_can_be_configured_together(tmp_path: Path) -> None:
    """The server sends both credentials, and NATS uses the one that it recognises."""
    key = user_key()
    seed = tmp_path / "seed"
    seed.write_text(key.seed)
    both = security(login=Login(user="u", password="p"), seed=seed)
    for users in (f"{{ nkey: {key.public} }}", "{ user: u, password: p }"):
        with NatsProcess(configuration=f"authorization {{ users: [ {users} ] }}\n") as process:
            await works(process, both)


@pytest.mark.spec("O245")
@pytest.mark.asyncio
@pytest.mark.parametrize("default_user", ["", "no_auth_user: a\n"])
async def test_credentials_select_the_nats_account(default_user: str) -> None:
    """The credentials must be sent even if the NATS server has a default user and does not request them."""
    http_port = free_port()
    users = "accounts { A { users: [ { user: a, password: p } ] }, B { users: [ { user: b, password: p } ] } }\n"
    with NatsProcess(configuration=users + default_user, options=("-m", str(http_port))) as process:
        recorder = Recorder(process.url, security=security(login=Login(user="b", password="p")))
        async with recorder:
            await round_trip(recorder)
            assert await accounts(http_port) == ["B"]


@pytest.mark.spec("O243")
@pytest.mark.asyncio
async def test_renewed_credentials_are_used_without_a_restart(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The credentials file is read at each connection attempt.

    A missing file is logged, and the attempt is retried.
    """
    caplog.set_level(logging.INFO, logger="server")
    old, new = Operator(), Operator()
    path = tmp_path / "creds"
    path.write_text(old.credentials("bob"))
    port = free_port()
    recorder = Recorder(f"nats://{HOST}:{port}", security=security(credentials=path))
    with NatsProcess(port=port, configuration=old.configuration):
        await recorder.connection.connect()
        path.unlink()
    with NatsProcess(port=port, configuration=new.configuration):
        missing = f'nats://{HOST}:{port}: NATS credentials file "{path}" cannot be read: no such file or directory'
        async with asyncio.timeout(20):
            while missing not in caplog.text:
                await asyncio.sleep(0.01)
        path.write_text(new.credentials("bob"))
        await recorder.reconnected()
        await round_trip(recorder)
        await recorder.connection.close()
    assert f'connection "_NSS-test-general" reconnected to NATS Server at "nats://{HOST}:{port}"' in caplog.text


# TLS verification.


@pytest.mark.spec("O73", "O76", "O171", "O246")
@pytest.mark.asyncio
async def test_ca_and_host_name_of_the_nats_certificate_are_verified(pki: Pki) -> None:
    """O73, O76, O171, O246 (TestTLSServerNameAndSkipVerify): an error gives the reason.

    `skip_verify` skips both checks.
    """
    with NatsProcess(configuration=tls_section(pki.server)) as process:
        for options in (
            ClientTls(ca=pki.ca, server_name=NAME),
            ClientTls(ca=pki.server.cert, server_name=NAME),
            ClientTls(skip_verify=True),
            ClientTls(secure=True, skip_verify=True, ca=pki.other_ca),
        ):
            await works(process, security(options))
        for options, reason in (
            (ClientTls(), "unable to get local issuer certificate"),
            (ClientTls(secure=True), "unable to get local issuer certificate"),
            (ClientTls(ca=pki.other_ca, server_name=NAME), "unable to get local issuer certificate"),
            (ClientTls(ca=pki.ca), f"IP address mismatch, certificate is not valid for '{HOST}'"),
            (ClientTls(ca=pki.ca, server_name="x"), "Hostname mismatch, certificate is not valid for 'x'"),
        ):
            assert await refused(process, security(options)) == UNVERIFIED + reason


@pytest.mark.spec("O74", "O75")
@pytest.mark.asyncio
async def test_mutual_tls_connects_only_with_a_trusted_client_certificate(pki: Pki) -> None:
    """If the certificate is missing or untrusted, the error says that NATS requires one."""
    demanding = tls_section(pki.loopback, f'ca_file: "{pki.ca}", verify: true')
    with NatsProcess(configuration=demanding) as process:
        ours = ClientTls(ca=pki.ca, cert=pki.client.cert, key=pki.client.key)
        await works(process, security(ours))
        for options in (
            ClientTls(ca=pki.ca),
            ClientTls(ca=pki.ca, cert=pki.stranger.cert, key=pki.stranger.key),
        ):
            assert (await refused(process, security(options))).startswith(f"{NO_CLIENT_CERTIFICATE} (")


@pytest.mark.asyncio
async def test_user_is_authenticated_by_certificate(pki: Pki, tmp_path: Path) -> None:
    """A NATS server may authenticate the user by the certificate (`verify_and_map`)."""
    bob = write_certificate(pki.authority, tmp_path, "bob", "bob@example.com")
    configuration = tls_section(pki.loopback, f'ca_file: "{pki.ca}", verify_and_map: true')
    configuration += 'authorization { users: [ { user: "bob@example.com" } ] }\n'
    with NatsProcess(configuration=configuration) as process:
        await works(process, security(ClientTls(ca=pki.ca, cert=bob.cert, key=bob.key)))
        stranger = ClientTls(ca=pki.ca, cert=pki.client.cert, key=pki.client.key)
        assert await refused(process, security(stranger)) == REFUSED


@pytest.mark.spec("O73", "O74")
@pytest.mark.asyncio
@pytest.mark.parametrize("field", ["secure", "ca"])
async def test_tls_is_used_when_the_client_requires_it(pki: Pki, field: str) -> None:
    """A plaintext NATS server is refused, and one on which TLS is optional gets TLS."""
    options = ClientTls(secure=True, skip_verify=True) if field == "secure" else ClientTls(ca=pki.ca)
    with NatsProcess() as process:
        assert await refused(process, security(options)) == NO_TLS
    with NatsProcess(configuration=tls_section(pki.stranger) + "allow_non_tls: true\n") as process:
        await works(process, security())
        await works(process, security(ClientTls(secure=True, skip_verify=True)))
        refusal = await refused(process, security(ClientTls(ca=pki.ca, server_name=NAME)))
        assert refusal.startswith(UNVERIFIED)


@pytest.mark.asyncio
async def test_nkey_login_over_mutual_tls_survives_a_nats_restart(pki: Pki, tmp_path: Path) -> None:
    key = user_key()
    seed = tmp_path / "seed"
    seed.write_text(key.seed)
    configuration = tls_section(pki.server, f'ca_file: "{pki.ca}", verify: true')
    configuration += f"authorization {{ users: [ {{ nkey: {key.public} }} ] }}\n"
    options = ClientTls(ca=pki.ca, server_name=NAME, cert=pki.client.cert, key=pki.client.key)
    with NatsProcess(configuration=configuration) as process:
        recorder = Recorder(process.url, security=security(options, seed=seed))
        async with recorder:
            await round_trip(recorder)
            process.kill()
            await asyncio.to_thread(process.start)
            await recorder.reconnected()
            await round_trip(recorder)


@pytest.mark.spec("O120")
@pytest.mark.asyncio
async def test_embedded_nats_server_is_verified_by_its_own_certificate(pki: Pki) -> None:
    """The streaming server trusts the configured NATS certificate without a CA, and reuses it for mutual TLS."""
    for more in ("", f'ca_file: "{pki.ca}", verify: true'):
        settings = {"tls": {"cert_file": pki.server.cert, "key_file": pki.server.key, "verify": bool(more)}}
        with NatsProcess(configuration=tls_section(pki.server, more)) as process:
            await works(process, security(own=own_server(settings)))
            if not more:
                refusal = await refused(process, security(own=EmbeddedServerTls((pki.loopback,))))
                assert refusal == f"{UNVERIFIED}unable to get local issuer certificate"


@pytest.mark.asyncio
async def test_embedded_nats_server_may_present_any_of_its_certificates(pki: Pki) -> None:
    certs = [{"cert_file": files.cert, "key_file": files.key} for files in (pki.server, pki.stranger)]
    with NatsProcess(configuration=f"tls {json.dumps({'certs': certs})}\n") as process:
        await works(process, security(own=own_server({"tls": {"certs": certs}})))


@pytest.mark.spec("O75", "O120")
@pytest.mark.asyncio
async def test_certificates_with_short_keys_and_sha1_signatures_are_accepted(tmp_path: Path) -> None:
    """The original accepts them too, as both server and client certificates."""
    weak = write_weak_certificate(tmp_path, NAME)
    settings = {"tls": {"cert_file": weak.cert, "key_file": weak.key, "ca_file": weak.cert, "verify": True}}
    with NatsProcess(configuration=tls_section(weak, f'ca_file: "{weak.cert}", verify: true')) as process:
        await works(process, security(own=own_server(settings)))
        await works(process, security(ClientTls(ca=weak.cert, cert=weak.cert, key=weak.key, server_name=NAME)))


@pytest.mark.spec("B51")
@pytest.mark.asyncio
async def test_connects_to_a_nats_server_without_header_support() -> None:
    """The connection must not request "no responders", which such a server would refuse."""
    with NatsProcess(configuration="no_header_support: true\n") as process:
        await works(process, security())


# The whole server.


SUBJECTS = """
    _STAN.discover.{0} _STAN.discover.{0}.pings _STAN.pub.{0}.> _STAN.sub.{0} _STAN.unsub.{0} _STAN.subclose.{0}
    _STAN.close.{0} _STAN.ack.{0}.> _STAN.ft.{0}.group _STAN.part.{0} _STAN.raft.{0}.> _STAN.snap.{0}.> _INBOX.>
"""
"""The subjects that the original needs for cluster ID {0} (O247)."""

CLIENT_ACKS = "_STAN.acks.>"
"""The subjects on which client libraries receive PubAcks (B15). Clients choose them, so SUBJECTS omits them."""

LOGIN = ("--user", "stan", "--pass", "p")
"""Options of a server that is the user with these permissions."""

FAULT = re.compile(r"\[(ERR|FTL)\]|Asynchronous error|Violation")


def permitting(cluster_id: str, *, without: str = "") -> str:
    """Return a configuration in which user `stan` has the permissions of O247 and anonymous clients have all."""
    subjects = [subject for subject in SUBJECTS.format(cluster_id).split() if subject != without]
    permissions = json.dumps({"publish": [*subjects, CLIENT_ACKS], "subscribe": subjects})
    users = f"{{ user: stan, password: p, permissions: {permissions} }}, {{ user: anybody, password: p }}"
    return f"authorization {{ users: [ {users} ] }}\nno_auth_user: anybody\n"


@pytest.mark.spec("O247")
@pytest.mark.asyncio
async def test_standalone_server_works_with_the_originals_nats_permissions() -> None:
    with (
        NatsProcess(configuration=permitting("one")) as nats,
        ServerProcess(nats_url=nats.url, cluster_id="one", options=(*LOGIN, "-hbi", "1s")) as server,
    ):
        await use_everything(server.url, "one")
        async with await RawClient.connect(server.url, "beating", cluster_id="one") as client, asyncio.timeout(20):
            while client.heartbeats < 2:
                await client.ping()
                await asyncio.sleep(0.05)
        server.restart()
        await use_everything(server.url, "one")
        server.stop()
        assert FAULT.search(server.log) is None
        assert FAULT.search(nats.log) is None


@pytest.mark.spec("O247")
@pytest.mark.asyncio
async def test_cluster_works_with_the_originals_nats_permissions() -> None:
    """A leader change and a snapshot transfer to an empty node cause no permission violation."""
    with (
        NatsProcess(configuration=permitting("three")) as nats,
        ThreeNodes(nats=nats, options=(*LOGIN, "-cluster_trailing_logs", "0")) as nodes,
    ):
        await use_everything(nats.url, "three")
        leader = nodes.wait_leader()
        leader.kill()
        leader.wipe()
        nodes.wait_leader(other_than=leader)
        leader.spawn()
        leader.wait_for_log("done restoring from snapshot")
        await use_everything(nats.url, "three")
        logs = [node.log for node in nodes.nodes.values()]
        assert [FAULT.search(log) for log in logs] == [None] * 3
        assert FAULT.search(nats.log) is None


@pytest.mark.spec("O244")
@pytest.mark.asyncio
async def test_missing_permission_is_logged_and_the_server_continues() -> None:
    """If NATS denies one subscription, the log names the connection, the subject and the reason.

    The server still accepts clients and publishes, but does not log that it is ready.
    """
    subject = "_STAN.unsub.one"
    with (
        NatsProcess(configuration=permitting("one", without=subject)) as nats,
        ServerProcess(nats_url=nats.url, cluster_id="one", options=LOGIN).spawned() as server,
    ):
        line = server.wait_for_log("Asynchronous error")
        assert line.endswith(
            f"[ERR] STREAM: Asynchronous error on connection _NSS-one-general, subject {subject}: "
            f'nats: Permissions Violation for Subscription to "{subject}"'
        )
        async with await RawClient.connect(server.url, "c", cluster_id="one") as client:
            assert (await client.publish("foo", b"x")).error == ""
        assert READY_TEXT not in server.log


@pytest.mark.spec("O240", "O243")
@pytest.mark.asyncio
@pytest.mark.parametrize("login", ["stan:p%40ss@", "stan:x@"])
async def test_credentials_in_the_nats_url_are_never_logged(login: str) -> None:
    """O240, O243 (TestDontExposeUserPassword): the test covers startup, a reconnect and a refused connection."""
    configuration = 'authorization { user: stan, password: "p@ss" }\n'
    with NatsProcess(configuration=configuration) as nats:
        server = ServerProcess(store="MEMORY", nats_url=f"nats://{login}{HOST}:{nats.port}", options=("-SDV",))
        server.spawn()
        try:
            if login == "stan:x@":
                line = server.wait_for_log("Failed to start: ")
                assert line.endswith(f"Failed to start: {REFUSED}")
            else:
                server.wait_ready()
                nats.kill()
                line = server.wait_for_log("has been disconnected: ")
                assert '[ERR] STREAM: connection "_NSS-test-cluster-general" has been disconnected: ' in line
                nats.start()
                line = server.wait_for_log("reconnected to NATS Server")
                assert line.endswith(
                    '[INF] STREAM: connection "_NSS-test-cluster-general" reconnected to NATS Server at '
                    f'"nats://[REDACTED]@{HOST}:{nats.port}"'
                )
        finally:
            server.stop()
        assert "stan:" not in server.log
        assert "p%40ss" not in server.log
        assert "p@ss" not in server.log


@pytest.mark.spec("O246")
@pytest.mark.asyncio
@pytest.mark.parametrize("is_trusted", [True, False])
async def test_connect_is_retried_if_nats_disconnects_while_the_system_cas_are_loading(
    pki: Pki, monkeypatch, is_trusted: bool
) -> None:
    """The system's CAs are loaded in the first TLS handshake, which may take so long that NATS disconnects.

    The retry must not load them again, and must still verify the certificate.
    """
    monkeypatch.setenv("SSL_CERT_FILE", pki.ca if is_trusted else pki.other_ca)
    loads = []
    with NatsProcess(configuration=tls_section(pki.loopback)) as nats:

        def load_until_disconnected(context: ssl.SSLContext) -> None:
            loads.append(context)
            nats.kill()  # the same end of the connection as after a handshake timeout, without waiting for one
            nats.start()
            load_system_cas(context)

        monkeypatch.setattr("server.nats.tls.load_system_cas", load_until_disconnected)
        given = Security(tls_context=TlsFiles(ClientTls()).context)
        if is_trusted:
            await works(nats, given)
        else:
            assert await refused(nats, given) == f"{UNVERIFIED}unable to get local issuer certificate"
    assert len(loads) == 1


@pytest.mark.spec("O246")
@pytest.mark.asyncio
async def test_server_uses_tls_without_options_if_nats_requires_it(pki: Pki) -> None:
    """O246 (TestTLSSwitchAutomatically): the start fails unless the system's CAs trust the NATS certificate."""
    with NatsProcess(configuration=tls_section(pki.loopback)) as nats:
        trusting = {**os.environ, "SSL_CERT_FILE": pki.ca}
        with ServerProcess(store="MEMORY", nats_url=nats.url, environment=trusting):
            pass
        server = ServerProcess(store="MEMORY", nats_url=nats.url)
        server.spawn()
        try:
            line = server.wait_for_log("Failed to start: ")
            assert line.endswith(f"Failed to start: {UNVERIFIED}unable to get local issuer certificate")
        finally:
            with suppress(ProcessLookupError):
                server.kill()
