"""`stan-admin cluster` manages the members and the leadership of a real cluster over NATS."""

import asyncio
import json
import urllib.request

import pytest

from server.admin.access.monitoring_client import Monitor
from server.monitoring.node_status import NOT_A_MEMBER
from server.version import UNKNOWN_COMMIT, VERSION
from tests.conformance.cluster_steps import publish_again, read_all
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow
from tests.support.commands.admin_process import Terminal, in_process, stan_admin
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.three_nodes import ThreeNodes, bad_lines


@pytest.fixture(scope="module")
def nodes():
    """Three nodes that accept operator requests."""
    with ThreeNodes(options=("-cluster_allow_add_remove_node", "-m", "-1"), is_patient=True) as running:
        yield running


def cluster(nodes, *arguments, how=stan_admin):
    """Run a `cluster` command against these nodes."""
    return how("cluster", *arguments, "--server", nodes.url, "--cluster", nodes.cluster_id)


def members(nodes):
    """Return the state of each cluster member, by node ID."""
    found = cluster(nodes, "peers", "--json", how=in_process).document
    return {one["node_id"]: one["state"] for one in found["members"]}


@pytest.mark.asyncio
async def test_cluster_transfer_makes_the_named_node_leader_and_loses_no_acked_message(nodes):
    published = {}
    async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
        for _ in range(2):
            wanted = (await asyncio.to_thread(nodes.followers))[0].node_id
            await all_follow(nodes, client.nats)  # the leader transfers only to a node that it has heard from
            moving = asyncio.create_task(asyncio.to_thread(cluster, nodes, "transfer", wanted, "--yes", "--json"))
            while not moving.done():
                data = b"%d" % len(published)
                published[data] = client.publish_nowait("orders", data)
                await asyncio.sleep(0.01)
            assert moving.result().document["leader"] == wanted
        await publish_again(client, "orders", b"last")
        acked = {data for data, answer in published.items() if answer.done() and not answer.result().error}
        assert acked
        assert acked <= {one.data for one in await read_all(client, "orders", b"last")}
    allowed = ("together with --nats_server: -p",)
    assert bad_lines(nodes.nodes.values(), allowed=allowed) == []


@pytest.mark.spec("O940-O944")
@pytest.mark.asyncio
async def test_clients_ls_finds_the_busiest_publisher_on_the_current_leader(nodes):
    """A node that is not the leader, or no longer, passes on the leader's rates."""
    urls = {name: one.wait_for_log("Starting http monitor on ").rpartition(" ")[2] for name, one in nodes.nodes.items()}

    def clients_ls(where, *words):
        return asyncio.to_thread(in_process, "clients", "ls", "--monitor", where, *words)

    async def ranked(key):
        found = (await clients_ls(",".join(urls.values()), "--sort", key, "--json")).document
        return [(one["id"], "is_closed" in one) for one in found if one["msgs_per_s"] and one["id"] != "me"]

    async with await RawClient.connect(nodes.url, "large", cluster_id=nodes.cluster_id) as large:
        async with await RawClient.connect(nodes.url, "-many", cluster_id=nodes.cluster_id) as many:
            await asyncio.gather(*(many.publish("rates", b"x") for _ in range(20)), large.publish("rates", bytes(9000)))
        assert await ranked("msgs") == [("-many", True), ("large", False)]
        assert await ranked("bytes") == [("large", False), ("-many", True)]
        assert await ranked("total_msgs") == [("-many", True), ("large", False)]

        former = (await asyncio.to_thread(nodes.wait_leader)).node_id
        await all_follow(nodes, large.nats)
        assert (await asyncio.to_thread(cluster, nodes, "transfer", "--yes", how=in_process)).status == 0
        await publish_again(large, "rates", b"x")
        await all_follow(nodes, large.nats)
        assert await ranked("msgs") == [("large", False)]
        listed, by_rate = await clients_ls(urls[former]), await clients_ls(urls[former], "--sort", "msgs")
        assert [(one.status, one.err) for one in (listed, by_rate)] == [(0, ""), (0, "")]
        assert "-" not in listed.out.split()[-2:]


def test_cluster_remove_removes_a_node_after_confirmation_and_cluster_add_restores_it(nodes):
    gone = nodes.followers()[0].node_id
    refused = cluster(nodes, "remove", gone, how=in_process)
    assert refused == (1, "", "stan-admin: stdin is not a terminal: pass --yes to change the cluster\n")
    place = ("--server", nodes.url, "--cluster", nodes.cluster_id)
    for answer, status in (("n\n", 1), ("y\n", 0)):
        with Terminal("cluster", "remove", gone, *place) as terminal:
            terminal.wait_for(r"\[y/N\]: ")
            terminal.press(answer)
            assert terminal.wait_end() == status
    assert gone not in members(nodes)
    assert cluster(nodes, "add", gone).out == f'node "{gone}" is a member\n'
    assert set(members(nodes)) == {"a", "b", "c"}


@pytest.mark.spec("O660")
def test_dry_runs_of_cluster_commands_leave_the_membership_unchanged(nodes):
    """A dry run shows the resulting quorum, and refuses a node that is not a member."""
    follower, name = nodes.followers()[0].node_id, f'cluster "{nodes.cluster_id}"'
    for words, effect in (
        (("remove", follower), f"leaves {name} with 2 members"),
        (("add", "d"), f'Adding node "d" gives {name} 4 members'),
        (("add", "d"), "and a quorum of 3. Dry run"),
        (("add", "a"), 'Node "a" is already a member'),
    ):
        done = cluster(nodes, *words, "--dry-run", how=in_process)
        assert (done.status, effect in done.out) == (0, True), done
    for command in ("remove", "transfer"):
        refused = cluster(nodes, command, "typo", "--dry-run", how=in_process)
        assert refused == (1, "", f'stan-admin: {name} has no member "typo"; its members are a, b, c\n')
    transfer = cluster(nodes, "transfer", "--dry-run", "--json", how=in_process)
    assert (transfer.document["from"] in "abc", "cannot check" in transfer.err) == (True, True)
    for words in (["--dry-run"], []):
        assert cluster(nodes, "add", "x" * 300, *words, how=in_process).status == 1
    assert set(members(nodes)) == {"a", "b", "c"}


@pytest.mark.spec("O640", "O647")
def test_removed_node_is_not_shown_as_healthy(nodes):
    """/healthz, the metrics, the console and `stan-admin status` show it as not ready until it rejoins."""
    gone = nodes.followers()[0]
    url = f"http://{gone.wait_for_log('Starting http monitor on ').rpartition(' ')[2]}"
    mark = gone.mark()
    removed = cluster(nodes, "remove", gone.node_id, "--yes", "--json", how=in_process)
    assert removed.document == {"removed": gone.node_id, "changed": True}
    gone.wait_for_log("this node was removed from its cluster", since=mark)
    monitor = Monitor(url)
    assert monitor.health() == ("not ready", NOT_A_MEMBER)
    assert monitor.fetch("/healthz", kind="live")[0] == 200
    names = ("stan_ready", "stan_leader_known", "stan_raft_is_member")
    assert {name: one.value for name, one in monitor.samples(names).items()} == dict.fromkeys(names, 0)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/streaming/events") as events:
        event = json.loads(next(line for line in events if line.startswith(b"data:")).removeprefix(b"data:"))
    assert (event["role"], event["problem"]) == ("Non-member", NOT_A_MEMBER)
    assert {one["role"] for one in event["nodes"]} == {"Non-member", ""}
    status = in_process("status", "--monitor", url)
    assert (status.status, "non-member, not ready" in status.out) == (1, True)
    added = cluster(nodes, "add", gone.node_id, "--json", how=in_process)
    assert added.document == {"added": gone.node_id, "changed": True, "state": "follower"}
    nodes.wait_until(lambda: in_process("status", "--monitor", url).status == 0, "the node is ready again")
    (node,) = in_process("status", "--json", "--monitor", url).document
    assert (node["role"], node["version"]) == ("follower", VERSION)
    assert f"Git commit: [{node['commit'] or UNKNOWN_COMMIT}]" in gone.log


@pytest.mark.spec("O642")
def test_misspelt_node_ids_are_reported_in_text_json_and_exit_status(nodes):
    error = f'cluster "{nodes.cluster_id}" has no member "typo"; its members are a, b, c'
    assert cluster(nodes, "remove", "typo", "--yes", how=in_process) == (1, "", f"stan-admin: {error}\n")
    done = cluster(nodes, "remove", "typo", "--yes", "--json", how=in_process)
    assert (done.status, json.loads(done.out)) == (1, {"removed": None, "changed": False, "error": error})
    assert cluster(nodes, "add", "a", how=in_process) == (0, 'node "a" was already a member\n', "")
    done = cluster(nodes, "add", "typo", "--json", how=in_process)
    assert (done.status, json.loads(done.out)) == (3, {"added": "typo", "changed": True, "state": "unreachable"})
    done = cluster(nodes, "add", "typo", how=in_process)
    assert (done.status, done.out.endswith("run stan-admin cluster remove typo\n")) == (3, True)

    # With two such members, the quorum needs every real node.
    assert cluster(nodes, "add", "typo2", how=in_process).status == 3
    for word in ("--dry-run", "--yes"):
        assert cluster(nodes, "remove", nodes.followers()[0].node_id, word, how=in_process).status == 1
    assert 'whether node "d" is running' in cluster(nodes, "add", "d", "--dry-run", how=in_process).err
    assert cluster(nodes, "remove", "typo2", "--yes", how=in_process).status == 0
    assert cluster(nodes, "remove", "typo", "--yes", how=in_process) == (0, 'node "typo" was removed\n', "")


def test_cluster_commands_report_an_unknown_node_id_and_an_invalid_cluster_id(nodes):
    for node_id, shown in (("x", "x"), ("\udcff", "\ufffd")):
        assert cluster(nodes, "transfer", node_id, "--yes", how=in_process).err == (
            f'stan-admin: transferring leadership to node "{shown}": it is no member of the cluster\n'
        )
    refused = in_process("cluster", "peers", "--server", nodes.url, "--cluster", "a b")
    assert refused.err.startswith('stan-admin: invalid cluster ID "a b": ')


def test_connection_error_names_the_address_without_credentials():
    address = f"{HOST}:{free_port()}"
    done = in_process("cluster", "peers", "--server", f"nats://me:secret@{address}")
    assert done == (1, "", f"stan-admin: nats://{address}: nats: no servers available for connection\n")


def test_password_is_taken_from_an_option_or_the_environment_and_auth_errors_are_reported():
    users = "{user: a, password: secret}, {user: b, password: secret, permissions: {publish: none}}"
    with NatsProcess(configuration=f"authorization {{ users: [{users}] }}") as nats:
        peers = ("cluster", "peers", "--server", nats.url)
        assert in_process(*peers).err == f"stan-admin: {nats.url}: nats: Authorization Violation\n"
        found = in_process(*peers, "--user", "a", STAN_PASSWORD="secret")
        assert f'no leader of cluster "test-cluster" responds at {nats.url}: ' in found.err
        refused = in_process(*peers, "--user", "b", "--pass", "secret")
        assert refused.err.startswith("stan-admin: NATS server: Permissions Violation for Publish")
