"""Runs nats-py and nats.js with the NATS permissions that the guide gives to moved applications."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest

from tests.support.clients.builds import CLIENTS, ToolMissingError, jetstream_example
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure
from tests.support.clients.raw_client import RawClient
from tests.support.manual import Page
from tests.support.servers.server_process import ServerProcess
from tests.support.tiers import full

PASSWORD = "PASSWORD"
CONSUMERS = {"billing": "pull", "audit": "push"}
"""The kind of each consumer. Its service logs in under the same name."""

FORBIDDEN_TO_ALL = (
    "PUB $JS.API.STREAM.DELETE.orders-eu 0\r\n",
    "PUB $JS.API.STREAM.PURGE.orders-eu 0\r\n",
    "PUB $JS.API.STREAM.UPDATE.orders-eu 0\r\n",
    "PUB $JS.API.STREAM.MSG.GET.orders-eu 0\r\n",
    "PUB $JS.API.CONSUMER.CREATE.orders-eu.another 0\r\n",
    "PUB $JS.API.CONSUMER.DELETE.orders-eu.billing 0\r\n",
    "PUB $JS.API.CONSUMER.DELETE.orders-eu.audit 0\r\n",
    "PUB _STAN.raft.test-cluster.node-1 0\r\n",
    "PUB bills 0\r\n",
    "SUB orders.eu 1",
)
RESERVED = {
    "billing": (
        "PUB $JS.API.CONSUMER.MSG.NEXT.orders-eu.billing 0\r\n",
        "PUB $JS.ACK.orders-eu.billing.1.1.1.0.0 0\r\n",
        "PUB $JS.ACK._.account.orders-eu.billing.1.1.1.0.0 0\r\n",
    ),
    "audit": (
        "SUB deliver.orders.eu.audit 1",
        "PUB $JS.ACK.orders-eu.audit.1.1.1.0.0 0\r\n",
        "PUB $JS.ACK._.account.orders-eu.audit.1.1.1.0.0 0\r\n",
    ),
    "shop": ("PUB orders.eu 0\r\n",),
}
"""The operations that only one user needs."""


@pytest.fixture(scope="module", params=["false", *full(["true"])], ids=["short-acks", "long-acks"])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    """A server with the guide's users, for each format of ack subjects. The test's own clients log in as `stan`."""
    (users,) = Page("docs/operate/jetstream/applications.md").take("permissions")
    directory = tmp_path_factory.mktemp("permissions")
    path = directory / "stan.conf"
    options = configure(path, [], jetstream='mirror: ["orders.>"]', streaming="username: stan, password: secret")
    nats = f"""
        authorization {{ users: [
          {{ user: stan, password: secret }}
          {users}
        ] }}
        no_auth_user: stan
        feature_flags {{ js_ack_fc_v2: {request.param} }}
    """
    path.write_text(path.read_text() + nats)
    with ServerProcess(directory=directory / "data", options=options) as started:
        yield started


def run(language: str, *command: str) -> str:
    """Run a client with the NATS library of the language's example, and return its output."""
    try:
        environment = os.environ | jetstream_example(language).environment
    except ToolMissingError as missing:
        pytest.skip(f"examples in {language}: {missing}")
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.strip()


def run_nats_py(url: str, kind: str, user: str) -> str:
    login = url.replace("://", f"://{user}:{PASSWORD}@")
    return run("python", sys.executable, str(CLIENTS / "jetstream_worker.py"), login, kind, user, "orders.eu=1")


def run_nats_js(url: str, kind: str, user: str) -> str:
    return run("node", "node", str(CLIENTS / "jetstream_service.js"), url, kind, user, PASSWORD)


async def create_durables(url: str) -> None:
    async with await RawClient.connect(url, "old") as client:
        await client.subscribe("orders.eu", durable_name="billing")
        await client.subscribe("orders.eu", durable_name="audit")


def move(app: Application, words: str) -> None:
    done = app.admin("jetstream", *words.split(), "--yes")
    assert done.status == 0, done


def is_refused(url: str, user: str, operation: str) -> bool:
    """Send one operation of the NATS protocol as `user`, and return whether its permissions forbid it."""
    address = urlsplit(url)
    login = json.dumps({"user": user, "pass": PASSWORD, "verbose": False})
    with socket.create_connection((address.hostname, address.port), TIMEOUT_S) as connection:
        connection.sendall(f"CONNECT {login}\r\n{operation}\r\nPING\r\n".encode())
        with connection.makefile() as replies:
            assert replies.readline().startswith("INFO")
            return "Permissions Violation" in replies.readline()


def test_moved_applications_work_with_the_guides_permissions(server: ServerProcess) -> None:
    app = Application(server.url)
    asyncio.run(create_durables(server.url))
    assert app.publish("orders.eu", "backlog") == ""
    app.settled("orders.eu", 1)

    move(app, "move-durable orders.eu billing")
    move(app, "move-durable orders.eu audit --deliver-subject deliver.{channel}.{consumer} --deliver-group audit")
    for user, kind in CONSUMERS.items():
        assert run_nats_py(server.url, kind, user) == "orders.eu backlog"

    move(app, "move-publishers orders.eu")
    assert run_nats_js(server.url, "publish", "shop") == "2"
    for user, kind in CONSUMERS.items():
        assert run_nats_js(server.url, kind, user) == "2"
        assert app.api(f"CONSUMER.INFO.orders-eu.{user}")["ack_floor"]["stream_seq"] == 2


@pytest.mark.parametrize("user", RESERVED)
def test_application_can_neither_change_streams_nor_act_as_another(server: ServerProcess, user: str) -> None:
    of_others = [operation for owner in RESERVED if owner != user for operation in RESERVED[owner]]
    forbidden = [*FORBIDDEN_TO_ALL, *of_others]
    assert [operation for operation in forbidden if not is_refused(server.url, user, operation)] == []
    assert not is_refused(server.url, user, "SUB _INBOX.reply 1")
