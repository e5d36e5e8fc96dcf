"""While NATS denies subscribing or replying, the server is not ready and reports why.

It becomes ready as soon as NATS permits both.
"""

import os
import signal
from pathlib import Path

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import READY_TEXT, ServerProcess

FULL = "maximum subscriptions exceeded"


def unready(server: ServerProcess) -> str:
    """Return the reason why the server is not ready, once that reason is also in the log."""
    reply = fetch(f"{server.monitoring_url}/healthz?kind=ready")
    assert reply.status == 503
    assert fetch(f"{server.monitoring_url}/healthz?kind=live").status == 200
    return reply.text


async def publish(server: ServerProcess) -> None:
    """Publish as an ordinary application does."""
    async with await RawClient.connect(server.url, "me") as client:
        assert (await client.publish("foo", b"x")).error == ""


@pytest.mark.spec("O244", "O304")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("denied", "reason"),
    [
        ('subscribe: { deny: "_STAN.sub.test-cluster" }', 'for Subscription to \\"_STAN.sub.test-cluster\\"'),
        ('publish: { deny: "_INBOX.>" }', 'for Publish to \\"_INBOX.'),
    ],
)
async def test_server_becomes_ready_when_a_reload_permits_a_denied_subject(
    tmp_path: Path, denied: str, reason: str
) -> None:
    path = tmp_path / "c"
    users = (
        "authorization {{ users: [ {{ user: stan, password: p{} }}, {{ user: app, password: p }} ] }}\n"
        "no_auth_user: app\n"
    )
    streaming = "streaming { username: stan, password: p }"
    path.write_text(users.format(f", permissions {{ {denied} }}") + streaming)
    with ServerProcess(store="MEMORY", monitoring=True, options=("-c", str(path))).spawned() as server:
        server.wait_for_log("nats: Permissions Violation for ")
        assert (
            f"the NATS server rejected an operation that this server requires: Permissions Violation {reason}"
            in unready(server)
        )
        assert READY_TEXT not in server.log
        path.write_text(users.format("") + streaming)
        os.kill(server.pid, signal.SIGHUP)
        server.wait_ready()
        assert fetch(f"{server.monitoring_url}/healthz?kind=ready").status == 200
        await publish(server)


@pytest.mark.spec("O244", "O304")
@pytest.mark.asyncio
async def test_server_is_not_ready_while_embedded_nats_allows_too_few_subscriptions(tmp_path: Path) -> None:
    (tmp_path / "c").write_text("max_subs: 8")
    with ServerProcess(store="MEMORY", monitoring=True, options=("-c", str(tmp_path / "c"))).spawned() as server:
        server.wait_for_log(f"nats: {FULL}")
        assert f"the NATS server rejected an operation that this server requires: {FULL}" in unready(server)
        assert READY_TEXT not in server.log


@pytest.mark.spec("O243", "O244", "O304")
@pytest.mark.asyncio
async def test_server_is_not_ready_while_external_nats_allows_too_few_subscriptions() -> None:
    with (
        NatsProcess(configuration="max_subs: 8") as nats,
        ServerProcess(store="MEMORY", monitoring=True, nats_url=nats.url).spawned() as server,
    ):
        server.wait_for_log(f"nats: {FULL}")
        assert FULL in unready(server)
        restart(nats, "")
        server.wait_ready()
        await publish(server)
        assert fetch(f"{server.monitoring_url}/healthz").status == 200
        mark = server.mark()
        restart(nats, "max_subs: 8")
        server.wait_for_log(f"nats: {FULL}", since=mark)
        assert FULL in unready(server)
        mark = server.mark()
        restart(nats, "")
        server.wait_for_log("reconnected to NATS Server", since=mark)
        await publish(server)
        assert fetch(f"{server.monitoring_url}/healthz").status == 200


def restart(nats: NatsProcess, configuration: str) -> None:
    """Restart on the same port."""
    nats.stop()
    nats.configuration = configuration
    nats.start()


@pytest.mark.spec("O623")
@pytest.mark.parametrize(
    "configuration",
    [
        "max_payload: 1024",
        "accounts { A { users: [{user: a, password: p}], limits { max_payload: 1024 } } }\nno_auth_user: a",
    ],
    ids=["server", "account"],
)
def test_cluster_node_fails_to_start_if_the_max_payload_of_external_nats_is_too_small(
    tmp_path: Path, configuration: str
) -> None:
    options = ("-clustered", "-cluster_bootstrap", "-cluster_node_id", "a", "-cluster_log_path", str(tmp_path / "log"))
    with NatsProcess(configuration=configuration) as nats:
        server = ServerProcess(directory=tmp_path / "data", nats_url=nats.url, options=options)
        server.spawn()
        assert server.wait_end() == 1
    assert (
        f"[FTL] STREAM: Failed to start: max_payload of the NATS server {nats.url}"
        " must be at least 1444 bytes in this cluster,"
        " got 1024" in server.log
    )
