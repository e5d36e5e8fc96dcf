"""Covers server/nats/dial.py. tests/integration/test_nats_security.py covers TLS and authentication."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from server.config.client_tls import ClientTls
from server.errors import OptionError
from server.nats.address import Address, Login, parse
from server.nats.credentials import CREDENTIALS_KEY, SEED_KEY, KeyFile
from server.nats.dial import NO_TLS, DialError, Security, build_security, dial
from server.nats.tls import EmbeddedServerTls, TlsFiles
from tests.support.nats_jwt import Operator, user_key
from tests.support.ports import HOST, free_port
from tests.unit.server.nats.harness import ScriptedServer

LOGIN = Login(user="u", password="p")


class Received(asyncio.Protocol):
    """Keeps what arrives."""

    def __init__(self) -> None:
        self.data = b""
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def data_received(self, data: bytes) -> None:
        self.data += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set_result(None)


@pytest.mark.asyncio
async def test_connect_announces_what_we_need() -> None:
    """B51: CONNECT requests headers, no-responders and echo, is not verbose, and has this server's name (O242)."""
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
async def test_login_of_the_url_goes_before_the_configured_one(
    url_login: str, configured: Login, expected: dict[str, str]
) -> None:
    """O245: credentials in a URL apply to that server, and a user alone has an empty password (O94).

    They are sent unprompted, because a server with `no_auth_user` does not request them.
    """
    async with ScriptedServer() as server:
        address = parse(f"nats://{url_login}{HOST}:{server.port}")
        dialled = await dial(address, "n", Security(login=configured))
        options = (await server.session(0)).connect_options
        await dialled.close()
    assert {key: options[key] for key in ("user", "pass", "auth_token") if key in options} == expected


@pytest.mark.asyncio
@pytest.mark.parametrize("nonce", ["abc", None])
async def test_key_signs_in_addition_to_the_login(tmp_path: Path, nonce: str | None) -> None:
    """O245: credentials or a seed beside user and password; a server that sends no nonce gets an empty one signed."""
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
async def test_files_are_read_at_each_dial(tmp_path: Path) -> None:
    """Keys are renewed while we run: an unreadable file fails this attempt, before anybody is asked, and no more."""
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
async def test_unusable_tls_files_fail_the_attempt(tmp_path: Path) -> None:
    """An unreadable CA file fails the connection attempt, but does not count as a refusal."""
    path = tmp_path / "ca"
    security = Security(tls_context=TlsFiles(ClientTls(ca=str(path))).context)
    with pytest.raises(DialError, match="cannot be read: no such file or directory") as caught:
        await dial(Address(HOST, free_port()), "n", security)
    assert not caught.value.is_refused


@pytest.mark.asyncio
async def test_bytes_behind_the_pong_are_handed_over() -> None:
    """nats-server sends an INFO right after the first PONG, so bytes that the library already read must be kept."""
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


@pytest.mark.asyncio
async def test_nobody_listening_is_a_refusal() -> None:
    """The caller can distinguish an unreachable server from one that rejects the connection (O241)."""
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
async def test_broken_handshake_fails_the_attempt(greeting: bytes, pong: bytes, reason: str) -> None:
    """Whatever a server does wrong before the PONG ends this attempt only, with a reason."""
    async with ScriptedServer() as server:
        server.greeting, server.pong = greeting, pong
        with pytest.raises(DialError) as caught:
            await dial(parse(server.url), "n", Security())
    assert reason in str(caught.value)
    assert not caught.value.is_refused


@pytest.mark.asyncio
@pytest.mark.parametrize(("scheme", "required"), [("tls", False), ("nats", True)])
async def test_demanded_tls_is_not_given_up(scheme: str, required: bool) -> None:
    """O73: a server without TLS is refused before any credentials are sent."""
    async with ScriptedServer() as server:
        address = parse(f"{scheme}://bob:secret@{HOST}:{server.port}")
        with pytest.raises(DialError) as caught:
            await dial(address, "n", Security(tls_required=required))
        assert server.sessions == []
    assert str(caught.value) == NO_TLS


@pytest.mark.asyncio
async def test_cancelled_attempt_leaves_nothing() -> None:
    """A shutdown in the middle of a handshake closes the socket and ends the library's tasks."""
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
    """Build the security settings with the credentials above."""
    return build_security(
        login=LOGIN,
        client_tls=client_tls or ClientTls(),
        credentials_file=credentials,
        nkey_seed_file=seed,
        own_server=own_server,
    )


def refusal(build_it: Callable[[], Security]) -> OptionError:
    """The refusal that calling raises."""
    with pytest.raises(OptionError) as caught:
        build_it()
    return caught.value


def test_without_options_there_is_the_login_alone() -> None:
    """O246: TLS only if the NATS server demands it, with the name of its address."""
    security = build()
    assert security.login == LOGIN
    assert (security.key_file, security.tls_required, security.server_name) == (None, False, "")


def test_options_of_tls_are_passed_on() -> None:
    """O73, O171."""
    security = build(client_tls=ClientTls(secure=True, server_name="n"))
    assert (security.tls_required, security.server_name) == (True, "n")
    assert security.tls_context() is security.tls_context()


def test_key_files_are_in_addition_to_the_login(tmp_path: Path) -> None:
    """O245: whichever is given."""
    seed, credentials = tmp_path / "seed", tmp_path / "creds"
    seed.write_text(user_key().seed)
    credentials.write_text(Operator().credentials("bob"))
    for security, key_file in (
        (build(seed=str(seed)), KeyFile(str(seed), SEED_KEY)),
        (build(credentials=str(credentials)), KeyFile(str(credentials), CREDENTIALS_KEY)),
    ):
        assert (security.login, security.key_file) == (LOGIN, key_file)


def test_files_are_looked_at_before_anything_is_dialled(tmp_path: Path) -> None:
    """O162: any unreadable file prevents the start, and the error names the file and the reason."""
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


def test_one_key_only() -> None:
    """A NATS server takes one proof; which of both would be chance."""
    error = refusal(lambda: build(credentials="a", seed="b"))
    assert str(error).startswith("credentials cannot be combined with nkey_seed_file: ")
    assert error.option == "nkey_seed_file"
