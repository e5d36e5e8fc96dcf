"""`stan-admin --server local://` changes the data of servers that accept no data requests from NATS."""

import asyncio
import re
import shlex
from contextlib import ExitStack

import pytest

from server.admin.access import retries
from server.admin.access.connection import ClusterAddress, run_connected
from server.admin.access.monitors import open_monitors
from server.monitoring.console.details import DETAILS, MESSAGES
from server.protocol.data_api import subject
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.servers.cluster_groups import CLUSTER_ID, configuration
from tests.support.servers.three_nodes import PATIENT, ThreeNodes, bad_lines


@pytest.mark.spec("O870", "O871", "O933", "O1061")
def test_purge_on_any_node():

    async def publish(url):
        async with await RawClient.connect(url, "me") as client:
            await asyncio.gather(*(client.publish_nowait("orders", b"x" * 900_000) for _ in range(3)))

    with ThreeNodes(cluster_id="test-cluster", is_patient=True) as cluster:
        asyncio.run(publish(cluster.url))
        for sequence, node in enumerate(cluster.nodes.values(), 1):
            place = ("--server", f"local://{node.pid}")
            purge = ("channels", "purge", "orders", "--to-seq", str(sequence), "--yes", "--actor", "ann", *place)
            assert in_process("messages", "get", "orders", "3", "--json", *place).document["size"] == 900_000
            assert 'not "other"' in in_process(*purge, "--cluster", "other").err
            assert in_process(*purge) == (0, "purged: 1 channel, 1 message\n", "")
        for node in cluster.nodes.values():
            node.wait_for_log("action=purge first=3 last=3")
        (lines,) = {tuple(re.findall("Removal: .*", node.log)) for node in cluster.nodes.values()}
        form = (
            r'Removal: channel="orders" action=purge first=(.) last=\1 reason=operator by="ann@\S+ local://" via=local'
        )
        assert [re.fullmatch(rf"{form} time=[\d-]+T[\d:]+Z index=\d+", line)[1] for line in lines] == ["1", "2", "3"]
        for words, error in (
            ("channels move orders --to eu", "require partitioning with cluster groups"),
            ("groups ls", "the local cluster has no cluster groups"),
            ("cluster remove a --yes --cluster_group eu", "does not belong to a cluster group"),
            ("jetstream status", "no JetStream mirror or source is configured"),
        ):
            assert error in in_process(*words.split(), *place).err
        purges = subject(cluster.cluster_id, "change.channels.purge")
        assert run_connected(ClusterAddress(cluster.url), lambda link: link.has_no_subscribers(purges))
        assert bad_lines(cluster.nodes.values()) == []


def run_on(node, words):
    done = in_process(*words.split(), "--server", f"local://{node.pid}", "--json")
    assert done.status == 0, (words, done)
    return done.document


@pytest.mark.spec("O1186")
def test_members_and_leadership_change_through_any_node_but_not_over_nats():
    with ThreeNodes(cluster_id="other", is_patient=True) as cluster:
        first = cluster.wait_leader()
        second, third = (node for node in cluster.nodes.values() if node is not first)
        refused = in_process("cluster", "transfer", "--yes", "--server", cluster.url, "--cluster", "other")
        assert "-cluster_allow_add_remove_node" in refused.err
        assert "local://" in refused.err

        assert run_on(third, "cluster peers")["leader"] == first.node_id
        assert run_on(third, f"cluster transfer {second.node_id} --yes")["leader"] == second.node_id
        plan = in_process("cluster", "remove", third.node_id, "--dry-run", "--server", f"local://{first.pid}")
        assert "leaves the local cluster with 2 members" in plan.out
        assert run_on(first, f"cluster remove {third.node_id} --yes")["changed"]
        assert run_on(second, f"cluster add {third.node_id}")["changed"]
        assert "invalid" in in_process("cluster", "add", "a b\n\udcff", "--server", f"local://{first.pid}").err
        assert run_on(second, f"cluster remove {second.node_id} --yes")["changed"]


@pytest.mark.full
@pytest.mark.spec("O1187")
def test_follower_reaches_every_cluster_group(tmp_path):
    async def publish(url):
        async with await RawClient.connect(url, "me", cluster_id=CLUSTER_ID) as client:
            await client.publish("us.x", b"one")

    with ExitStack() as running:
        nats = running.enter_context(NatsProcess())

        def start(name, node_ids, *more):
            options = (*configuration(tmp_path, f"{name}.>", more=PATIENT), "-cluster_group", name, *more)
            return running.enter_context(ThreeNodes(node_ids, nats=nats, cluster_id=CLUSTER_ID, options=options))

        eu, us = start("eu", "ab"), start("us", "c")
        asyncio.run(publish(nats.url))
        leader = eu.wait_leader()
        (follower,) = (node for node in eu.nodes.values() if node is not leader)

        assert run_on(follower, "channels move us.x --to eu --dry-run")[0]["from"] == "us"
        run_on(follower, "channels move us.x --to eu")
        assert run_on(us.nodes["c"], "messages get us.x 1")["size"] == 3
        groups = run_on(follower, "groups balance --seconds 1 --dry-run")["groups"]
        assert [(one["group"], bool(one["machine"]), one["load"] > 0) for one in groups] == [
            ("eu", True, True),
            ("us", True, True),
        ]
        assert run_on(follower, "channels assign lost --to us --yes")["group"] == "us"
        discard = in_process("channels", "discard", "us.x", "--in", "us", "--server", f"local://{follower.pid}")
        assert "stale copy" in discard.err
        transfer = f"cluster transfer {follower.node_id} --cluster_group eu --yes"
        assert run_on(us.nodes["c"], transfer)["leader"] == follower.node_id

        for command in (("status",), ("channels", "ls")):
            partial = in_process(*command, "--server", f"local://{us.nodes['c'].pid}")
            assert 'this covers only cluster group "us": `stan-admin groups ls` checks the others' in partial.err

        secret = tmp_path / "secret"
        secret.write_text("x" * 32)
        secret.chmod(0o600)
        start("asia", "d", "-cluster_secret_file", str(secret))
        listed = in_process("groups", "ls", "--groups", "eu,us", "--server", f"local://{follower.pid}")
        assert (listed.status, listed.err.count('"asia" has a different cluster secret')) == (0, 1), listed

        leader.kill()  # the local cluster group has lost its quorum
        follower.wait_for_log("finished leader stepdown actions")
        assert run_on(follower, "groups ls --groups us")[0]["configured"] == ["us.>"]

        reads = subject(CLUSTER_ID, "read.server")
        assert run_connected(ClusterAddress(nats.url), lambda link: link.has_no_subscribers(reads))


def paste(line, *more):
    done = in_process(*shlex.split(line)[1:], *more)
    assert done.status == 0, (line, done.err)
    return done.out


def offered(cluster, node, channel):
    """Return the commands that a node offers: to list the durable's backlog, and to read and to skip each message."""
    with open_monitors([node.monitoring_url]) as (monitor,):

        def backlogs():
            return [one for one in monitor.get_json("/streaming/statusz")["problems"] if one["kind"] == "near_limit"]

        cluster.wait_until(backlogs, "the durable's backlog is listed")
        (problem,) = backlogs()
        # The problem comes from the leader, but the details from the node's own store, which may be behind.
        cluster.wait_until(lambda: monitor.get_json(DETAILS, channel=channel).get("msgs") == 5, "the node's copy")
        pending = monitor.get_json(DETAILS, channel=channel, consumer=problem["consumer_id"])["consumer"]["pending"]
        messages = monitor.get_json(MESSAGES, channel=channel)["messages"]
    return problem["advice"].split("`")[1], [one["get"] for one in messages], [one["skip"] for one in pending]


@pytest.mark.spec("O855", "O870")
def test_admin_commands_suggested_by_monitoring_reach_the_right_cluster_group_on_one_host(tmp_path):
    """A node's monitoring suggests `stan-admin` command lines for the operator to paste.

    Here two cluster groups share a host. The commands must work even if the node that suggested them has exited or
    hangs.
    """

    async def leave_pending(url, channel):
        async with await RawClient.connect(url, f"app-{channel}") as client:
            durable = await client.subscribe(channel, durable_name="d", auto_ack=False)
            for _ in range(5):
                await client.publish(channel, f"in-{channel}".encode())
            await durable.wait_count(5)

    with ExitStack() as running:
        nats, groups = running.enter_context(NatsProcess()), {}
        for name, node_ids in (("eu", "abc"), ("us", "a")):
            file = tmp_path / f"{name}.conf"
            file.write_text(f"streaming {{ partitioning: true, store_limits {{ channels {{ {name}: {{}} }} }} }}")
            options = ("-c", str(file), "-cluster_group", name, "-max_msgs", "5")
            groups[name] = ThreeNodes(node_ids, nats=nats, cluster_id="test-cluster", options=options)
            for node in groups[name].nodes.values():
                node.monitoring_port = free_port()
            running.enter_context(groups[name])
        for name, group in groups.items():
            asyncio.run(leave_pending(nats.url, name))
            for node in group.nodes.values():
                listing, gets, skips = offered(group, node, name)
                assert f"in-{name}" in paste(listing)
                assert f"in-{name}" in paste(gets[0])
                assert f'channel "{name}"' in paste(skips[0], "--dry-run")

        eu = groups["eu"]
        author = eu.wait_leader()
        skips = offered(eu, author, "eu")[2]
        for skip, node in zip(skips, eu.nodes.values(), strict=False):
            node.pause()
            assert paste(skip, "--yes").startswith("skipped message ")
            node.resume()
        author.kill()
        eu.wait_leader(other_than=author)
        assert paste(skips[3], "--yes").startswith("skipped message 4 ")


@pytest.mark.spec("O1203")
@pytest.mark.parametrize("is_leader", [False, True])
def test_command_on_a_node_without_a_quorum_fails_without_waiting_for_its_timeout(monkeypatch, is_leader):
    monkeypatch.setattr(retries, "REQUEST_TIMEOUT_S", 3600)
    with ThreeNodes() as cluster:
        survivor = cluster.wait_leader() if is_leader else cluster.followers()[0]
        for node in cluster.running:
            if node is not survivor:
                node.kill()
        if is_leader:  # a command that begins under the last lease finds a leader, and then waits for the next one
            survivor.wait_for_log("finished leader stepdown actions")
        done = in_process("channels", "purge", "orders", "--yes", "--server", f"local://{survivor.pid}")
        assert (done.status, "no leader responds" in done.err, "unknown" in done.err) == (1, True, False)
