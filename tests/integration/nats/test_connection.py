"""Tests the behaviour of server/nats/connection.py and dial.py that only a real NATS server can verify."""

import asyncio
import json
import os
import signal
import ssl
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from server.errors import NatsUnavailableError
from server.nats import connection as connection_module
from server.nats.address import Address, Login
from server.nats.dial import NO_TLS, DialError, Security, dial
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.network.tcp_line import TcpLine
from tests.unit.server.nats.harness import Recorder


@pytest.fixture
def nats_server() -> Iterator[NatsProcess]:
    """A NATS server without options."""
    with NatsProcess() as process:
        yield process


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    """The CA that signs the certificates of this module."""
    return trustme.CA()


def trusting(authority: trustme.CA) -> Security:
    """Trust only the CA `authority`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(context)
    return Security(tls_context=lambda: context)


def certified(authority: trustme.CA, name: str, folder: Path) -> tuple[str, ...]:
    """Return the options for a NATS server that requires TLS and has a certificate for `name`."""
    certificate = authority.issue_cert(name)
    key, chain = folder / "key.pem", folder / "chain.pem"
    certificate.private_key_pem.write_to_path(key)
    for blob in certificate.cert_chain_pems:
        blob.write_to_path(chain, append=True)
    return ("--tls", "--tlscert", str(chain), "--tlskey", str(key))


@pytest.fixture
def tls_options(authority: trustme.CA, tmp_path: Path) -> tuple[str, ...]:
    """Return the options for a NATS server that requires TLS and has a certificate for the loopback address."""
    return certified(authority, HOST, tmp_path)


async def connections(port: int) -> list[dict[str, object]]:
    """The connections that the NATS server's monitoring on `port` shows."""

    def ask() -> bytes:
        with urllib.request.urlopen(f"http://{HOST}:{port}/connz", timeout=10) as answer:
            content: bytes = answer.read()
            return content

    found: list[dict[str, object]] = json.loads(await asyncio.to_thread(ask))["connections"]
    return found


async def round_trip(recorder: Recorder) -> None:
    """Check that the connection receives a message that it publishes."""
    sid = recorder.connection.subscribe("round.trip")
    recorder.connection.write((b"PUB round.trip 2\r\n", b"hi", b"\r\n"))
    await recorder.until(lambda: (b"MSG round.trip %d 2" % sid, b"hi") in recorder.messages)


@pytest.mark.spec("O242")
@pytest.mark.asyncio
async def test_connection_name_appears_in_connz() -> None:
    http_port = free_port()
    with NatsProcess(options=("-m", str(http_port))) as process:
        recorder = Recorder(process.url)
        async with recorder:
            (shown,) = await connections(http_port)
    assert shown["name"] == "_NSS-test-general"


@pytest.mark.asyncio
@pytest.mark.parametrize("size", [0, 1, 1024 * 1024])
async def test_payloads_from_empty_to_max_payload_pass_through_nats_unchanged(
    nats_server: NatsProcess, size: int
) -> None:
    recorder = Recorder(nats_server.url)
    payload = bytes(range(256)) * (size // 256) + b"x" * (size % 256)
    async with recorder as connection:
        assert connection.max_payload == 1024 * 1024
        connection.subscribe("big")
        connection.write((b"PUB big %d\r\n" % size, payload, b"\r\n"))
        await recorder.until(lambda: recorder.messages)
    assert recorder.messages[0][1] == payload


@pytest.mark.spec("B236")
@pytest.mark.asyncio
async def test_reconnect_restores_subscriptions_before_on_connected_and_drops_offline_publishes(
    nats_server: NatsProcess,
) -> None:
    """Of the messages published during the outage and in the `on_connected` callback, only the latter arrive."""
    recorder = Recorder(nats_server.url, on_connected=lambda connection: connection.write((b"PUB up 0\r\n\r\n",)))
    recorder.connection.subscribe("up")
    recorder.connection.subscribe("stale")
    async with recorder as connection:
        await recorder.until(lambda: len(recorder.messages) == 1)
        nats_server.kill()
        await recorder.until(lambda: not connection.is_connected)
        for _ in range(3):
            assert connection.write((b"PUB stale 0\r\n\r\n",)) is False
        await asyncio.to_thread(nats_server.start)
        await recorder.reconnected()
        await recorder.until(lambda: len(recorder.messages) == 2)
        await connection.barrier()
    assert [line for line, _ in recorder.messages] == [b"MSG up 1 0"] * 2
    assert [event.partition(":")[0] for event in recorder.events] == [
        "connected",
        "disconnected",
        "connected",
        "closed",
    ]


@pytest.mark.asyncio
async def test_subscription_is_in_effect_once_barrier_returns(nats_server: NatsProcess) -> None:
    recorder = Recorder(nats_server.url)
    async with recorder as connection, await RawNats.connect(nats_server.url) as other:
        for number in range(50):
            connection.subscribe(f"s.{number}")
            await connection.barrier()
            other.publish(f"s.{number}", b"x")
            await recorder.until(lambda number=number: len(recorder.messages) == number + 1)


@pytest.mark.spec("B51")
@pytest.mark.asyncio
async def test_no_responders_status_arrives_as_a_raw_hmsg(nats_server: NatsProcess) -> None:
    recorder = Recorder(nats_server.url)
    async with recorder as connection:
        connection.subscribe("_INBOX.me")
        connection.write((b"PUB nobody _INBOX.me 0\r\n\r\n",))
        await recorder.until(lambda: recorder.messages)
    line, payload = recorder.messages[0]
    assert line.startswith(b"HMSG _INBOX.me 1 ")
    assert payload.startswith(b"NATS/1.0 503")


@pytest.mark.asyncio
async def test_connection_recovers_after_nats_closes_it_for_an_oversized_message(nats_server: NatsProcess) -> None:
    recorder = Recorder(nats_server.url)
    async with recorder as connection:
        size = connection.max_payload + 1
        connection.write((b"PUB big %d\r\n" % size, b"x" * size, b"\r\n"))
        await recorder.reconnected()
        await connection.barrier()
        await round_trip(recorder)


@pytest.mark.spec("O244")
@pytest.mark.asyncio
async def test_permission_violation_is_logged_and_keeps_the_connection(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = tmp_path / "nats.conf"
    permissions = 'permissions { publish { deny: "no.pub" }, subscribe { deny: "no.sub" } }'
    config.write_text(f"authorization {{ users: [ {{ user: u, password: p, {permissions} }} ] }}\n")
    with NatsProcess(options=("-c", str(config))) as process:
        recorder = Recorder(process.url, security=Security(login=Login(user="u", password="p")))
        async with recorder as connection:
            connection.subscribe("no.sub")
            connection.write((b"PUB no.pub 0\r\n\r\n",))
            await connection.barrier()
            await round_trip(recorder)
            assert recorder.events == ["connected"]
    for subject in ("no.sub", "no.pub"):
        assert f"Asynchronous error on connection _NSS-test-general, subject {subject}: " in caplog.text


@pytest.mark.spec("O244")
@pytest.mark.asyncio
async def test_revoked_subscription_is_restored_once_it_is_permitted_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection_module, "PING_INTERVAL_S", 1.0)
    config = tmp_path / "nats.conf"

    def permit(subject: str) -> None:
        user = f'{{ user: u, password: p, permissions {{ subscribe: "{subject}" }} }}'
        config.write_text(f"authorization {{ users: [ {user} ] }}\n")

    permit("a")
    with NatsProcess(options=("-c", str(config))) as process:
        recorder = Recorder(process.url, security=Security(login=Login(user="u", password="p")))
        async with recorder as connection:
            connection.subscribe("a")
            await connection.barrier()
            permit("b")
            os.kill(process.pid, signal.SIGHUP)
            async with asyncio.timeout(20):
                while "subject a: nats: Permissions Violation for Subscription" not in caplog.text:
                    await connection.barrier()
            permit("a")
            os.kill(process.pid, signal.SIGHUP)
            async with asyncio.timeout(20):
                while not recorder.messages:
                    connection.write((b"PUB a 0\r\n\r\n",))
                    await asyncio.sleep(0.05)
            assert recorder.events == ["connected"]


@pytest.mark.spec("O245")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("options", "login", "url_login"),
    [
        (("--user", "u", "--pass", "p@:/"), Login(user="u", password="p@:/"), ""),
        (("--user", "u", "--pass", "p@:/"), Login(), "u:p%40%3A%2F@"),
        (("--auth", "tok"), Login(token="tok"), ""),
        (("--auth", "tok"), Login(), "tok@"),
    ],
)
async def test_connection_authenticates_again_after_a_nats_restart(
    options: tuple[str, ...], login: Login, url_login: str
) -> None:
    """A user and password, or a token, may come from the options or from the URL."""
    with NatsProcess(options=options) as process:
        recorder = Recorder(f"nats://{url_login}{HOST}:{process.port}", security=Security(login=login))
        async with recorder:
            await round_trip(recorder)
            process.kill()
            await asyncio.to_thread(process.start)
            await recorder.reconnected()
            await round_trip(recorder)


@pytest.mark.spec("O241")
@pytest.mark.asyncio
@pytest.mark.parametrize("login", [Login(), Login(user="u", password="wrong"), Login(token="u")])
async def test_wrong_credentials_fail_the_first_connection_with_the_reason_from_nats(login: Login) -> None:
    with NatsProcess(options=("--user", "u", "--pass", "p")) as process:
        recorder = Recorder(process.url, security=Security(login=login))
        with pytest.raises(NatsUnavailableError, match=r"^nats: Authorization Violation$"):
            await recorder.connection.connect()


@pytest.mark.asyncio
async def test_reconnect_is_retried_after_nats_rejects_the_credentials() -> None:
    """The reconnect succeeds once the NATS server accepts the credentials again."""
    port = free_port()
    recorder = Recorder(f"nats://{HOST}:{port}", security=Security(login=Login(user="u", password="p")))
    with NatsProcess(port=port, options=("--user", "u", "--pass", "p")):
        await recorder.connection.connect()
    with NatsProcess(port=port, options=("--user", "u", "--pass", "other")) as process:
        refused = asyncio.to_thread(process.wait_for_log, "authentication error", timeout_s=20.0)
        await refused
        assert not recorder.connection.is_connected
    with NatsProcess(port=port, options=("--user", "u", "--pass", "p")):
        await recorder.reconnected()
        await round_trip(recorder)
        await recorder.connection.close()


@pytest.mark.spec("O246")
@pytest.mark.asyncio
@pytest.mark.parametrize("scheme", ["nats", "tls"])
async def test_tls_is_used_whenever_the_nats_server_requires_it(
    authority: trustme.CA, tls_options: tuple[str, ...], scheme: str
) -> None:
    """The URL's scheme does not matter. Large messages and reconnects work over TLS."""
    with NatsProcess(options=tls_options) as process:
        recorder = Recorder(f"{scheme}://{HOST}:{process.port}", security=trusting(authority))
        async with recorder as connection:
            connection.subscribe("big")
            payload = b"x" * connection.max_payload
            connection.write((b"PUB big %d\r\n" % len(payload), payload, b"\r\n"))
            await recorder.until(lambda: recorder.messages)
            assert recorder.messages[0][1] == payload
            process.kill()
            await asyncio.to_thread(process.start)
            await recorder.reconnected()
            await round_trip(recorder)
            connection.write((b"PUB big 1\r\nx\r\n",))
            recorder.failures.append(ZeroDivisionError("bug"))
            await recorder.reconnected(2)
            await connection.barrier()


@pytest.mark.spec("O246")
@pytest.mark.asyncio
async def test_untrusted_certificate_prevents_the_start(tls_options: tuple[str, ...]) -> None:
    with NatsProcess(options=tls_options) as process:
        for security in (Security(), trusting(trustme.CA())):
            recorder = Recorder(process.url, security=security)
            with pytest.raises(NatsUnavailableError, match="TLS certificate of the NATS server cannot be verified: "):
                await recorder.connection.connect()


@pytest.mark.asyncio
async def test_certificate_of_a_server_dialled_by_ip_address_is_verified_against_the_given_host_name(
    authority: trustme.CA, tmp_path: Path
) -> None:
    """A NATS cluster announces its servers by IP address, but their certificates contain host names.

    The connection therefore needs a separate host name for the verification.
    """
    options = certified(authority, "nats.example", tmp_path)
    security = trusting(authority)
    with NatsProcess(options=options) as process:
        await (await dial(Address(HOST, process.port, tls_name="nats.example"), "n", security)).close()
        with pytest.raises(DialError, match="TLS certificate of the NATS server cannot be verified: "):
            await dial(Address(HOST, process.port), "n", security)


@pytest.mark.spec("O73")
@pytest.mark.asyncio
async def test_required_tls_refuses_a_plaintext_server_with_the_error_of_the_original(nats_server: NatsProcess) -> None:
    recorder = Recorder(nats_server.url, security=Security(tls_required=True))
    with pytest.raises(NatsUnavailableError) as caught:
        await recorder.connection.connect()
    assert str(caught.value) == NO_TLS


@pytest.mark.asyncio
async def test_close_flushes_a_large_last_write(nats_server: NatsProcess) -> None:
    received: list[NatsMessage] = []
    async with await RawNats.connect(nats_server.url) as other:
        other.subscribe("last", received.append)
        await other.flush()
        async with Recorder(nats_server.url) as connection:
            payload = b"x" * connection.max_payload
            connection.write([b"PUB last %d\r\n%b\r\n" % (len(payload), payload)] * 3)
        # The reply shows that the NATS server has read all earlier data.
        async with asyncio.timeout(20):
            while len(received) < 3:
                await other.flush()
    assert all(message.data == payload for message in received)


@pytest.mark.spec("B457", "O766")
@pytest.mark.asyncio
async def test_only_new_subscription_skips_messages_still_in_transit_between_nats_servers() -> None:
    """A message that is delayed on a NATS route can reach a subscription created after it was published.

    A subscription made with `only_new=True` must not receive such a message.
    """
    port = free_port()

    async def until_routed(subject: str) -> None:
        """Wait until the sender's server knows all subscriptions, and its earlier messages have arrived."""
        connection.subscribe(subject)
        while not any(subject.encode() in line for line, _ in recorder.messages):
            sender.publish(subject)
            await asyncio.sleep(0.01)

    cluster = "cluster {{ name: c, listen: {}:{}, routes: [{}] }}".format
    with (
        NatsProcess(configuration=cluster(HOST, port, "")) as first,
        TcpLine(port) as route,
        NatsProcess(configuration=cluster(HOST, free_port(), f'"nats://{HOST}:{route.entrance}"')) as second,
    ):
        recorder = Recorder(second.url, queue_groups="auto")
        async with recorder as connection, await RawNats.connect(first.url) as sender, asyncio.timeout(60):
            drawing = connection.subscribe("x.*")
            await until_routed("first")
            with route.holding():
                sender.publish("x.ordinary", b"old")
                sender.publish("x.new", b"old")
                await sender.flush()
                connection.subscribe("x.ordinary")
                connection.subscribe("x.new", only_new=True)
                connection.unsubscribe(drawing)
                await connection.barrier()
            await until_routed("second")
            sender.publish("x.new", b"new")
            await until_routed("third")
    received = [(line.split()[1], payload) for line, payload in recorder.messages if payload]
    assert received == [(b"x.ordinary", b"old"), (b"x.new", b"new")]


@pytest.mark.spec("B457")
@pytest.mark.asyncio
async def test_only_new_subscription_falls_back_to_an_ordinary_one_if_nats_denies_queue_groups(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """`only_new` uses a NATS queue group to exclude older messages. Each message must still arrive once."""
    permissions = 'subscribe { allow: [">", "listed workers"], deny: ["denied *"] }'
    users = f"authorization {{ users: [ {{ user: u, password: p, permissions {{ {permissions} }} }} ] }}"
    subjects = [b"listed", b"denied", b"free"]
    with NatsProcess(configuration=users) as process:
        recorder = Recorder(process.url, security=Security(login=Login(user="u", password="p")), queue_groups="always")
        async with recorder as connection:
            for subject in subjects:
                connection.subscribe(subject.decode(), only_new=True)
            connection.write([b"PUB %b 0\r\n\r\n" % subject for subject in subjects])
            await connection.barrier()
            assert not connection.refusal
    assert [line.split()[1] for line, _ in recorder.messages] == subjects
    (warning,) = (one for one in caplog.records if one.levelname in {"WARNING", "ERROR"})
    assert 'may not use a queue group on "listed"' in warning.getMessage()


@pytest.mark.spec("B457")
@pytest.mark.asyncio
async def test_queue_subscription_revoked_by_a_nats_reload_is_replaced_by_an_ordinary_one(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An `only_new` subscription is a NATS queue subscription, which a reload of NATS permissions can forbid.

    The connection then subscribes without a queue group, and reports a permission violation if that is forbidden too.
    """
    monkeypatch.setattr(connection_module, "FIRST_PONG_S", 3600.0)
    config = tmp_path / "nats.conf"
    users = "authorization {{ users: [ {{ user: u, password: p, permissions {{ subscribe {{ deny: [{}] }} }} }} ] }}"
    config.write_text(users.format("other"))
    with NatsProcess(options=("-c", str(config))) as process:
        recorder = Recorder(process.url, security=Security(login=Login(user="u", password="p")), queue_groups="always")
        async with recorder as connection, asyncio.timeout(20):
            connection.subscribe("a", only_new=True)
            connection.subscribe("b", only_new=True)
            await connection.barrier()
            config.write_text(users.format('"a *", b'))
            os.kill(process.pid, signal.SIGHUP)
            await asyncio.to_thread(process.wait_for_log, "Reloaded server configuration")
            await connection.barrier()  # the errors precede this PONG
            connection.write((b"PUB a 0\r\n\r\nPUB b 0\r\n\r\n",))
            await connection.barrier()
            assert [line.split()[1] for line, _ in recorder.messages] == [b"a"]
            assert connection.refusal == 'Permissions Violation for Subscription to "b"'
    assert "may not use a queue group" in caplog.text
