"""Every mode works with exactly the NATS permissions of the manual, and lends them to nobody (O247, O249)."""

import asyncio
import json
import re
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.conformance.steps import listen
from tests.support.clients.full_session import use_everything
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import stan_admin
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import RawNats
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

pytestmark = pytest.mark.asyncio

PAGE = (Path(__file__).parents[3] / "docs/reference/subjects.md").read_text()
LISTED = {verb: json.loads(subjects) for verb, subjects in re.findall(r"(publish|subscribe): (\[.*\])", PAGE)}
REQUESTS = re.findall(r"^\| `(_STAN\S+)`", PAGE.partition("## Cluster subjects")[0], re.MULTILINE)
JETSTREAM = re.findall(r"`(\$JS\.A\S+)`", PAGE)
PINGS = "_STAN.discover.C.pings"
OPTIONS = ("--user", "stan", "--pass", "p", "-allow_data_requests")


def restricted_nats(publish=LISTED["publish"], settings=""):
    """Clients without credentials are applications."""
    application = {"publish": [*REQUESTS, "_INBOX.>"], "subscribe": ["_INBOX.>", "_STAN.acks.>"]}
    users = [
        {"user": "stan", "password": "p", "permissions": LISTED | {"publish": publish}},
        {"user": "app", "password": "p", "permissions": application},
        {"user": "operator", "password": "p"},
    ]
    return NatsProcess(configuration=f"no_auth_user: app\nauthorization {{ users: {json.dumps(users)} }}\n{settings}")


@contextmanager
def without_violations(**options):
    with restricted_nats(**options) as nats:
        yield nats
    assert "Violation" not in nats.log


async def admin(nats, *words, user="operator"):
    url = nats.url.replace("//", f"//{user}:p@")
    done = await asyncio.to_thread(stan_admin, *words, "--server", url, "--cluster", "C")
    assert done.status == 0, done


def server_with(nats, file, settings):
    file.write_text(f"streaming {{ {settings} }}")
    return ServerProcess(nats_url=nats.url, cluster_id="C", options=(*OPTIONS, "-c", str(file)))


@pytest.mark.spec("O247")
@pytest.mark.parametrize("settings", ["", "partitioning: true, store_limits { channels { foo: {} } }"])
async def test_listed_permissions_are_enough_for_a_standalone_server(tmp_path, settings):
    unused = ("_STAN.raft.", "_STAN.ft.")
    publish = [subject for subject in LISTED["publish"] if not subject.startswith(unused)]
    with without_violations(publish=publish) as nats, server_with(nats, tmp_path / "conf", settings):
        await use_everything(nats.url, "C")
        await admin(nats, "channels", "purge", "foo", "--yes")


@pytest.mark.spec("O247")
async def test_listed_permissions_are_enough_for_data_commands_with_the_servers_credentials(tmp_path):
    """That is how stan-admin connects in a pod."""
    with without_violations() as nats, server_with(nats, tmp_path / "conf", ""):
        await use_everything(nats.url, "C")
        await admin(nats, "channels", "purge", "foo", "--yes", user="stan")


@pytest.mark.spec("O247")
async def test_listed_permissions_are_enough_for_an_ft_group(tmp_path):
    with without_violations() as nats, FtPair(nats.url, tmp_path, cluster_id="C", options=OPTIONS) as pair:
        pair.take_over(is_killed=False)
        await use_everything(nats.url, "C")


@pytest.mark.spec("O247")
async def test_listed_permissions_are_enough_for_a_cluster():
    with without_violations() as nats, ThreeNodes(nats=nats, cluster_id="C", options=OPTIONS, is_patient=True) as nodes:
        await use_everything(nats.url, "C")
        leader = nodes.wait_leader()
        leader.stop()
        nodes.wait_leader(other_than=leader)
        leader.wipe()
        leader.spawn()
        leader.wait_for_log("configuration members")
        await use_everything(nats.url, "C")


@pytest.mark.spec("O247")
async def test_listed_permissions_are_enough_for_cluster_groups(tmp_path):
    with without_violations() as nats, ExitStack() as running:
        for group, channel in (("one", "foo"), ("two", "bar")):
            cluster = f'cluster {{ group: {group}, node_id: a, bootstrap: true, log_path: "{tmp_path / group}" }}'
            settings = f"partitioning: true, store_limits {{ channels {{ {channel}: {{}} }} }}, {cluster}"
            running.enter_context(server_with(nats, tmp_path / f"{group}.conf", settings))
        async with await RawClient.connect(nats.url, "stays", cluster_id="C") as client:
            assert (await client.publish("foo", b"x")).error == ""
            await admin(nats, "channels", "move", "foo", "--to", "two", "--yes")
            assert (await client.publish("foo", b"x")).error == ""
        await use_everything(nats.url, "C")


@pytest.mark.spec("O247", "O249")
async def test_listed_permissions_are_enough_for_mirrors_and_sources(tmp_path):
    """A channel's name does not lead a mirror to a reserved subject."""
    publish = [*LISTED["publish"], *JETSTREAM, "foo", "$KV.jobs"]
    settings = 'jetstream { mirror: [">"], source: ["copy=foo"] }'
    with (
        without_violations(publish=publish, settings=f'jetstream {{ store_dir: "{tmp_path}" }}') as nats,
        server_with(nats, tmp_path / "conf", settings) as server,
    ):
        async with await RawClient.connect(nats.url, "app", cluster_id="C") as client:
            durable = await client.subscribe("foo", durable_name="d", auto_ack=False)
            for channel in ("foo", "foo", "$KV.jobs", "$JS.API.STREAM.DELETE.foo"):
                assert (await client.publish(channel, b"x")).error == ""
            await durable.take(2)
            durable.ack(2)
            copy = await client.subscribe("copy", start=pb.First)
            await copy.take(2, timeout_s=30)
        server.wait_for_log('"$JS.API.STREAM.DELETE.foo" is reserved')
        await admin(nats, "jetstream", "verify", "foo")
        await admin(nats, "jetstream", "verify", "$KV.jobs")
        await admin(nats, "jetstream", "move-durable", "foo", "d", "--yes")


@pytest.mark.spec("O247")
async def test_cluster_that_may_not_search_for_the_original_warns_once():
    publish = [subject for subject in LISTED["publish"] if subject != PINGS]
    with restricted_nats(publish) as nats, ThreeNodes(("a",), nats=nats, cluster_id="C", options=OPTIONS) as nodes:
        await use_everything(nats.url, "C")
        leader = nodes.wait_leader()
        leader.stop()
        assert nats.log.count("Violation") >= 2
        (line,) = [line for line in leader.lines if PINGS in line]
        assert "[WRN]" in line
        assert "cannot detect an original server" in line


@pytest.mark.spec("O249")
async def test_custom_discover_prefix_reserves_only_its_two_subjects(tmp_path):
    with NatsProcess() as process, server_with(process, tmp_path / "conf", "discover_prefix: team"):
        async with await RawNats.connect(process.url) as nats:
            for inbox, is_refused in (("team.C", True), ("team.C.pings", True), ("team.C.inbox", False)):
                request = pb.ConnectRequest(clientID="app", heartbeatInbox=inbox)
                response = await nats.request("team.C", request.SerializeToString())
                assert bool(pb.ConnectResponse.FromString(response.data).error) == is_refused


@pytest.mark.spec("O249")
@pytest.mark.parametrize("subject", [PINGS, "_STAN.raft.C.node.peers", "_STAN.data.C.read.nothing"])
async def test_reply_subject_cannot_reach_the_cluster(subject):
    transfer = "_STAN.raft.C.node.transfer"
    ping = pb.Ping(connID=b"unknown").SerializeToString()
    with ThreeNodes(("a",), cluster_id="C", options=("-allow_data_requests",)) as nodes:
        async with await RawNats.connect(nodes.url) as nats:
            seen = []
            nats.subscribe(transfer, seen.append)
            nats.publish(subject, ping, reply=transfer)
            await nats.request(subject, ping)
            assert seen == []
        nodes.wait_leader().wait_for_log(f"Refused to send to '{transfer}'")


@contextmanager
def across_accounts():
    """Yield the URLs for the server and for a client, whose reply subjects NATS rewrites."""
    own = 'S { users: [{ user: stan, password: p }], exports: [{ service: "_STAN.>" }] }'
    other = (
        'A { users: [{ user: app, password: p }], imports: [{ service: { account: S, subject: "_STAN.discover.>" } }] }'
    )
    with NatsProcess(configuration=f"accounts {{ {own}, {other} }}\nno_auth_user: app") as nats:
        yield nats.url, nats.url


@contextmanager
def across_gateways():
    ports = {"near": free_port(), "far": free_port()}
    listed = json.dumps([{"name": name, "url": f"nats://{HOST}:{port}"} for name, port in ports.items()])
    near, far = (
        NatsProcess(configuration=f'gateway {{ name: {name}, listen: "{HOST}:{port}", gateways: {listed} }}')
        for name, port in ports.items()
    )
    with near, far:
        yield near.url, far.url


@pytest.mark.spec("O249")
@pytest.mark.parametrize("topology", [across_accounts, across_gateways])
async def test_replies_reach_a_custom_inbox_prefix_through_accounts_and_gateways(topology):
    with topology() as (near, far), ServerProcess(nats_url=near, cluster_id="C", options=OPTIONS):
        async with await RawNats.connect(far) as nats, asyncio.timeout(30):
            replies = listen(nats, "team.inbox")
            while not any(reply.data for reply in replies):  # until the gateways have exchanged their interest
                nats.publish(PINGS, pb.Ping(connID=b"unknown").SerializeToString(), reply="team.inbox")
                await asyncio.sleep(0.05)
            assert responses.CLIENT_REPLACED in {pb.PingResponse.FromString(reply.data).error for reply in replies}
