"""Connecting to a NATS server. tests/integration/nats/test_security.py covers TLS and authentication."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest

from server.config.models.client_tls import ClientTls
from server.errors import OptionError
from server.nats.address import Address, Login, parse
from server.nats.credentials import CREDENTIALS_KEY, SEED_KEY, KeyFile
from server.nats.dial import NO_TLS, DialError, Security, build_security, dial
from server.nats.tls import EmbeddedServerTls, TlsFiles
from tests.support.network.nats_jwt import Operator, user_key
from tests.support.network.ports import HOST, free_port
from tests.unit.server.nats.harness import ScriptedServer

LOGIN = Login(user="u", password="p")


class Received(asyncio.Protocol):
    """A protocol that records the data it receives."""

    def __init__(self) -> None:
        self.data = b""
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def data_received(self, data: bytes) -> None:
        self.data += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set_result(None)


@pytest.mark.spec("B51", "O242")
@pytest.mark.asyncio
async def test_connect_requests_headers_no_responders_and_echo() -> None:
    async with ScriptedServer() as server:
        dialled = await dial(parse(server.url), "_NSS-test-general", Security())
        options = (await server.session(0)).connect_options
        await dialled.close()
    assert options["headers"] is True
    assert options["no_responders"] is True
    assert options["name"] == "_NSS-test-general"
    assert options["verbose"] is False
    assert options["pedantic"] is False
    assert options["echo"] is True
    assert "user" not in options


@pytest.mark.spec("O245", "O94")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("url_login", "configured", "expected"),
    [
        ("", Login(user="u", password="p"), {"user": "u", "pass": "p"}),
        ("", Login(user="u"), {"user": "u", "pass": ""}),
        ("", Login(token="t"), {"auth_token": "t"}),
        ("a%40:b%3A@", Login(user="u", password="p"), {"user": "a@", "pass": "b:"}),
        ("tok@", Login(user="u", password="p"), {"auth_token": "tok"}),
        ("", Login(), {}),
    ],
)
async def test_connect_sends_the_credentials_from_the_url_or_else_the_configured_ones(
    url_login: str, configured: Login, expected: dict[str, str]
) -> None:
    """The mock NATS server does not ask for authentication.

    Credentials must be sent anyway, because a NATS server with `no_auth_user` does not ask either.
    """
    async with ScriptedServer() as server:
        address = parse(f"nats://{url_login}{HOST}:{server.port}")
        dialled = await dial(address, "n", Security(login=configured))
        options = (await server.session(0)).connect_options
        await dialled.close()
    assert {key: options[key] for key in ("user", "pass", "auth_token") if key in options} == expected


@pytest.mark.spec("O245")
@pytest.mark.asyncio
@pytest.mark.parametrize("nonce", ["abc", None])
async def test_nkey_signature_is_sent_along_with_user_and_password(tmp_path: Path, nonce: str | None) -> None:
    key = user_key()
    path = tmp_path / "seed"
    path.write_text(key.seed)
    security = Security(login=Login(user="u", password="p"), key_file=KeyFile(str(path), SEED_KEY))
    async with ScriptedServer() as server:
        if nonce is not None:
            server.info["nonce"] = nonce
        dialled = await dial(parse(server.url), "n", security)
        options = (await server.session(0)).connect_options
        await dialled.close()
    assert (options["user"], options["pass"], options["nkey"]) == ("u", "p", key.public)
    assert options["sig"] == security.key_file.read().proof(nonce or "")["sig"]


@pytest.mark.asyncio
async def test_key_file_is_reread_on_each_attempt(tmp_path: Path) -> None:
    path = tmp_path / "seed"
    security = Security(key_file=KeyFile(str(path), SEED_KEY))
    async with ScriptedServer() as server:
        with pytest.raises(DialError) as caught:
            await dial(parse(server.url), "n", security)
        assert str(caught.value) == f'NKey seed file "{path}" cannot be read: no such file or directory'
        assert not caught.value.is_refused
        for number, key in enumerate((user_key(), user_key())):
            path.write_text(key.seed)
            dialled = await dial(parse(server.url), "n", security)
            assert (await server.session(number)).connect_options["nkey"] == key.public
            await dialled.close()


@pytest.mark.asyncio
async def test_unreadable_tls_files_fail_the_attempt(tmp_path: Path) -> None:
    path = tmp_path / "ca"
    security = Security(tls_context=TlsFiles(ClientTls(ca=str(path))).context)
    with pytest.raises(DialError, match="cannot be read: no such file or directory") as caught:
        await dial(Address(HOST, free_port()), "n", security)
    assert not caught.value.is_refused


@pytest.mark.asyncio
async def test_bytes_after_the_first_pong_are_not_lost() -> None:
    """The NATS server sends an INFO right after that PONG, and the NATS client library may already have read it."""
    async with ScriptedServer() as server:
        server.after_pong = b"INFO {}\r\nMSG a 1 2\r\nh"
        dialled = await dial(parse(server.url), "n", Security())
        received = Received()
        rest = await dialled.take_over(received)
        (await server.session(0)).send(b"i\r\n")
        (await server.session(0)).close()
        await asyncio.wait_for(received.lost, 10)
        await dialled.close()
    assert rest + received.data == b"INFO {}\r\nMSG a 1 2\r\nhi\r\n"


@pytest.mark.spec("O241")
@pytest.mark.asyncio
async def test_closed_port_is_reported_as_connection_refused() -> None:
    with pytest.raises(DialError) as caught:
        await dial(Address(HOST, free_port()), "n", Security())
    assert caught.value.is_refused


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("greeting", "pong", "reason"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n", b"", "expecting INFO"),
        (b"INFO nonsense\r\n", b"", "json parse error"),
        (b"INFO " + b"x" * 200_000, b"", "limit"),
        (b"INFO {}\r\n", b"-ERR 'Authorization Violation'\r\n", "nats: Authorization Violation"),
        (b"INFO {}\r\n", b"+OK\r\n", "did not answer PING"),
    ],
)
async def test_broken_handshake_fails_the_attempt_with_a_reason(greeting: bytes, pong: bytes, reason: str) -> None:
    async with ScriptedServer() as server:
        server.greeting, server.pong = greeting, pong
        with pytest.raises(DialError) as caught:
            await dial(parse(server.url), "n", Security())
    assert reason in str(caught.value)
    assert not caught.value.is_refused


@pytest.mark.spec("O73")
@pytest.mark.asyncio
@pytest.mark.parametrize(("scheme", "required"), [("tls", False), ("nats", True)])
async def test_required_tls_refuses_a_plain_server_before_sending_credentials(scheme: str, required: bool) -> None:
    async with ScriptedServer() as server:
        address = parse(f"{scheme}://bob:secret@{HOST}:{server.port}")
        with pytest.raises(DialError) as caught:
            await dial(address, "n", Security(tls_required=required))
        assert server.sessions == []
    assert str(caught.value) == NO_TLS


@pytest.mark.asyncio
async def test_cancelled_attempt_leaves_no_tasks() -> None:
    async with ScriptedServer() as server:
        server.greeting = b""
        attempt = asyncio.create_task(dial(parse(server.url), "n", Security()))
        while not asyncio.all_tasks() - {asyncio.current_task(), attempt}:
            await asyncio.sleep(0)
        attempt.cancel()
        with pytest.raises(asyncio.CancelledError):
            await attempt


def build(
    *,
    client_tls: ClientTls | None = None,
    credentials: str = "",
    seed: str = "",
    own_server: EmbeddedServerTls | None = None,
) -> Security:
    """Build the security settings, with `LOGIN` as the credentials."""
    return build_security(
        login=LOGIN,
        client_tls=client_tls or ClientTls(),
        credentials_file=credentials,
        nkey_seed_file=seed,
        own_server=own_server,
    )


def refusal(build_it: Callable[[], Security]) -> OptionError:
    """Call the function and return the OptionError that it raises."""
    with pytest.raises(OptionError) as caught:
        build_it()
    return caught.value


@pytest.mark.spec("O246")
def test_default_security_has_only_the_credentials() -> None:
    security = build()
    assert security.login == LOGIN
    assert (security.key_file, security.tls_required, security.server_name) == (None, False, "")


@pytest.mark.spec("O73", "O171")
def test_tls_options_are_passed_on() -> None:
    security = build(client_tls=ClientTls(secure=True, server_name="n"))
    assert (security.tls_required, security.server_name) == (True, "n")
    assert security.tls_context() is security.tls_context()


@pytest.mark.spec("O245")
def test_key_file_is_used_along_with_user_and_password(tmp_path: Path) -> None:
    seed, credentials = tmp_path / "seed", tmp_path / "creds"
    seed.write_text(user_key().seed)
    credentials.write_text(Operator().credentials("bob"))
    for security, key_file in (
        (build(seed=str(seed)), KeyFile(str(seed), SEED_KEY)),
        (build(credentials=str(credentials)), KeyFile(str(credentials), CREDENTIALS_KEY)),
    ):
        assert (security.login, security.key_file) == (LOGIN, key_file)


@pytest.mark.spec("O162")
def test_unreadable_files_are_refused_before_connecting(tmp_path: Path) -> None:
    missing = str(tmp_path / "missing")
    reason = f'"{missing}" cannot be read: no such file or directory'
    cases = (
        (lambda: build(credentials=missing), f"NATS credentials file {reason}"),
        (lambda: build(seed=missing), f"NKey seed file {reason}"),
        (lambda: build(client_tls=ClientTls(ca=missing)), f"client CA file {reason}"),
        (lambda: build(client_tls=ClientTls(cert=missing, key=missing)), f"client certificate file {reason}"),
        (lambda: build(own_server=EmbeddedServerTls(((missing, missing),))), f"TLS certificate file {reason}"),
    )
    for build_it, text in cases:
        assert str(refusal(build_it)) == text


def test_credentials_file_and_seed_file_cannot_be_combined() -> None:
    error = refusal(lambda: build(credentials="a", seed="b"))
    assert str(error).startswith("credentials cannot be combined with nkey_seed_file: ")
    assert error.option == "nkey_seed_file"


@pytest.mark.spec("O1062")
@pytest.mark.asyncio
async def test_server_that_sends_neither_info_nor_a_tls_handshake_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("server.nats.dial.STEP_TIMEOUT_S", 0.1)
    with socket.create_server((HOST, 0)) as listener, pytest.raises(DialError, match="nats: timeout"):
        await dial(Address(*listener.getsockname(), is_secure=True), "n", build(client_tls=ClientTls(skip_verify=True)))


@pytest.mark.spec("O1062")
@pytest.mark.asyncio
@pytest.mark.parametrize("text", ["[SSL: WRONG_VERSION_NUMBER] wrong version number", "[SSL] record layer failure"])
async def test_late_info_causes_a_second_attempt_with_any_openssl(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    attempts = []

    async def connect(client) -> None:
        attempts.append(client._detects_tls_first)
        error = ssl.SSLError(ssl.SSL_ERROR_SSL, text)
        error.reason = None
        raise error

    monkeypatch.setattr("server.nats.dial._Client._select_next_server", connect)
    with pytest.raises(DialError):
        await dial(Address(HOST, free_port(), is_secure=True), "n", build(client_tls=ClientTls(skip_verify=True)))
    assert attempts == [True, False]
