"""Tests the monitoring port of real servers: standalone, clustered, with an external NATS server, and with TLS."""

import os
import re
import signal
import ssl
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

import pytest
import trustme

from server.protocol import stan_pb2 as pb
from server.version import VERSION
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch, page, wait_page
from tests.support.network.certificates import write_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import READY_TEXT, ServerProcess
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes


@pytest.fixture(scope="module")
def server():
    """One node with its own NATS server."""
    with ServerProcess(store="MEMORY", monitoring=True) as running:
        yield running


@pytest.mark.spec("O317-O341")
@pytest.mark.asyncio
async def test_endpoints_report_client_activity(server: ServerProcess) -> None:
    """`serverz`, `channelsz` and `clientsz` report a client's publishes, deliveries and subscriptions.

    The traffic counters include refused publishes and redeliveries.
    """
    async with await RawClient.connect(server.url, "me") as client:
        before = page(f"{server.monitoring_url}/streaming/serverz")
        plain = await client.subscribe("orders", auto_ack=False, max_in_flight=2, ack_wait_s=1)
        durable = await client.subscribe("orders", durable_name="d")
        queue = await client.subscribe("orders", durable_name="q", queue_group="workers")
        for _ in range(5):
            assert (await client.publish("orders", b"12345678")).error == ""
        assert (await client.publish("bad.*", b"x")).error == "stan: invalid publish request"
        await durable.wait_count(5)
        await queue.wait_count(5)
        await plain.wait_count(4)  # two, and the same two again
        after = wait_page(
            f"{server.monitoring_url}/streaming/serverz",
            lambda found: found["out_msgs"] - before["out_msgs"] >= 14,
        )
        assert after["in_msgs"] - before["in_msgs"] == 6
        assert after["in_bytes"] > before["in_bytes"]
        assert (after["clients"], after["channels"], after["total_msgs"]) == (1, 1, 5)
        channel = wait_page(
            f"{server.monitoring_url}/streaming/channelsz?channel=orders&subs=1",
            lambda found: [one["pending_count"] for one in found["subscriptions"]] == [2, 0, 0],
        )
        assert (channel["msgs"], channel["first_seq"], channel["last_seq"], channel["subs_count"]) == (5, 1, 5, 3)
        stalled = channel["subscriptions"][0]
        assert (stalled["client_id"], stalled["max_inflight"], stalled["is_stalled"]) == ("me", 2, True)
        assert channel["subscriptions"][2]["queue_name"] == "q:workers"
        assert page(f"{server.monitoring_url}/streaming/clientsz?client=me")["subs_count"] == 3


@pytest.mark.spec("O301", "O303")
@pytest.mark.parametrize("path", ["/", "/varz", "/connz", "/routez", "/subsz", "/jsz", "/healthz", "/accountz"])
def test_nats_endpoints_are_served_on_the_same_port(server: ServerProcess, path: str) -> None:
    """The responses keep the NATS server's content type and CORS header."""
    reply = fetch(server.monitoring_url + path)
    assert reply.status == 200
    if path != "/":
        assert reply.headers["Content-Type"] == "application/json"
        assert reply.headers["Access-Control-Allow-Origin"] == "*"


@pytest.mark.spec("O204")
def test_log_shows_the_public_monitoring_port_and_never_the_private_one(server: ServerProcess) -> None:
    lines = [line for line in server.log.splitlines() if "http monitor" in line]
    assert len(lines) == 1
    assert lines[0].endswith(f"[INF] Starting http monitor on {HOST}:{server.monitoring_port}")


@pytest.mark.spec("O305", "O308")
def test_unknown_endpoints_channels_and_clients_return_404(server: ServerProcess) -> None:
    for path, text in (
        ("/streaming/", "404 page not found\n"),
        ("/streaming/other", "404 page not found\n"),
        ("/streaming/channelsz?channel=none", "Channel none not found\n"),
        ("/streaming/clientsz?client=none", "Client none not found\n"),
    ):
        reply = fetch(server.monitoring_url + path)
        assert (reply.status, reply.text) == (404, text)
    assert fetch(f"{server.monitoring_url}/streaming/isFTActive").status == 204
    assert fetch(f"{server.monitoring_url}/streaming/serverz", method="POST").status == 200


@pytest.mark.spec("O303")
def test_varz_covers_the_memory_of_both_processes(server: ServerProcess) -> None:
    """Monitoring agents read the size of the whole server from `mem`."""
    text = fetch(f"{server.monitoring_url}/metrics").text
    both, exported = (
        float(re.search(rf"^{name}\S* (\S+)", text, re.MULTILINE)[1])
        for name in ("process_resident_memory_bytes", "gnatsd_varz_mem")
    )
    shown = page(f"{server.monitoring_url}/varz")["mem"]
    assert isinstance(shown, int)
    assert [shown, exported] == pytest.approx([both, both], rel=0.1)


def test_metrics_include_the_embedded_nats_server(server: ServerProcess) -> None:
    """`/metrics` uses the names of prometheus-nats-exporter, and also counts the NATS server's starts."""
    text = fetch(f"{server.monitoring_url}/metrics").text
    server_id = page(f"{server.monitoring_url}/varz")["server_id"]
    for name in ("mem", "connections", "in_msgs", "slow_consumers"):
        assert re.search(rf'^gnatsd_varz_{name}{{server_id="{server_id}"}} \d', text, re.MULTILINE), name
    assert "\nstan_nats_server_starts_total 1\n" in text


@pytest.mark.spec("O300")
def test_port_minus_1_selects_a_free_port_and_logs_it() -> None:
    with ServerProcess(store="MEMORY", options=("-m", "-1")) as running:
        line = running.wait_for_log("Starting http monitor on ")
        assert page(f"http://{line.rpartition(' ')[2]}/streaming/serverz")["state"] == "STANDALONE"


@pytest.mark.spec("O1060")
def test_logged_address_opens_the_console_despite_a_base_path(tmp_path: Path) -> None:
    config = tmp_path / "stan.conf"
    config.write_text('http_base_path: "/nats"')
    with ServerProcess(store="MEMORY", options=("-m", "-1", "-c", str(config))) as running:
        reply = fetch(running.wait_for_log("Web console: ").rpartition(" ")[2])
    assert (reply.status, reply.headers["Content-Type"]) == (200, "text/html; charset=utf-8")


@pytest.mark.spec("O302")
def test_monitoring_port_in_use_is_a_fatal_error(server: ServerProcess) -> None:
    second = ServerProcess(store="MEMORY", options=("-m", str(server.monitoring_port)))
    second.spawn()
    line = second.wait_for_log("[FTL]")
    assert "Failed to start: can't listen to the monitor port: listen tcp " in line
    assert line.endswith("bind: address already in use")
    second.kill()
    second.remove()


@pytest.mark.spec("O303", "O305")
@pytest.mark.parametrize("base", ["/nats", "nats"])
def test_http_base_path_applies_to_nats_endpoints_but_not_to_streaming_endpoints(base: str, tmp_path: Path) -> None:
    """With `http_base_path: /nats`, `/varz` moves to `/nats/varz`.

    `/streaming/serverz` and `/metrics` keep their paths.
    """
    path = tmp_path / "nats.conf"
    path.write_text(f"http_base_path: {base}")
    with ServerProcess(store="MEMORY", monitoring=True, options=("-c", str(path))) as running:
        links = re.findall(r"href=\.(/\S+varz)\b", fetch(f"{running.monitoring_url}/nats").text)
        assert links == ["/nats/varz"]
        assert page(f"{running.monitoring_url}{links[0]}")["http_base_path"] == base
        assert "\ngnatsd_varz_connections{" in fetch(f"{running.monitoring_url}/metrics").text
        assert page(f"{running.monitoring_url}/streaming/serverz")["cluster_id"] == "test-cluster"
        assert fetch(f"{running.monitoring_url}/streaming/serverz").status == 200
        assert fetch(f"{running.monitoring_url}/varz").status == 404


@pytest.mark.spec("O301", "O304")
def test_monitoring_port_is_served_with_an_external_nats_server() -> None:
    """While that NATS server is down, `/healthz` reports the server as live but not ready."""
    with NatsProcess() as nats, ServerProcess(store="MEMORY", nats_url=nats.url, monitoring=True) as running:
        assert page(f"{running.monitoring_url}/streaming/serverz")["state"] == "STANDALONE"
        assert fetch(f"{running.monitoring_url}/").status == 200
        assert page(f"{running.monitoring_url}/varz")["connections"] == 0
        reply = fetch(f"{running.monitoring_url}/other")
        assert (reply.status, reply.text.count("\n")) == (404, 1)
        assert page(f"{running.monitoring_url}/healthz") == {"status": "ok"}
        nats.stop()
        running.wait_for_log("has been disconnected")
        reply = fetch(f"{running.monitoring_url}/healthz?kind=ready")
        assert (reply.status, "not connected to the NATS server" in reply.text) == (503, True)
        assert fetch(f"{running.monitoring_url}/healthz?kind=live").status == 200


@pytest.mark.spec("O86", "O302")
def test_https_uses_the_nats_certificate_and_needs_no_client_certificate(tmp_path: Path) -> None:
    """--tlsverify does not apply to the monitoring port."""
    authority = trustme.CA()
    files = write_certificate(authority, tmp_path, "server", HOST, "localhost")
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    port = free_port()
    options = (
        "-ms",
        str(port),
        "--tlscert",
        files.cert,
        "--tlskey",
        files.key,
        "--tlscacert",
        str(tmp_path / "ca.pem"),
    )
    context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    with ServerProcess(store="MEMORY", options=(*options, "--tls", "--tlsverify")) as running:
        running.wait_for_log(f"Starting https monitor on {HOST}:{port}")
        reply = fetch(f"https://{HOST}:{port}/streaming/serverz", context=context)
        assert (reply.status, '"state": "STANDALONE"' in reply.text) == (200, True)


@pytest.mark.spec("O310", "O322", "O340")
@pytest.mark.asyncio
async def test_restart_resets_traffic_counters_but_keeps_channel_and_subscription_details(tmp_path: Path) -> None:
    """Until the channel is recovered, `channelsz` must return 503 for it, not 404."""
    with ServerProcess(directory=tmp_path / "d", monitoring=True) as running:
        async with await RawClient.connect(running.url, "me") as client:
            assert (await client.publish("foo", b"x")).error == ""
            options = {"durable_name": "d", "queue_group": "g", "max_in_flight": 1, "ack_wait_s": 9, "start": pb.First}
            member = await client.subscribe("foo", auto_ack=False, **options)
            await member.wait_count(1)
            await client.close_subscription(member)
            running.kill()
        running.spawn()
        running.wait_for_log("Starting http monitor on ")
        statuses = set()
        while running.log.count(READY_TEXT) < 2:
            statuses.add(fetch(f"{running.monitoring_url}/streaming/channelsz?channel=foo").status)
            assert running.is_running
        running.wait_ready()
        assert statuses <= {200, 503}
        found = page(f"{running.monitoring_url}/streaming/serverz")
        assert (found["in_msgs"], found["out_msgs"], found["total_msgs"]) == (0, 0, 1)
        assert page(f"{running.monitoring_url}/streaming/channelsz?channel=foo&subs=1")["subscriptions"] == [
            {
                "client_id": "me",
                "inbox": member.inbox,
                "ack_inbox": member.ack_inbox,
                "queue_name": "d:g",
                "is_durable": True,
                "is_offline": True,
                "max_inflight": 1,
                "ack_wait": 9,
                "last_sent": 1,
                "pending_count": 1,
                "is_stalled": True,
                "lost_count": 0,
            }
        ]


# ---- three nodes


@pytest.fixture(scope="module")
def nodes():
    """A cluster whose nodes all have a monitoring port."""
    with ThreeNodes(options=("-m", "-1")) as running:
        yield running


def monitor(node: ClusterNode) -> str:
    """Return the monitoring address of a node."""
    return f"http://{node.wait_for_log('Starting http monitor on ').rpartition(' ')[2]}"


@pytest.mark.spec("O335", "O322")
@pytest.mark.asyncio
async def test_every_node_reports_the_same_channel_and_subscription_state(nodes: ThreeNodes) -> None:
    """`channelsz` shows replicated state, so it is identical on all nodes.

    In contrast, `in_msgs` in `serverz` is a local counter, which increases only on the leader.
    """
    leader = nodes.wait_leader()
    async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
        await client.subscribe("foo", auto_ack=False, max_in_flight=3, start=pb.First)
        member = await client.subscribe("foo", durable_name="d", queue_group="g", start=pb.First)
        for _ in range(9):
            assert (await client.publish("foo", b"x")).error == ""
        await member.wait_count(9)
        asked = "/streaming/channelsz?channel=foo&subs=1"
        shown = [
            wait_page(
                monitor(node) + asked,
                # Wait for each node, because they apply the deliveries and acks at different times.
                lambda found: (
                    [(one["pending_count"], one["last_sent"]) for one in found["subscriptions"]] == [(3, 3), (0, 9)]
                ),
            )
            for node in nodes.running
        ]
        assert shown[0] == shown[1] == shown[2]
        assert [one["is_stalled"] for one in shown[0]["subscriptions"]] == [True, False]
        traffic = {node.node_id: page(f"{monitor(node)}/streaming/serverz")["in_msgs"] for node in nodes.running}
        assert traffic == {node.node_id: 9 if node is leader else 0 for node in nodes.running}


@pytest.mark.spec("O350", "O352", "O353")
def test_every_node_reports_the_status_version_and_free_space_of_all_nodes(nodes: ThreeNodes) -> None:
    for node in nodes.running:
        status = wait_page(f"{monitor(node)}/streaming/statusz", lambda found: not found["problems"], timeout_s=60)
        assert [one["is_up"] for one in status["nodes"]] == [True] * 3
        assert all(one["version"] == VERSION and one["disk_free_bytes"] > 0 for one in status["nodes"])
        assert (status["copies"], status["moves"]) == ([], [])
        assert page(f"{monitor(node)}/streaming/historyz")["interval_s"] == 10


@pytest.mark.spec("O318", "O319", "O401")
def test_serverz_reports_each_nodes_raft_role_and_all_nodes_are_ready(nodes: ThreeNodes) -> None:
    leader = nodes.wait_leader()
    for node in nodes.running:
        probe = f"{monitor(node)}/healthz?kind=ready&leader=1"
        nodes.wait_until(lambda probe=probe: fetch(probe).status == 200, f"{node.node_id} is ready")
        reply = fetch(f"{monitor(node)}/streaming/serverz")
        (role,) = re.findall(r'^  "role": "(\w+)",$', reply.text, re.MULTILINE)
        assert role == ("Leader" if node is leader else "Follower")
        assert f'  "state": "CLUSTERED",\n  "role": "{role}",\n  "node_id": "{node.node_id}",' in reply.text
        assert page(f"{monitor(node)}/streaming/storez")["type"] == "RAFT_FILE"


def test_node_without_a_quorum_is_live_but_not_ready(nodes: ThreeNodes) -> None:
    """The node still shows its data, but fails a readiness check that requires a leader."""
    followers = nodes.followers()
    last = nodes.wait_leader()
    for node in followers:
        node.kill()
    wait_page(f"{monitor(last)}/streaming/serverz", lambda found: found["role"] != "Leader")
    reply = fetch(f"{monitor(last)}/healthz?kind=ready&leader=1")
    assert (reply.status, "no leader is known" in reply.text) == (503, True)
    assert fetch(f"{monitor(last)}/healthz?kind=live").status == 200
    assert fetch(f"{monitor(last)}/streaming/channelsz?subs=1").status == 200
    for node in followers:
        node.spawn()
    nodes.wait_leader()


HELD_SHUTDOWN = """
import asyncio, pathlib, sys
from server.cli.main import main
from server.node.role.raft_role import RaftRole

async def stop(self, stop=RaftRole.stop):
    while not pathlib.Path(__file__).with_name("continue").exists():
        await asyncio.sleep(0.01)
    await stop(self)

RaftRole.stop = stop
sys.exit(main())
"""
"""A server whose shutdown waits for the file `continue`. Otherwise its port could close before the first request."""


@pytest.mark.spec("O318")
def test_stopping_server_is_not_live(tmp_path: Path) -> None:
    """The liveness check returns 503 from the start of the shutdown until the monitoring port closes."""
    (tmp_path / "held.py").write_text(HELD_SHUTDOWN)
    with ServerProcess(store="MEMORY", monitoring=True, command=(str(tmp_path / "held.py"),)) as running:
        live = f"{running.monitoring_url}/healthz?kind=live"
        assert fetch(live).status == 200
        os.kill(running.pid, signal.SIGTERM)
        running.wait_for_log("Shutting down.")
        status, state = fetch(live).status, page(f"{running.monitoring_url}/streaming/serverz")["state"]
        (tmp_path / "continue").touch()
        assert (status, state) == (503, "SHUTDOWN")
        with suppress(OSError, HTTPException):  # refused or cut: the port is closed
            while True:
                assert fetch(live).status == 503
        assert running.wait_end() == 128 + signal.SIGTERM
