"""Tests the work queue settings on real servers: with every store, through failovers, and with the extensions."""

import asyncio
import json
import os
import re
import shutil
import signal
from dataclasses import dataclass
from pathlib import Path

import pytest

from server.protocol.dead_letter import DeadLetter
from tests.conformance.cluster_steps import publish_again
from tests.conformance.steps import Clients, join, payloads, publish_numbered, replicated, restart
from tests.releases.streams import DEADLINE_S, publish_to_stream, read_stream, request
from tests.support.clients.jetstream import Application
from tests.support.clients.message_requests import OK, ask
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.cluster.agreement import all_follow
from tests.support.commands.admin_process import Terminal, in_process
from tests.support.monitoring.pages import fetch
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.network.raw_nats import RawNats
from tests.support.servers.cluster_groups import CLUSTER_ID, move
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import PATIENT, ThreeNodes
from tests.support.servers.work_queues import (
    BOUNDED,
    FULL,
    admin,
    configure,
    reload,
    served,
    two_groups,
    wait_problem,
    wait_stored,
)
from tests.support.stores.archives import SCRIPT, archived, numbered
from tests.support.stores.databases import DRIVERS

pytestmark = pytest.mark.asyncio

ORDERED = "jobs { single_active: true }"


async def assert_reload_is_rejected(server: ServerProcess) -> None:
    mark = server.mark()
    os.kill(server.pid, signal.SIGHUP)
    await asyncio.to_thread(server.wait_for_log, 'Reload: work queue "jobs" has 3 unfinished job', since=mark)
    assert "`stan-admin channels purge`" in server.log


async def publish_when_free(client: RawClient, channel: str, data: bytes) -> None:
    """Publish as an application does that handles the refusal."""
    async with asyncio.timeout(DEADLINE_S):
        while error := (await client.publish(channel, data, timeout_s=DEADLINE_S)).error:
            assert error == FULL
            await asyncio.sleep(0.02)


@pytest.mark.spec("B470", "B473", "B474", "B481")
@pytest.mark.parametrize("store", ["memory", *DRIVERS, "encrypted"])
async def test_full_queue_refuses_publishes_until_an_ack_and_fails_over_in_order(store: str, tmp_path: Path) -> None:
    """An ack removes a job, which makes room for one publish.

    Only one worker is active at a time. When it leaves, the standby worker receives the unacknowledged jobs in order.
    """
    with served(tmp_path, f"jobs {{ max_msgs: 3, {BOUNDED}, single_active: true }}", store) as server:
        async with Clients(server.url) as clients:
            first, second = await clients.connect(), await clients.connect()
            await publish_numbered(second, "jobs", 3)
            assert (await second.publish("jobs", b"4")).error == FULL
            active = await first.subscribe("jobs", queue_group="g", durable_name="d", auto_ack=False)
            standby = await second.subscribe("jobs", queue_group="g", durable_name="d", auto_ack=False)
            assert payloads(await active.take(3)) == [b"1", b"2", b"3"]
            active.ack(1)
            await wait_stored(server, "jobs", 2, last=3)
            await publish_numbered(second, "jobs", 1, first=4)
            await active.next()
            if store != "memory":
                await restart(server, "kill", second)
            assert (await second.publish("jobs", b"5")).error == FULL
            assert standby.received == []
            assert (await first.close_subscription(active)).error == ""
            taken = await standby.take(3)
            assert [(one.data, one.redelivered) for one in taken] == [(b"2", True), (b"3", True), (b"4", True)]
            for one in taken:
                standby.ack(one.sequence)
            await wait_stored(server, "jobs", 0, last=4)


@dataclass
class Standbys:
    """A queue group on `jobs` whose second member has replaced the first, which hung and has recovered since.

    The oldest member is therefore a standby, and a server that forgot the role would choose it.
    """

    client: RawClient
    oldest: RawSubscription
    active: RawSubscription

    @classmethod
    async def create(cls, clients: Clients, cluster_id: str = "test-cluster") -> Standbys:
        hung, client = await clients.connect(cluster_id=cluster_id), await clients.connect(cluster_id=cluster_id)
        oldest = await join(hung, "jobs", durable_name="d", ack_wait_s=1)
        active = await join(client, "jobs", durable_name="d", ack_wait_s=3600)
        await publish_numbered(client, "jobs", 1)
        assert (await active.next(timeout_s=DEADLINE_S)).redelivered
        oldest.auto_ack = active.auto_ack = True
        active.ack(1)
        await replicated(client, "jobs")
        await hung.nats.flush()
        return cls(client, oldest, active)

    async def check_role(self, name: bytes) -> None:
        """Publish some jobs, all of which must go to the active member.

        Their acks are in the log on return. If the next fault lost one, new jobs would wait for an ack wait (B481).
        """
        before = len(self.oldest.received)
        for number in range(3):
            data = b"%s-%d" % (name, number)
            await publish_again(self.client, "jobs", data)
            await self.active.wait_until(lambda data=data: data in payloads(self.active.received))
        await replicated(self.client, "jobs")
        assert self.oldest.received[before:] == []


@pytest.mark.spec("B480", "B482")
@pytest.mark.parametrize("store", ["file", *DRIVERS])
async def test_active_member_stays_active_after_restarts(store: str, tmp_path: Path) -> None:
    """A `single_active` queue group delivers to only one member, initially the oldest.

    Here the second member took over when the oldest hung, and a server restart must not undo that change.
    """
    with served(tmp_path, ORDERED, store) as server:
        async with Clients(server.url) as clients:
            group = await Standbys.create(clients)
            for end in ("kill", "stop"):
                await restart(server, end, group.client)
                await group.check_role(end.encode())


@pytest.mark.spec("B480")
async def test_active_member_stays_active_after_leader_changes(tmp_path: Path) -> None:
    """A `single_active` queue group keeps its active member after a leadership transfer and a leader kill."""
    options = configure(tmp_path / "stan.conf", ORDERED, PATIENT)
    with ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node")) as nodes:
        async with Clients(nodes.url) as clients:
            await all_follow(nodes, await clients.nats())
            group = await Standbys.create(clients)
            await admin(nodes.url, "cluster", "transfer", nodes.followers()[0].node_id, "--yes")
            await group.check_role(b"transfer")
            (await all_follow(nodes, group.client.nats)).kill()
            await group.check_role(b"kill")


@pytest.mark.spec("B480", "B482")
async def test_active_member_stays_active_after_a_channel_move(tmp_path: Path) -> None:
    """A `single_active` queue group keeps its active member when its channel changes cluster groups."""
    with two_groups(tmp_path, "single_active: true") as (one, _):
        async with Clients(one.url) as clients:
            group = await Standbys.create(clients, CLUSTER_ID)
            for to in ("two", "one"):
                await asyncio.to_thread(move, one.url, "jobs", to=to)
                await group.check_role(to.encode())


@pytest.mark.spec("B471", "B474")
async def test_busy_work_queue_moves_between_cluster_groups_without_loss(tmp_path: Path) -> None:
    """Every job is delivered once, and the new cluster group also refuses publishes when it is full."""
    with two_groups(tmp_path, f"max_msgs: 20, {BOUNDED}") as (one, two):
        async with Clients(one.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            worker = await client.subscribe("jobs", queue_group="g", durable_name="d", max_in_flight=4)
            count = 0
            for to in ("two", "one", "two"):
                moved = asyncio.create_task(asyncio.to_thread(move, one.url, "jobs", to=to))
                while not moved.done():
                    jobs = [b"%d" % number for number in range(count, count + 30)]
                    await asyncio.gather(*(publish_when_free(client, "jobs", job) for job in jobs))
                    count += len(jobs)
                await moved
            await wait_stored(two, "jobs", 0, last=count)
            assert worker.sequences == list(range(1, count + 1))
            assert sorted(map(int, payloads(worker.received))) == list(range(count))
            worker.auto_ack = False
            await publish_numbered(client, "jobs", 20)
            assert (await client.publish("jobs", b"x")).error == FULL


@pytest.mark.spec("B471")
async def test_acked_jobs_are_kept_until_they_are_mirrored_to_jetstream(tmp_path: Path) -> None:
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}/hub" }}') as hub:
        channels = f"jobs {{ max_msgs: 5, {BOUNDED} }}, other {{ remove_acked: true }}"
        with served(tmp_path, channels, more=f'jetstream {{ mirror: ["jobs"], url: "{hub.url}" }}') as server:
            async with Clients(server.url) as clients:
                client = await clients.connect()
                worker = await client.subscribe("jobs", durable_name="d")
                await publish_numbered(client, "jobs", 1)
                await asyncio.to_thread(Application(server.url).settled, "jobs", 1)
                hub.stop()
                await publish_numbered(client, "jobs", 5, first=2)
                await worker.wait_count(6)
                # The removal on another channel shows that the server has had its chance to remove these too.
                await client.subscribe("other", durable_name="d")
                await publish_numbered(client, "other", 1)
                await wait_stored(server, "other", 0, last=1)
                assert (await client.publish("jobs", b"7")).error == FULL
                hub.start()
                await publish_when_free(client, "jobs", b"7")
                await asyncio.to_thread(Application(server.url).settled, "jobs", 7)
                async with await RawNats.connect(hub.url) as nats:
                    assert (await read_stream(nats, "jobs", b"7"))[-2:] == numbered(7)[-2:]  # the rest may be purged
                await wait_stored(server, "jobs", 0, last=7)


@pytest.mark.spec("B474")
async def test_copying_from_jetstream_pauses_while_the_channel_is_full(tmp_path: Path) -> None:
    """Once a worker frees space, every message of the stream is copied once, even after a server restart."""
    more = 'jetstream { source: ["jobs=events"] }'
    with served(tmp_path, f"jobs {{ max_msgs: 5, {BOUNDED} }}", more=more) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await request(client.nats, "STREAM.CREATE.events", name="events", subjects=["events"])
            for sequence, data in numbered(12):
                await publish_to_stream(client.nats, "events", data)
                if sequence <= 5:  # a source copies whole batches, and an empty channel accepts one of any size
                    await wait_stored(server, "jobs", sequence, last=sequence)
            await asyncio.to_thread(server.wait_for_log, FULL)
            await restart(server, "kill", client)
            await wait_stored(server, "jobs", 5, last=5)
            worker = await client.subscribe("jobs", durable_name="d")
            await wait_stored(server, "jobs", 0, last=12)
            assert [(one.sequence, one.data) for one in worker.received] == numbered(12)


@pytest.mark.spec("B474")
async def test_job_stays_until_the_dead_letter_channel_has_room(tmp_path: Path) -> None:
    channels = (
        f'jobs {{ remove_acked: true, max_deliveries: 1, dead_letters: "dead" }}, dead {{ max_msgs: 2, {BOUNDED} }}'
    )
    with served(tmp_path, channels) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await client.subscribe("jobs", durable_name="d", ack_wait_s=1, max_in_flight=1, auto_ack=False)
            await publish_numbered(client, "jobs", 4)
            await asyncio.to_thread(server.wait_for_log, "the channel is full")
            await wait_stored(server, "dead", 2, last=2)
            await wait_stored(server, "jobs", 2, last=4)
            letters = await client.subscribe("dead", durable_name="d")
            await wait_stored(server, "jobs", 0, last=4)
            await wait_stored(server, "dead", 0, last=4)
            assert [(one.sequence, one.data) for one in letters.received] == numbered(4)


@pytest.mark.spec("B471")
async def test_archive_script_receives_the_jobs_that_acks_remove(tmp_path: Path) -> None:
    """The server passes removed messages to the operator's archive script, here in files of 10 messages.

    Of 45 acknowledged jobs, the script therefore receives the first 40.
    """
    script, target = tmp_path / "script", tmp_path / "target"
    script.write_text(SCRIPT)
    script.chmod(0o700)
    options = configure(tmp_path / "stan.conf", f"jobs {{ max_msgs: 15, {BOUNDED} }}")
    options += ("-file_slice_max_msgs", "10", "-file_slice_archive_script", str(script))
    with ServerProcess(monitoring=True, options=options, environment=os.environ | {"TARGET": str(target)}) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await client.subscribe("jobs", durable_name="d")
            for _, data in numbered(45):
                await publish_when_free(client, "jobs", data)
            await wait_stored(server, "jobs", 0, last=45)
        await asyncio.to_thread(server.wait_for_log, "msgs.31.idx.bak): took jobs")
        assert server.stop() == SIGTERM_STATUS
        assert archived(target / "jobs") == numbered(40)


@pytest.mark.spec("B475")
@pytest.mark.parametrize("store", ["file", *DRIVERS, "encrypted"])
async def test_a_publish_displaces_just_enough_bytes_after_a_restart(store: str, tmp_path: Path) -> None:
    """The sizes of the acknowledged messages have to be read from the store."""
    with served(tmp_path, "jobs { max_bytes: 10500, refuse_when_full: true }", store) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            worker = await client.subscribe("jobs", durable_name="d")
            for size in (1000, 4000, 2000, 3000):
                assert (await client.publish("jobs", bytes(size))).error == ""
            await worker.wait_count(4)
            assert (await client.close_subscription(worker)).error == ""
            await restart(server, "stop", client)
            assert (await client.publish("jobs", bytes(5000))).error == ""
            await wait_stored(server, "jobs", 3, last=5)
            await restart(server, "kill", client)
            assert [(await client.publish("jobs", bytes(size))).error for size in (6000, 2000)] == [FULL, ""]
            await wait_stored(server, "jobs", 3, last=6)


async def limits_in_effect(server: ServerProcess) -> dict:
    """Return the limits that `channels info jobs` shows, which must be the same through both kinds of address."""
    words = "channels", "info", "jobs", "--json"
    by_port = await asyncio.to_thread(in_process, *words, "--monitor", server.monitoring_url)
    by_socket = await admin(f"local://{server.pid}", *words)
    assert by_port.document["limits"] == by_socket.document["limits"]
    return by_port.document["limits"]


@pytest.mark.spec("B478", "O1696")
async def test_an_outdated_leader_keeps_a_queue_until_all_nodes_have_its_limits(tmp_path: Path) -> None:
    path = tmp_path / "stan.conf"
    options = configure(path, f"jobs {{ max_msgs: 3, {BOUNDED} }}", PATIENT)
    nodes = ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node"))
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with nodes:
        async with Clients(nodes.url) as clients:
            first, client = await all_follow(nodes, await clients.nats()), await clients.connect()
            outdated, third = nodes.followers()
            await publish_numbered(client, "jobs", 3)
            configure(path, "", PATIENT, "max_msgs: 1")
            await wait_stored(outdated, "jobs", 3, last=3)
            await assert_reload_is_rejected(outdated)
            for node in (outdated, third):
                await asyncio.to_thread(node.stop)
                await asyncio.to_thread(node.spawn)
                await all_follow(nodes, await clients.nats())
            await admin(nodes.url, "cluster", "transfer", outdated.node_id, "--yes")
            await wait_problem(first, "settings_inherited")
            assert "keeping the earlier settings of channels" in outdated.log
            for node in (outdated, first):
                limits = await limits_in_effect(node)
                assert (limits["max_msgs"], limits["refuse_when_full"], limits["is_inherited"]) == (3, True, True)
            assert (await client.publish("jobs", b"4")).error == FULL
            await wait_stored(outdated, "jobs", 3, last=3)
            await admin(nodes.url, "channels", "purge", "jobs", "--keep=1", "--yes")
            await wait_stored(first, "jobs", 1, last=3)
            await reload(first)
            await wait_problem(outdated, "settings_inherited", is_listed=False)
            await publish_numbered(client, "jobs", 1)
            await wait_stored(third, "jobs", 1, last=4)
            limits = await limits_in_effect(third)
            assert (limits["max_msgs"], "refuse_when_full" in limits, limits["is_inherited"]) == (1, False, False)


@pytest.mark.spec("O1696")
async def test_channels_info_shows_the_settings_that_a_moved_queue_has_brought_along(tmp_path: Path) -> None:
    with two_groups(tmp_path, "max_msgs: 1") as (one, two):
        configure(tmp_path / "one.conf", '">" {}', "partitioning: true", f"max_msgs: 3, {BOUNDED}")
        await reload(one)
        async with Clients(one.url) as clients:
            await publish_numbered(await clients.connect(cluster_id=CLUSTER_ID), "jobs", 1)
        await admin(one.url, "channels", "move", "jobs", "--to=two", "--accept-settings", f"--cluster={CLUSTER_ID}")
        limits = await limits_in_effect(two)
        assert (limits["max_msgs"], limits["refuse_when_full"], limits["is_inherited"]) == (3, True, True)


@pytest.mark.spec("B478", "O984")
async def test_a_queue_that_is_restored_to_an_outdated_node_keeps_its_settings(tmp_path: Path) -> None:
    """So does a plain channel. The restored node is the only member at first, but has peers."""
    path, backup = tmp_path / "stan.conf", tmp_path / "backup"
    options = configure(path, f"jobs {{ max_msgs: 3, {BOUNDED} }}", PATIENT)
    with ThreeNodes(cluster_id="test-cluster", options=options) as nodes:
        async with Clients(nodes.url) as clients:
            node = nodes.wait_leader()
            client = await clients.connect()
            await publish_numbered(client, "jobs", 3)
            await publish_numbered(client, "plain", 3)
        for one in nodes.nodes.values():
            one.stop()
        assert in_process("backup", "--survivor", "--dir", str(node.directory), str(backup)).status == 0
        shutil.rmtree(node.directory)
        shutil.rmtree(node.log_path)
        place = "--dir", str(node.directory), "--node-id", node.node_id, "--log-path", str(node.log_path)
        assert in_process("restore", str(backup), "--clustered", *place).status == 0
        configure(path, "", PATIENT, "max_msgs: 1")
        node.monitoring_port = free_port()
        node.spawn()
        node.wait_for_log("keeping the earlier settings")
        await wait_problem(node, "settings_inherited")
        await wait_stored(node, "jobs", 3, last=3)
        await wait_stored(node, "plain", 3, last=3)
        await reload(node)
        await wait_stored(node, "plain", 1, last=3)
        await wait_stored(node, "jobs", 3, last=3)


@pytest.mark.spec("B478")
async def test_limits_change_while_a_node_is_down(tmp_path: Path) -> None:
    """A plain channel follows the running nodes, and a queue follows a reload, whatever `cluster_peers` lists."""
    path = tmp_path / "stan.conf"
    options = configure(path, f"jobs {{ max_msgs: 3, {BOUNDED} }}", PATIENT, "max_msgs: 0, max_bytes: 0")
    nodes = ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node"))
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with nodes:
        async with Clients(nodes.url) as clients:
            first = await all_follow(nodes, await clients.nats())
            second, failed = nodes.followers()
            client = await clients.connect()
            for channel in ("jobs", "events"):
                await publish_numbered(client, channel, 3)
            failed.kill()
            configure(path, "jobs { max_msgs: 3 }", PATIENT, "max_msgs: 1")
            await reload(second)
            await admin(nodes.url, "cluster", "transfer", second.node_id, "--yes")
            await reload(first)
            await wait_stored(second, "events", 1, last=3)
            assert (await client.publish("jobs", b"4")).error == FULL
            await reload(second)
            await wait_problem(second, "settings_inherited", is_listed=False)
            await publish_numbered(client, "jobs", 1)
            await wait_stored(second, "jobs", 3, last=4)


@pytest.mark.spec("B478", "O984")
async def test_a_channel_stays_unlimited_until_the_running_members_agree(tmp_path: Path) -> None:
    """The new leader's lower limit waits for the other running member, but not for the one that is down."""
    path = tmp_path / "stan.conf"
    options = configure(path, "", PATIENT, "max_msgs: 1")
    nodes = ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node"))
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with nodes:
        async with Clients(nodes.url) as clients:
            first = await all_follow(nodes, await clients.nats())
            outdated, failed = nodes.followers()
            failed.kill()
            await wait_problem(first, "node_down")
            configure(path, "jobs { max_msgs: 0, max_bytes: 0 }", PATIENT)
            await reload(first)
            client = await clients.connect()
            await publish_numbered(client, "jobs", 3)
            await admin(nodes.url, "cluster", "transfer", outdated.node_id, "--yes")
            await wait_problem(outdated, "settings_inherited")
            await wait_stored(outdated, "jobs", 3, last=3)
            configure(path, "", PATIENT, "max_msgs: 1")
            await reload(first)
            await wait_stored(outdated, "jobs", 1, last=3)


@pytest.mark.spec("B478")
@pytest.mark.parametrize(("before", "after"), [(BOUNDED, ""), (f'{BOUNDED}, min_age: "1h"', f"jobs {{ {BOUNDED} }}, ")])
async def test_an_ft_takeover_keeps_the_history_that_either_server_keeps(tmp_path, before, after) -> None:
    """`other` remains a queue, and shows when the server has looked for acknowledged messages."""
    path = tmp_path / "stan.conf"
    options = configure(path, f"jobs {{ {before} }}, other {{ {BOUNDED} }}")
    with NatsProcess() as nats, FtPair(nats.url, tmp_path / "data", cluster_id="test-cluster", options=options) as pair:
        async with Clients(nats.url) as clients:
            client = await clients.connect()
            workers = {name: await client.subscribe(name, durable_name="d") for name in ("jobs", "other")}
            configure(path, f"{after}other {{ {BOUNDED} }}")
            await reload(pair.standby)
            await asyncio.to_thread(pair.take_over, is_killed=False)
            await wait_problem(pair.active, "settings_inherited")
            for name, worker in workers.items():
                await publish_numbered(client, name, 3)
                await worker.wait_count(3)
            await wait_stored(pair.active, "other", 0, last=3)
            await wait_stored(pair.active, "jobs", 3, last=3)


@pytest.mark.spec("B478")
async def test_an_outdated_ft_server_keeps_a_queue_until_it_is_reloaded_while_active(tmp_path: Path) -> None:
    options = configure(tmp_path / "stan.conf", f"jobs {{ max_msgs: 3, {BOUNDED} }}")
    with NatsProcess() as nats, FtPair(nats.url, tmp_path / "data", cluster_id="test-cluster", options=options) as pair:
        async with Clients(nats.url) as clients:
            client = await clients.connect()
            await publish_numbered(client, "jobs", 3)
            configure(tmp_path / "stan.conf", "", limits="max_msgs: 1")
            await reload(pair.standby)
            await asyncio.to_thread(pair.take_over, is_killed=False)
            await wait_problem(pair.active, "settings_inherited")
            assert (await client.publish("jobs", b"4")).error == FULL
            await wait_stored(pair.active, "jobs", 3, last=3)
            await reload(pair.active)
            assert (await client.publish("jobs", b"4")).error == FULL
            worker = await client.subscribe("jobs", durable_name="d")
            await worker.wait_count(3)
            await wait_stored(pair.active, "jobs", 1, last=3)


@pytest.mark.spec("O1550")
@pytest.mark.parametrize("store", ["file", next(iter(DRIVERS))])
async def test_a_mistyped_channel_removes_no_job_in_a_reload_or_at_a_start(store: str, tmp_path: Path) -> None:
    with served(tmp_path, f"jobs {{ {BOUNDED} }}", store) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await publish_numbered(client, "jobs", 3)
            configure(tmp_path / "stan.conf", f"jbos {{ {BOUNDED} }}", limits="max_msgs: 1")
            await assert_reload_is_rejected(server)
            await restart(server, "stop", client)
            await wait_problem(server, "settings_inherited")
            await wait_stored(server, "jobs", 3, last=3)
            await admin(server.url, "channels", "purge", "jobs", "--yes")
            await wait_problem(server, "settings_inherited", is_listed=False)
            await publish_numbered(client, "jobs", 2)
            await wait_stored(server, "jobs", 1, last=5)


@pytest.mark.spec("O1550")
async def test_a_mirrored_queue_starts_with_limits_that_its_jobs_exceed(tmp_path: Path) -> None:
    more = 'jetstream { mirror: ["jobs"] }'
    with served(tmp_path, f"jobs {{ {BOUNDED} }}", more=more) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await publish_numbered(client, "jobs", 3)
            configure(tmp_path / "stan.conf", "", more, "max_msgs: 1")
            await restart(server, "stop", client)
            await wait_problem(server, "settings_inherited")
            await wait_stored(server, "jobs", 3, last=3)


@pytest.mark.spec("B97")
async def test_jobs_above_a_lowered_max_payload_wait_until_they_are_skipped_or_fit(tmp_path: Path) -> None:
    path, large = tmp_path / "nats.conf", bytes(20_000)
    options = (*configure(tmp_path / "stan.conf", f"jobs {{ {BOUNDED} }}"), "-c", str(path))
    path.write_text("max_payload: 64KB")
    with ServerProcess(store="FILE", monitoring=True, options=options) as server:

        async def restart_with(max_payload: str) -> None:
            path.write_text(f"max_payload: {max_payload}")
            await asyncio.to_thread(server.stop)
            await asyncio.to_thread(server.start)

        async with Clients(server.url) as clients:
            client = await clients.connect()
            for data in (large, b"2", large, b"4"):
                assert (await client.publish("jobs", data)).error == ""

        await restart_with("16KB")
        async with Clients(server.url) as clients:
            client = await clients.connect()
            worker = await client.subscribe("jobs", durable_name="d", queue_group="g")
            await wait_problem(server, "stuck")
            status = await asyncio.to_thread(fetch, f"{server.monitoring_url}/streaming/statusz")
            (skip,) = (command for problem in json.loads(status.text)["problems"] for command in problem["commands"])
            (consumer,) = re.findall(r"messages skip jobs 1 (--consumer=\d+)", skip)
            await admin(server.url, "messages", "skip", "jobs", "1", consumer, "--yes")
            assert payloads(await worker.take(1)) == [b"2"]
            await wait_stored(server, "jobs", 2, last=4)
            assert (await client.close_subscription(worker)).error == ""

        await restart_with("64KB")
        async with Clients(server.url) as clients:
            worker = await (await clients.connect()).subscribe("jobs", durable_name="d", queue_group="g")
            assert payloads(await worker.take(2)) == [large, b"4"]


@pytest.mark.spec("B478")
async def test_a_standalone_server_starts_with_its_own_settings(tmp_path: Path) -> None:
    with served(tmp_path, f"jobs {{ {BOUNDED} }}") as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await publish_numbered(client, "jobs", 3)
            configure(tmp_path / "stan.conf", "jobs { max_msgs: 3 }")
            await restart(server, "stop", client)
            await publish_numbered(client, "jobs", 1)
            await wait_stored(server, "jobs", 3, last=4)
            assert "keeping the earlier settings" not in server.log


@pytest.mark.spec("B477")
async def test_removing_an_unsubscribed_durable_announces_and_discards_its_jobs(tmp_path: Path) -> None:
    with served(tmp_path, f"jobs {{ {BOUNDED} }}", "memory") as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await client.subscribe("jobs", durable_name="audit")
            worker = await join(client, "jobs", durable_name="d", max_in_flight=2)
            await publish_numbered(client, "jobs", 5)
            await worker.wait_count(2)
            worker.ack(2)
            assert (await client.unsubscribe(worker)).error == ""
            for option, count in (("--dry-run", 5), ("--yes", 0)):
                assert "4 unfinished messages" in (await admin(server.url, "durables", "rm", "jobs", "d", option)).err
                await wait_stored(server, "jobs", count, last=5)


@pytest.mark.spec("B474", "B479")
async def test_lost_dead_letters_are_reported_and_a_replay_of_the_rest_waits_for_room(tmp_path: Path) -> None:
    """The queue's own dead letters would wait, so another writer evicts the oldest two."""
    channels = f'jobs {{ max_msgs: 2, {BOUNDED}, max_deliveries: 2, dead_letters: "dead" }}, dead {{ max_msgs: 5 }}'
    with served(tmp_path, channels, "memory") as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            broken = await client.subscribe("jobs", durable_name="d", auto_ack=False)
            for seq, data in numbered(5):
                assert (await client.publish("jobs", data)).error == ""
                await broken.next()
                assert await ask(client, "term", seq) == OK
            await client.close_subscription(broken)
            for seq in (6, 7):
                origin = DeadLetter("jobs", seq, "d", "", 1).encode()
                assert (await client.publish("dead", b"%d" % seq, reply=origin)).error == ""
            await wait_problem(server, "dead_letters_lost")
            metrics = fetch(f"{server.monitoring_url}/metrics").text.splitlines()
            assert [line.split()[-1] for line in metrics if line.startswith("stan_lost_messages_total")] == ["2"]
            with Terminal("dead-letters", "replay", "dead", "--server", server.url) as terminal:
                await asyncio.to_thread(terminal.wait_for, '2 sent back, 3 waiting for room in channel "jobs"')
                repaired = await client.subscribe("jobs", durable_name="d")
                assert await asyncio.to_thread(terminal.wait_end) == 0
            await wait_stored(server, "jobs", 0, last=10)
            assert payloads(repaired.received) == [b"3", b"4", b"5", b"6", b"7"]
