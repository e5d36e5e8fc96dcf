"""Tests mirrors, sources and migration with the JetStream of the embedded NATS server."""

import asyncio
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.builds import ClientProgram, ToolMissingError, c_client, example, jetstream_example
from tests.support.clients.jetstream import stream_of
from tests.support.clients.worker import ClientWorker
from tests.support.commands.admin_process import stan_admin
from tests.support.monitoring.pages import fetch as fetch_page
from tests.support.monitoring.pages import wait_page
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.log_reader import LogReader
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.tiers import full

CONFIGURATION = 'streaming { allow_data_requests: true, jetstream { mirror: ["orders.>", "bills"] } }'
ACKED = 2000


@pytest.fixture
def server(tmp_path: Path) -> ServerProcess:
    """A server with JetStream enabled in its embedded NATS server."""
    (tmp_path / "stan.conf").write_text(CONFIGURATION)
    return ServerProcess(directory=tmp_path / "data", monitoring=True, options=("-c", str(tmp_path / "stan.conf")))


def test_mirror_equals_its_channel_after_kills_under_load(server: ServerProcess) -> None:
    """After three kills of the server, each message has the same sequence in the JetStream stream as in the channel."""
    with server, ClientWorker(c_client(), "load") as client:
        client.connect(server.url, "load")
        client.subscribe("reader", "orders.eu", "first")
        client.send("load", "orders.eu", "m", 1_000_000, 256)
        for _ in range(3):
            client.wait_acked(len(client.acked) + ACKED)
            server.restart()
        client.wait_acked(len(client.acked) + ACKED)
        client.send("stop")
        client.wait(lambda event: event["event"] == "load_done", "end of the load", timeout_s=60)
        client.subscribe("all", "orders.eu", "first")
        client.publish("orders.eu", "last")
        client.wait(lambda event: event.get("name") == "all" and event.get("data") == "last", "last message")
        channel = [(int(str(one["sequence"])), str(one["data"]).encode()) for one in client.messages("all")]
        assert asyncio.run(stream_of(server.url, "orders-eu", len(channel))) == channel
        client.publish("other", "x")
        with pytest.raises(TimeoutError):
            asyncio.run(asyncio.wait_for(stream_of(server.url, "other", 1), 0.5))


def admin(server: ServerProcess, *words: str) -> Any:
    """Run `stan-admin jetstream` and return its JSON output."""
    return stan_admin("jetstream", *words, "--server", server.url, "--json").document


def test_status_and_metrics(server: ServerProcess) -> None:
    with server, ClientWorker(c_client(), "app") as client:
        client.connect(server.url, "app")
        for number in range(1, 8):
            client.publish("orders.eu", f"m{number}")
        asyncio.run(stream_of(server.url, "orders-eu", 7))
        found = admin(server, "verify", "orders.eu")
        assert (found["channel"], found["equal"], found["differences"]) == ("orders.eu", 7, [])
        (mirror,) = admin(server, "status")
        assert (mirror["channel"], mirror["last_sequence"], mirror["lag"], mirror["trouble"]) == ("orders.eu", 7, 0, "")
        labels = '{channel="orders.eu",stream="orders-eu",direction="to"}'
        metrics = fetch_page(f"{server.monitoring_url}/metrics").text
        assert f"stan_jetstream_lag_messages{labels} 0\n" in metrics
        assert f"stan_jetstream_up{labels} 1\n" in metrics


@pytest.mark.parametrize("language", [*full(["node"]), "python", *full(["go"])])
def test_jetstream_example_resumes_at_the_position_of_the_stan_example(language: str, server: ServerProcess) -> None:
    """After `move-durable` converts the STAN example's durable, the JetStream example gets the next message."""
    former = "c" if language == "go" else language  # Debian has no package of stan.go
    try:
        before, after = example(former, "durable"), jetstream_example(language)
    except ToolMissingError as missing:
        pytest.skip(f"examples in {language}: {missing}")
    with server, ClientWorker(c_client(), "app") as client:
        client.connect(server.url, "app")
        client.publish("bills", "one")
        assert printed(before, "bills", server.url, "#1 one", lambda: wait_acked(server, "bills")) == ["#1 one"]
        client.publish("bills", "two")
        admin(server, "move-durable", "bills", "invoices", "--yes")
        client.publish("bills", "three")
        assert printed(after, "bills", server.url, "#3 three") == ["#2 two", "#3 three"]


def wait_acked(server: ServerProcess, channel: str) -> None:
    """Wait until the subscriptions of a channel have acknowledged their messages."""
    url = f"{server.monitoring_url}/streaming/channelsz?channel={channel}&subs=1"
    wait_page(url, lambda found: not any(one["pending_count"] for one in found["subscriptions"]), timeout_s=60)


def printed(
    program: ClientProgram, name: str, url: str, last: str, wait: Callable[[], None] = lambda: None
) -> list[str]:
    """Return the messages that the example program prints, up to `last`. It is stopped after `wait`."""
    process = subprocess.Popen(
        [*program.command, name],
        env={**os.environ, **program.environment, "NATS_URL": url},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert process.stdout is not None
    output = LogReader(process.stdout)
    try:
        output.wait_for(last, timeout_s=60)
        wait()
        process.terminate()
        process.wait(60)
    finally:
        process.kill()
        process.wait()
        output.join(10)
    return [line for line in output.lines if line.startswith("#")]


def test_mirror_resumes_after_leader_and_jetstream_failures(tmp_path: Path) -> None:
    """After two leader kills and a NATS restart under load, the stream has exactly the messages of the channel."""
    (tmp_path / "stan.conf").write_text('streaming { jetstream { mirror: [">"], prefix: "js." } }')
    configuration = f'jetstream {{ store_dir: "{tmp_path}/jetstream" }}'
    with (
        NatsProcess(configuration=configuration) as nats,
        ThreeNodes(options=("-c", str(tmp_path / "stan.conf")), nats=nats) as nodes,
        ClientWorker(c_client(), "load") as client,
    ):
        client.connect(nodes.url, "load", nodes.cluster_id)
        client.send("load", "orders", "m", 1_000_000, 64)
        for _ in range(2):
            client.wait_acked(len(client.acked) + ACKED)
            leader = nodes.wait_leader()
            leader.kill()
            nodes.wait_leader(other_than=leader)
            leader.spawn()
        client.wait_acked(len(client.acked) + ACKED)
        nats.stop()
        nats.start()
        client.wait_acked(len(client.acked) + ACKED)
        client.send("stop")
        client.wait(lambda event: event["event"] == "load_done", "end of the load", timeout_s=60)
        assert client.publish("orders", "last") == ""
        client.subscribe("all", "orders", "first")
        client.wait(lambda event: event.get("name") == "all" and event.get("data") == "last", "last message")
        channel = [(int(str(one["sequence"])), str(one["data"]).encode()) for one in client.messages("all")]
        assert asyncio.run(stream_of(nodes.url, "orders", len(channel))) == channel


def test_mirror_to_jetstream_in_another_account_resumes_after_outages(tmp_path: Path) -> None:
    """Messages that the channel's limits removed while JetStream was unreachable are logged as missing."""
    configuration = f"""
        jetstream {{ store_dir: "{tmp_path}/jetstream" }}
        accounts {{
            STAN {{ users: [{{ user: stan, password: s }}] }}
            NEW {{ jetstream: enabled, users: [{{ user: new, password: n }}] }}
        }}
        no_auth_user: stan"""
    elsewhere = NatsProcess(configuration=configuration)
    login = elsewhere.url.replace("nats://", "nats://new:n@")
    (tmp_path / "stan.conf").write_text(
        f'streaming {{ store_limits {{ max_msgs: 3 }}, jetstream {{ mirror: ["orders"], url: "{login}" }} }}'
    )
    with (
        ServerProcess(directory=tmp_path / "data", options=("-c", str(tmp_path / "stan.conf"))) as server,
        ClientWorker(c_client(), "app") as client,
    ):
        client.connect(server.url, "app")
        assert client.publish("orders", "one") == ""
        server.wait_for_log("JetStream is unreachable")
        with elsewhere:
            assert asyncio.run(stream_of(login, "orders", 1)) == [(1, b"one")]
        for number in range(2, 8):
            assert client.publish("orders", str(number)) == ""
        with elsewhere:
            found = asyncio.run(stream_of(login, "orders", 7))
        assert found[-3:] == [(5, b"5"), (6, b"6"), (7, b"7")]
        assert "is missing messages 2 to 4" in server.log
