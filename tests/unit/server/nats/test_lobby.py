"""The lobby, which holds clients' requests while the server starts, on a real NATS server (O611)."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from server.config.models.client_tls import ClientTls
from server.nats import lobby as lobby_module
from server.nats.address import Login, parse
from server.nats.dial import Security, build_security
from server.nats.lobby import HELD_MAX, HELD_MAX_NS, PUBLISHES_MAX_BYTES, Lobby, Request
from server.nats.tls import own_server
from tests.support.network.certificates import write_weak_certificate
from tests.support.network.nats_jwt import user_key
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NoRespondersError, RawNats

pytestmark = pytest.mark.asyncio

SUBJECT = "_STAN.discover.c"


@pytest_asyncio.fixture(params=[None, Security()], ids=["pipelined", "dialled"])
async def opened(request: pytest.FixtureRequest) -> AsyncIterator[tuple[Lobby, RawNats]]:
    """An open lobby, and a client of the same NATS server."""
    with NatsProcess() as process:
        lobby = Lobby("c", security=request.param)
        await lobby.open(parse(process.url))
        async with await RawNats.connect(process.url) as client:
            yield lobby, client
        await lobby.close()


async def send(client: RawNats, *payloads: bytes) -> None:
    """Send connect requests, and wait until NATS has routed them."""
    for payload in payloads:
        client.publish(SUBJECT, payload, reply="r")
    await client.flush()


async def test_only_the_newest_connect_requests_are_held(opened):
    lobby, client = opened
    await send(client, *(b"%d" % number for number in range(HELD_MAX + 1)))
    await lobby.close()
    assert lobby.hand_over(pytest.fail) == [(b"%d" % number, b"r") for number in range(1, HELD_MAX + 1)]


@pytest.mark.spec("O611")
async def test_oversized_connect_request_is_not_buffered_during_startup(opened):
    """Requests are buffered until the server is ready, and large ones could exhaust its memory."""
    lobby, client = opened
    await send(client, bytes(1024 * 1024), b"usual")
    await lobby.close()
    assert [len(payload) for payload, _ in lobby.hand_over(pytest.fail)] == [len(b"usual")]


@pytest.mark.spec("O613")
async def test_oldest_publishes_are_held_in_order_up_to_a_size_limit(opened):
    lobby, client = opened
    payload = bytes(PUBLISHES_MAX_BYTES // 8)
    client.publish("_STAN.pub.c.unanswerable", b"x")
    for number in range(10):
        client.publish(f"_STAN.pub.c.{number}", payload, reply="r")
    await client.flush()
    assert await lobby.take_publishes() == [(b"_STAN.pub.c.%d" % number, payload, b"r") for number in range(7)]
    with pytest.raises(NoRespondersError):
        await client.request("_STAN.pub.c.late")


async def test_old_requests_are_dropped(opened, monkeypatch):
    lobby, client = opened
    await send(client, b"old")
    await lobby.close()
    later_ns = lobby_module.monotonic_ns() + HELD_MAX_NS + 1
    monkeypatch.setattr(lobby_module, "monotonic_ns", lambda: later_ns)
    assert lobby.hand_over(pytest.fail) == []


async def test_request_received_by_the_lobby_and_the_main_connection_is_served_once(opened):
    lobby, client = opened
    served: list[Request] = []
    lobby.hand_over(served.append)
    assert lobby.is_first_copy((b"main first", b"r"))
    await send(client, b"main first", b"lobby first")
    await lobby.close()
    assert served == [(b"lobby first", b"r")]
    assert [lobby.is_first_copy((b"lobby first", b"r")) for _ in range(2)] == [False, True]


@pytest.mark.spec("B146")
async def test_lobby_does_not_respond_to_its_own_duplicate_server_probe(opened):
    lobby, _ = opened
    async with asyncio.timeout(30):
        assert await lobby.request(SUBJECT, b"probe", 3600) is None
    await lobby.close()
    assert lobby.hand_over(pytest.fail) == []


@pytest.mark.spec("B146")
async def test_duplicate_server_probe_returns_the_other_servers_reply(opened):
    lobby, other = opened
    other.subscribe(SUBJECT, lambda message: other.publish(message.reply, b"here"))
    await other.flush()
    assert await lobby.request(SUBJECT, b"probe", 30) == b"here"


@pytest.mark.parametrize(("password", "is_open"), [("right", True), ("wrong", False)])
@pytest.mark.parametrize("is_dialled", [False, True])
async def test_lobby_opens_only_with_valid_credentials(password, is_open, is_dialled):
    with NatsProcess(options=("--user", "u", "--pass", "right")) as process:
        login = Login("u", password)
        lobby = Lobby("c", login=login, security=Security(login) if is_dialled else None)
        await lobby.open(parse(process.url))
        assert lobby.is_open == is_open
        await lobby.close()


@pytest.mark.parametrize("is_first", [False, True])
async def test_lobby_opens_with_tls_and_an_nkey(is_first: bool, tmp_path: Path):
    files, key = write_weak_certificate(tmp_path, "localhost"), user_key()
    (tmp_path / "seed").write_text(key.seed)
    tls = {"cert_file": files.cert, "key_file": files.key, "handshake_first": is_first}
    settings = {"tls": tls, "authorization": {"users": [{"nkey": key.public}]}}
    security = build_security(
        login=Login(),
        client_tls=ClientTls(),
        credentials_file="",
        nkey_seed_file=str(tmp_path / "seed"),
        own_server=own_server(settings),
    )
    with NatsProcess(configuration=json.dumps(settings)) as process:
        lobby = Lobby("c", security=security)
        await lobby.open(parse(process.url))
        assert lobby.is_open
        await lobby.close()
