"""Runs three nodes on three NATS servers that are connected by routes.

The NATS servers are embedded (`--cluster`, `--routes`, docker-compose.yml) or external.
"""

import asyncio
import json
import re
import shlex
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from server.admin.access.connection import connected
from server.admin.access.data_requests import DataLink
from server.nats.dial import Security
from server.protocol import stan_pb2 as pb
from server.protocol.data_requests import DeleteChannelRequest, ReadChannels
from tests.conformance.steps import until
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.commands.admin_process import in_process
from tests.support.compose_file import read_nodes
from tests.support.monitoring.pages import page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import NoRespondersError
from tests.support.network.tcp_line import TcpLine
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes

NODES = ("node-1", "node-2", "node-3")
ROUTE_PORTS = {name: free_port() for name in NODES}
LOGIN = "router:p%40ss-w0rd"
DEADLINE_S = 30.0

COMMAND = (
    "-clustered -cluster_node_id {node} -cluster_peers node-1,node-2,node-3 -st FILE -dir /data/store"
    " -cluster_log_path /data/log -cluster nats://{login}@0.0.0.0:6222"
    " -routes nats://{login}@node-1:6222,nats://{login}@node-2:6222,nats://{login}@node-3:6222"
)


def compose_commands() -> dict[str, list[str]]:
    """The command line of each node of docker-compose.yml."""
    nodes = read_nodes(Path(__file__).parents[3] / "docker-compose.yml")
    return {name: shlex.split(str(one["command"])) for name, one in nodes.items()}


def routed(commands: dict[str, list[str]]) -> ThreeNodes:
    """Nodes that run these command lines, with free loopback ports, and temporary directories in place of /data.

    Addresses in `-routes` must name nodes by their ID.
    """
    nodes = ThreeNodes(tuple(commands), cluster_id="test-cluster", nats=NatsProcess())  # that one is never started

    def local(node: ClusterNode, before: str, word: str) -> str:
        if before in ("-cluster", "-routes"):
            own = node.name if before == "-cluster" else ""
            return re.sub(r"(?<=[/@])([\w.-]+):\d+", lambda host: f"{HOST}:{ROUTE_PORTS[own or host[1]]}", word)
        return str(free_port()) if before in ("-m", "-p") else re.sub(r"^/data\b", str(node.home), word)

    for name, words in commands.items():
        nodes[name].nats_url = None
        nodes[name].options = tuple(local(nodes[name], *pair) for pair in pairwise(["", *words]))
    return nodes


@pytest.fixture
def nodes(request: pytest.FixtureRequest) -> Iterator[ThreeNodes]:
    """Three nodes whose routes require credentials. The fixture's parameter, if any, is an additional option."""
    more = [request.param] if hasattr(request, "param") else []
    commands = {node: [*COMMAND.format(node=node, login=LOGIN).split(), *more] for node in NODES}
    with routed(commands) as running:
        yield running


async def connect(server: ServerProcess | NatsProcess, client_id: str) -> RawClient:
    """Connect a client to an embedded or external NATS server, as soon as that server has a route to the leader."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                return await RawClient.connect(server.url, client_id)
            except NoRespondersError:
                await asyncio.sleep(0.05)


async def publish(client: RawClient, data: list[bytes]) -> None:
    """Retry each publish until it is acknowledged, however often the leader changes."""
    for payload in data:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                try:
                    answer = await client.publish("orders", payload, timeout_s=0.5)
                except TimeoutError:
                    continue
                assert not answer.error
                break


async def received(subscription: RawSubscription, data: list[bytes]) -> None:
    """Wait until all the messages have arrived."""
    await subscription.wait_until(
        lambda: {message.data for message in subscription.received} >= set(data), timeout_s=DEADLINE_S
    )


def child_command_lines(server: ServerProcess) -> list[str]:
    """The command lines of the processes that a server has started."""
    pids = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
    return [Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ") for pid in pids]


@pytest.mark.spec("O102", "O103", "O414")
@pytest.mark.asyncio
async def test_cluster_with_embedded_nats_servers_survives_a_leader_kill(nodes: ThreeNodes) -> None:
    """A publisher and a subscriber at different nodes continue when the leader and its NATS die."""
    leader = await asyncio.to_thread(nodes.wait_leader)
    here, there = (node for node in nodes.nodes.values() if node is not leader)
    before, after = ([b"%b %d" % (word, number) for number in range(20)] for word in (b"before", b"after"))
    async with (
        await connect(here, "publisher") as publisher,
        await connect(there, "subscriber") as subscriber,
    ):
        subscription = await subscriber.subscribe("orders", start=pb.First, durable_name="d")
        await publish(publisher, before)
        await received(subscription, before)
        await asyncio.to_thread(leader.kill)
        await publish(publisher, after)
        await received(subscription, before + after)
        fresh = [message.sequence for message in subscription.received if not message.redelivered]
        assert fresh == sorted(set(fresh))
    successor = await asyncio.to_thread(nodes.wait_leader)
    leader.spawn()
    # The line counts the store's channels. After an early kill, the channel is only in the journal.
    await asyncio.to_thread(leader.wait_for_log, "STREAM: Recovered ")
    await asyncio.to_thread(successor.kill)
    await asyncio.to_thread(nodes.wait_leader)
    async with await connect(leader, "late") as late:
        everything = await late.subscribe("orders", start=pb.First)
        await received(everything, before + after)
    assert await asyncio.to_thread(leader.stop) == SIGTERM_STATUS
    leader.spawn()
    await asyncio.to_thread(leader.wait_for_log, "Recovered 1 channel(s)")


@pytest.mark.spec("O274", "O414")
@pytest.mark.asyncio
async def test_cluster_survives_the_loss_of_an_external_nats_server_and_of_the_leader() -> None:
    """Each node has the URLs of all NATS servers and fails over to another. No acked message is lost."""
    ports = [free_port() for _ in NODES]
    routes = ",".join(f"nats://{HOST}:{port}" for port in ports)
    with ExitStack() as stack:
        first, *others = (
            stack.enter_context(
                NatsProcess(options=("--cluster_name", "n", "--cluster", f"nats://{HOST}:{port}", "--routes", routes))
            )
            for port in ports
        )
        urls = ",".join(server.url for server in (first, *others))
        nodes = stack.enter_context(ThreeNodes(cluster_id="test-cluster", options=("-ns", urls), nats=first))
        batches = [[b"%d %d" % (batch, number) for number in range(20)] for batch in range(3)]
        async with await connect(others[0], "publisher") as publisher, await connect(others[1], "reader") as reader:
            subscription = await reader.subscribe("orders", start=pb.First, durable_name="d")
            await publish(publisher, batches[0])
            first.kill()
            await publish(publisher, batches[1])
            leader = nodes.wait_leader()
            leader.kill()
            await publish(publisher, batches[2])
            await received(subscription, [data for batch in batches for data in batch])
        assert nodes.wait_leader() is not leader


@pytest.mark.spec("O115", "O103")
@pytest.mark.parametrize("nodes", ["-DV"], indirect=True)
def test_route_credentials_are_required_and_never_logged(nodes: ThreeNodes) -> None:
    """The password for NATS routes appears in no log and not on the embedded NATS server's command line.

    A NATS server that opens a route without it is refused.
    """
    lines = [line for server in nodes.nodes.values() for line in child_command_lines(server)]
    assert any("nats-server" in line for line in lines)
    shown = "\n".join([*lines, *(node.log for node in nodes.running)])
    assert "Route connection created" in shown
    for secret in ("p%40ss-w0rd", "p@ss-w0rd"):
        assert secret not in shown
    options = ("-cluster", "nats://127.0.0.1:-1", "-routes", f"nats://{HOST}:{ROUTE_PORTS['node-1']}")
    stranger = ServerProcess(store="MEMORY", cluster_id="other", options=options)
    try:
        stranger.spawn()
        nodes["node-1"].wait_for_log("authentication error")
    finally:
        stranger.kill()
        stranger.remove()


def nats_cluster_name(server: NatsProcess) -> str:
    with socket.create_connection((HOST, server.port), DEADLINE_S) as connection, connection.makefile() as lines:
        return str(json.loads(lines.readline().removeprefix("INFO "))["cluster"])


@pytest.mark.spec("O823")
@pytest.mark.parametrize("follows_guide", [True, False])
def test_unnamed_nats_servers_keep_their_route_if_a_node_joins_with_their_name(*, follows_guide: bool) -> None:
    """Two plain NATS servers take the place of the original's remaining nodes in a rolling switch."""
    first_url, second_url = (f"nats://{HOST}:{free_port()}" for _ in range(2))
    first_http, second_http = (f"{HOST}:{free_port()}" for _ in range(2))

    def routes(address: str = first_http) -> set[int]:
        return {route["rid"] for route in page(f"http://{address}/routez")["routes"]}

    text = 'http: "{}"\ncluster {{ pool_size: -1 }}'  # the original has no pool
    with (
        NatsProcess(options=("--cluster", first_url), configuration=text.format(first_http)) as first,
        NatsProcess(options=("--cluster", second_url, "--routes", first_url), configuration=text.format(second_http)),
    ):
        wait_until(lambda: routes(second_http) and routes(), "the first route")
        (route,) = routes()

        options = ("-ft_group", "g", "-cluster", f"nats://{HOST}:{free_port()}", "-routes", first_url)
        if follows_guide:
            options += ("-cluster_name", nats_cluster_name(first))
        with ServerProcess(options=options):
            wait_until(lambda: len(routes()) == 2, "routes to both other servers")
            assert (route in routes()) == follows_guide


def bus_member(name: str, port: int, route: int, *options: str) -> ServerProcess:
    """A standalone server whose NATS server listens for routes on `port`, and opens its own to `route`."""
    routing = ("-cluster", f"nats://{HOST}:{port}", "-routes", f"nats://{HOST}:{route}", "-cluster_name", "bus")
    return ServerProcess(store="MEMORY", cluster_id=name, monitoring=True, options=(*routing, "-n", name, *options))


def routes_of(server: ServerProcess) -> list[str]:
    """The name of the other NATS server for each route."""
    return sorted(route["remote_name"] for route in page(f"{server.monitoring_url}/routez")["routes"])


@pytest.mark.spec("O102")
def test_route_to_a_load_balancer_connects_the_node_to_every_other() -> None:
    """With a pool, the connections would reach different nodes, and the pool to one of them could stay incomplete."""
    first, second, third = (free_port() for _ in range(3))
    with (
        bus_member("a", first, second),
        bus_member("b", second, first),
        TcpLine(first, first, second) as balancer,
        bus_member("c", third, balancer.entrance) as server,
    ):
        wait_until(lambda: routes_of(server) == ["a", "b"], "one route to each other node")


@pytest.mark.spec("O102")
@pytest.mark.parametrize(("setting", "routes"), [("jetstream: true", 4), ("jetstream { enabled: false }", 1)])
def test_routes_are_pooled_only_while_jetstream_is_on(setting: str, routes: int, tmp_path: Path) -> None:
    """The other NATS server has a pool, like that of release 0.13.0."""
    own, other = free_port(), free_port()
    (tmp_path / "stan.conf").write_text(setting)
    with (
        NatsProcess(options=("--cluster_name", "bus", "--cluster", f"nats://{HOST}:{other}", "-n", "other")),
        bus_member("a", own, other, "-c", str(tmp_path / "stan.conf")) as server,
    ):
        wait_until(lambda: routes_of(server) == ["other"] * routes, f"{routes} routes")


@pytest.mark.asyncio
async def test_commands_of_the_compose_file_start_a_working_cluster() -> None:
    """The commands of docker-compose.yml run as local processes, with other ports and directories."""
    with routed(compose_commands()) as nodes:
        data = [b"%d" % number for number in range(5)]
        first, *_, last = nodes.nodes.values()
        async with (
            await connect(first, "publisher") as publisher,
            await connect(last, "subscriber") as subscriber,
        ):
            subscription = await subscriber.subscribe("orders", start=pb.First)
            await publish(publisher, data)
            await received(subscription, data)
        for name in NODES:
            assert (nodes[name].home / "store").is_dir()
            assert (nodes[name].home / "log").is_dir()
        assert [await asyncio.to_thread(node.stop) for node in nodes.running] == [SIGTERM_STATUS] * 3


@pytest.mark.spec("O583")
@pytest.mark.asyncio
@pytest.mark.parametrize("nodes", ["-allow_data_requests"], indirect=True)
async def test_channel_delete_succeeds_if_the_leader_and_its_nats_server_die_before_replying(nodes: ThreeNodes) -> None:
    other, third = nodes.followers()
    dying = nodes.wait_leader()
    async with await connect(other, "me") as client:
        await publish(client, [b"x"])
    async with connected((dying.url,), Security()) as link:
        data = DataLink(link, "test-cluster")
        (channel,) = (await data.request(ReadChannels(channel="orders"))).channels
        dying.pause()  # so that the request dies with it
        changing = asyncio.create_task(data.request(DeleteChannelRequest(channel="orders", id=channel.id)))
        await asyncio.sleep(0)  # the task writes
        await link.connection.barrier()
        await asyncio.to_thread(dying.kill)
        assert (await changing).document() == {"messages": 1, "subscriptions": 0}

        async def is_logged() -> bool:  # the answer may overtake the line on its way through the pipe
            return f'{link.connection.client}" request=' in other.log + third.log

        await until(is_logged, "the request is in the next leader's log")
    look = ("messages", "ls", "orders", "--server", f"{dying.url},{other.url}")
    assert (await asyncio.to_thread(in_process, *look)).err == 'stan-admin: there is no channel "orders"\n'
