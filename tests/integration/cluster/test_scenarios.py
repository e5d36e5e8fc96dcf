"""Command lines and files written for the original work with only ports and directories changed (O270-O277)."""

import os
import re
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch, page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port, is_served
from tests.support.servers.server_process import ServerProcess

SAMPLE = """
http: "127.0.0.1:{http}"         # port only, in the original's sample
listen: "127.0.0.1:{port}"
cluster {{                        # NATS routes: goes to the child
  listen: "127.0.0.1:{route}"
  routes [ nats://127.0.0.1:{other}
           nats://127.0.0.1:{route} ]
  cluster_advertise: $ADVERTISE  # from the environment
  connect_retries: 10
}}
streaming {{
  id: orders, store: file, dir: {folder}/store
  ft_group_name: "orders"
  file_options {{ buffer_size: 32mb; sync_on_flush: false; slice_max_bytes: 512mb; parallel_recovery: 64 }}
  store_limits {{
    max_msgs: 0, max_bytes: 256gb, max_age: 1h
    channels {{ "audit.>": {{ max_age: "720h" }}, temp.*: {{ max_inactivity: "10m" }} }}
  }}
}}
"""


class Command(ServerProcess):
    """A server that is started with exactly these arguments."""

    def __init__(self, words: str, *, port: int, folder: Path | None = None, **environ: str) -> None:
        super().__init__(store="MEMORY", directory=folder, environment={**os.environ, **environ})
        self.words = words.split()
        self.port = port

    def arguments(self) -> list[str]:
        return self.words


def lines(server: ServerProcess) -> list[str]:
    """Return the log without process IDs and timestamps."""
    return [re.sub(r"^\[\d+\] \S+ \S+ ", "", line) for line in server.log.splitlines()]


@pytest.mark.spec("O200-O204", "O206", "O208", "O210-O212", "O270")
def test_server_serves_monitoring_and_logs_its_startup_in_order() -> None:
    """One HTTP port serves both the NATS and the streaming endpoints."""
    port, http = free_port(), free_port()
    with Command(f"-a {HOST} -p {port} -m {http}", port=port) as server:
        assert fetch(f"http://{HOST}:{http}/streaming/serverz").status == 200
        assert fetch(f"http://{HOST}:{http}/varz").status == 200
        found = lines(server)
    expected = [
        r"\[INF\] STREAM: Starting nats-streaming-server\[test-cluster\] version \S+",
        r"\[INF\] STREAM: ServerID: [A-Za-z0-9]{22}",
        r"\[INF\] STREAM: Python version: 3\.\d+\.\d+",
        r"\[INF\] STREAM: Git commit: \[.+\]",
        rf"\[INF\] Starting http monitor on {HOST}:{http}",
        r"\[INF\] Starting nats-server",
        rf"\[INF\] Listening for client connections on {HOST}:{port}",
        r"\[INF\] Server is ready",
        r"\[INF\] STREAM: Recovering the state\.\.\.",
        r"\[INF\] STREAM: No recovered state",
        r"\[INF\] STREAM: Message store is MEMORY",
        r"\[INF\] STREAM: ---------- Store Limits ----------",
        r"\[INF\] STREAM: Channels:                  100 \*",
        r"\[INF\] STREAM: ----------------------------------",
        r"\[INF\] STREAM: Streaming Server is ready",
    ]
    position = -1
    for pattern in expected:
        position = next(
            number for number, line in enumerate(found) if number > position and re.fullmatch(pattern, line)
        )


@pytest.mark.spec("O260", "O271")
def test_server_listens_on_the_given_ports_and_monitoring_is_off_by_default() -> None:
    port, other = free_port(), free_port()
    with Command(f"-a {HOST} -p {port}", port=port) as server:
        assert is_served(port)
        assert "monitor" not in server.log
        assert "Web console is off: enable it with -m 8222" in server.log
    with Command(f"-a {HOST} -p {other} -m {port}", port=other):
        assert is_served(other)
        assert is_served(port)


@pytest.mark.spec("O209", "O272", "O273")
def test_startup_log_shows_the_file_store_with_embedded_or_external_nats(tmp_path: Path) -> None:
    """The log includes the NATS server's own lines only if that server is embedded."""
    port = free_port()
    with Command(f"-a {HOST} -p {port} -store file -dir {tmp_path}/datastore", port=port) as server:
        found = lines(server)
        assert "[INF] STREAM: Message store is FILE" in found
        assert f"[INF] STREAM: Store location: {tmp_path}/datastore" in found
        assert "[INF] Server is ready" in found
        server.stop()
    with NatsProcess() as nats:
        with Command(f"-store file -dir {tmp_path}/datastore -ns {nats.url}", port=nats.port) as server:
            found = lines(server)
        assert "[INF] STREAM: Recovered 0 channel(s)" in found
        assert "[INF] STREAM: Message store is FILE" in found
        assert all("STREAM: " in line for line in found)


@pytest.mark.spec("O166", "O213", "O276", "O277")
@pytest.mark.asyncio
async def test_sample_configuration_starts_a_server_with_its_limits(tmp_path: Path) -> None:
    """The limits in the specification's sample file appear in the log and in `storez`."""
    path, port, http, route = tmp_path / "stan.conf", free_port(), free_port(), free_port()
    path.write_text(SAMPLE.format(http=http, port=port, route=route, other=free_port(), folder=tmp_path))
    with Command(f"-sc {path}", port=port, ADVERTISE=f"127.0.0.1:{route}") as server:
        assert fetch(f"http://{HOST}:{http}/").status == 200
        for name in ("varz", "connz", "routez", "subsz", "streaming/serverz", "streaming/channelsz?subs=1"):
            assert fetch(f"http://{HOST}:{http}/{name}").status == 200
        limits = page(f"http://{HOST}:{http}/streaming/storez")["limits"]
        table = lines(server)
        async with await RawClient.connect(f"nats://{HOST}:{port}", "me", cluster_id="orders") as client:
            assert (await client.publish("audit.x", b"y")).error == ""
    assert (limits["max_msgs"], limits["max_bytes"], limits["max_age"]) == (0, 256 << 30, 3600 * 10**9)
    assert limits["channels"]["audit.>"]["max_age"] == 720 * 3600 * 10**9
    assert limits["channels"]["temp.*"]["max_inactivity"] == 600 * 10**9
    start = table.index("[INF] STREAM: -------- List of Channels --------")
    assert table[start + 1 : start + 6] == [
        "[INF] STREAM: audit.>",
        "[INF] STREAM:  |-> Age" + " " * 16 + "720h0m0s",
        "[INF] STREAM: temp.*",
        "[INF] STREAM:  |-> Inactivity" + " " * 12 + "10m0s",
        "[INF] STREAM: ----------------------------------",
    ]
    warned = [line for line in table if line.startswith("[WRN]") and "has no effect" in line]
    assert len(warned) == 3


CHART = """
port: {port}
host: "127.0.0.1"
http: "127.0.0.1:{http}"
pid_file: "{folder}/stan.pid"
cluster {{
  listen: "127.0.0.1:{route}"
  routes = [
    nats://127.0.0.1:{route}
    nats://$POD_HOST
  ]
  cluster_advertise: $CLUSTER_ADVERTISE
  connect_retries: 10
}}
streaming {{
  id: stan
  store: file
  dir: {folder}/store
  cluster {{
    node_id: $POD_NAME
    log_path: {folder}/log
    peers: ['stan-0',]
  }}
  store_limits {{
    max_age: "168h"
  }}
}}
"""


@pytest.mark.spec("O172", "O207")
def test_server_starts_with_the_configuration_of_the_old_helm_chart(tmp_path: Path) -> None:
    """The file has a node ID from the environment, single quotes, a trailing comma and a PID file."""
    path, port, http = tmp_path / "stan.conf", free_port(), free_port()
    path.write_text(CHART.format(port=port, http=http, route=free_port(), folder=tmp_path))
    environ = {"POD_NAME": "stan-0", "POD_HOST": "127.0.0.1:1", "CLUSTER_ADVERTISE": "127.0.0.1:6222"}
    with Command(f"-sc {path}", port=port, **environ) as server:
        assert (tmp_path / "stan.pid").read_text() == str(server.pid)
        found = lines(server)
        assert "[INF] STREAM: Cluster Node ID : stan-0" in found
        assert f"[INF] STREAM: Cluster Log Path: {tmp_path}/log" in found
        assert page(f"http://{HOST}:{http}/streaming/serverz")["role"] == "Leader"


@pytest.mark.spec("O216", "O217", "O219")
@pytest.mark.asyncio
async def test_debug_log_shows_subscription_events_start_positions_and_subjects() -> None:
    with ServerProcess(store="MEMORY", options=("-SD",)) as server:
        async with await RawClient.connect(server.url, "me") as client:
            for _ in range(3):
                await client.publish("foo", b"x")
            for start, more in (
                (pb.NewOnly, {}),
                (pb.LastReceived, {}),
                (pb.First, {}),
                (pb.SequenceStart, {"start_sequence": 2}),
            ):
                await client.subscribe("foo", start=start, **more)
            await client.subscribe("foo", start=pb.TimeDeltaStart, start_time_delta_ns=10**12)
            durable = await client.subscribe("foo", durable_name="d", inbox="in.d")
            await client.close_subscription(durable)
            durable = await client.subscribe("foo", durable_name="d", inbox="in.e")
            await client.unsubscribe(durable)
            first = await client.subscribe("foo", durable_name="d", queue_group="g", inbox="in.1")
            second = await client.subscribe("foo", durable_name="d", queue_group="g", inbox="in.2")
            await client.unsubscribe(second)
            await client.close_subscription(first)
            await client.subscribe("foo", durable_name="d", queue_group="g", inbox="in.3")
        server.stop()
        found = [line.removeprefix("[DBG] STREAM: ") for line in lines(server)]
    for subject in (
        "Discover subject: _STAN.discover.test-cluster",
        "Publish subject: _STAN.pub.test-cluster.>",
        "Subscribe subject: _STAN.sub.test-cluster",
        "Subscription Close subject: _STAN.subclose.test-cluster",
        "Unsubscribe subject: _STAN.unsub.test-cluster",
        "Close subject: _STAN.close.test-cluster",
        "Did not detect another server instance",
    ):
        assert subject in found
    said = [line for line in found if "subscription, subject=foo" in line]
    patterns = [
        r"\[Client:me\] Started new subscription, subject=foo, inbox=\S+, subid=1, sending new-only, seq=4",
        r"\[Client:me\] Started new subscription, subject=foo, inbox=\S+, subid=2, sending last message, seq=3",
        r"\[Client:me\] Started new subscription, subject=foo, inbox=\S+, subid=3, sending from beginning, seq=1",
        r"\[Client:me\] Started new subscription, .* sending from sequence, asked_seq=2 actual_seq=2",
        r"\[Client:me\] Started new subscription, .* sending from time time='\S+ \S+ UTC' seq=1",
        (
            r"\[Client:me\] Started new durable subscription, subject=foo, inbox=in\.d, "
            r"durable=d, subid=6, sending new-only, seq=4"
        ),
        r"\[Client:me\] Suspended durable subscription, subject=foo, inbox=in\.d, durable=d, subid=6",
        r"\[Client:me\] Resumed durable subscription, subject=foo, inbox=in\.e, durable=d, subid=6",
        r"\[Client:me\] Removed durable subscription, subject=foo, inbox=in\.e, durable=d, subid=6",
        r"\[Client:me\] Started new durable queue subscription, .*, queue=d:g, subid=7, sending new-only, seq=4",
        r"\[Client:me\] Added member to durable queue subscription, .*, inbox=in\.2, queue=d:g, subid=8",
        r"\[Client:me\] Removed member from durable queue subscription, .*, inbox=in\.2, queue=d:g, subid=8",
        r"\[Client:me\] Suspended durable queue subscription, .*, inbox=in\.1, queue=d:g, subid=7",
        r"\[Client:me\] Resumed durable queue subscription, .*, inbox=in\.3, queue=d:g, subid=9",
        r"\[Client:me\] Suspended durable queue subscription, .*, inbox=in\.3, queue=d:g, subid=9",
        *[rf"\[Client:me\] Removed subscription, subject=foo, inbox=\S+, subid={number}" for number in range(1, 6)],
    ]
    for pattern in patterns:
        assert sum(re.fullmatch(pattern, line) is not None for line in said) == 1, (pattern, said)
    assert any("[Client:me] Closed (Inbox=" in line for line in found)
