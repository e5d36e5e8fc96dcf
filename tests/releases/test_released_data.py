"""Data directories and backups of earlier releases open without loss of any acknowledged state.

`<commit>/*.tar.xz` holds the files that servers of that release left when they were killed after the same workload.
`expected.json` describes the workload: the stored sequences (`orders`: the last one, `odd`: sizes, `limited`: first and
last), the sequences that the durable `billing` and the queue group `crew` acknowledged, and the messages that the queue
members received first. The tests of the other archives describe their own workloads.

Journal files consist mostly of preallocated zeros, which are slow to unpack. Most archives therefore store them as
holes (`cp --sparse=always`, then `tar --sparse`). The encrypted ones and those since fd849eb keep the zeros.
"""

import asyncio
import json
import os
import tarfile
from collections.abc import Sequence
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.releases.streams import RETRIED, numbered, publish_to_stream, pull, read_stream, request
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.cluster.agreement import end_alike
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.monitoring.pages import page, wait_page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers.releases import NEWEST, OLDER
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import BAD_LINE, PATIENT, ThreeNodes, bad_lines

HERE = Path(__file__).parent
EXPECTED = json.loads((HERE / "expected.json").read_text())
RELEASES = [*(pytest.param(one, marks=pytest.mark.slow) for one in OLDER), NEWEST]

LANDMARKS = ("5f9db2a", "1a748bf", "41da12d", "37aae69", "6463e47")
"""The older releases of which the routine run tests all data. Of the others, it opens only a single node's."""
SAMPLED = [
    *(pytest.param(one, marks=pytest.mark.slow if one in LANDMARKS else pytest.mark.full) for one in OLDER),
    NEWEST,
]

each_release = pytest.mark.parametrize("release", SAMPLED)
since_second_release = pytest.mark.parametrize("release", SAMPLED[1:])

DEADLINE_S = 60.0

ODD = (b"", b"x" * 100_000, "grün €".encode(), b"\0\1\2" * 50)
LIMITS = "store_limits { channels { limited { max_msgs: 200 } } }"


@pytest.fixture
def options(tmp_path: Path) -> Sequence[str]:
    """Return the options that the released servers ran with."""
    (tmp_path / "stan.conf").write_text(f"streaming {{ {LIMITS} }}")
    return ("-sc", str(tmp_path / "stan.conf"))


def extracted(release: str, name: str, folder: Path) -> Path:
    with tarfile.open(HERE / release / f"{name}.tar.xz") as archive:
        archive.extractall(folder)
    return folder / name


async def check_messages(client: RawClient) -> None:
    """Check that each message is stored as published, and that the limited channel respects its limit."""
    first, last = EXPECTED["limited"]
    payloads = {
        "orders": {seq: b"m%05d" % seq for seq in range(1, EXPECTED["orders"] + 1)},
        "odd.sizes": dict(enumerate(ODD, 1)),
        "limited": {seq: b"l%04d" % seq for seq in range(first, last + 1)},
    }
    assert [len(data) for data in ODD] == EXPECTED["odd"]
    for channel, stored in payloads.items():
        reader = await client.subscribe(channel, start=pb.First)
        await reader.wait_count(len(stored))
        assert {one.sequence: one.data for one in reader.received} == stored
        assert not any(one.redelivered for one in reader.received)
        assert (await client.publish(channel, b"new")).error == ""
        await reader.wait_count(len(stored) + 1)
        assert reader.sequences == [*stored, max(stored) + 1]
        await client.unsubscribe(reader)
    reader = await client.subscribe("limited", start=pb.First)
    assert (await reader.next()).sequence == first + 1
    await client.unsubscribe(reader)


async def check_resumed(client: RawClient, acked: Sequence[int], held_to: int, *members: RawSubscription) -> None:
    """Check that each unacknowledged message arrives once, flagged as redelivered up to `held_to`."""
    missing = set(range(1, EXPECTED["orders"] + 2)) - set(acked)  # and the new one
    async with asyncio.timeout(DEADLINE_S):
        while sum(len(member.received) for member in members) < len(missing):
            await client.nats.flush()
    received = [message for member in members for message in member.received]
    assert sorted(one.sequence for one in received) == sorted(missing)
    assert all(one.redelivered for one in received if one.sequence <= held_to)


async def check_served(url: str) -> None:
    """Check the data as returning applications see it."""
    async with await RawClient.connect(url, "reader") as client:
        await check_messages(client)
        billing = await client.subscribe("orders", durable_name="billing")
        acked, held = EXPECTED["billing_acked"], EXPECTED["crew_held"]
        await check_resumed(client, acked, max(acked), billing)
        assert billing.sequences == sorted(billing.sequences)
        crew = [await client.subscribe("orders", durable_name="work", queue_group="crew") for _ in held]
        await check_resumed(client, EXPECTED["crew_acked"], max(map(max, held)), *crew)


@pytest.mark.asyncio
@pytest.mark.parametrize("name", ["file", "encrypted"])
@pytest.mark.parametrize("release", RELEASES)
async def test_data_directory_of_a_single_node_opens(
    release: str, name: str, options: Sequence[str], tmp_path: Path
) -> None:
    place = extracted(release, name, tmp_path) / "store"
    key = {**os.environ, "NATS_STREAMING_ENCRYPTION_KEY": "released" if release == "5f9db2a" else "released-key"}
    with ServerProcess(directory=place, options=options, environment=key if name == "encrypted" else None) as server:
        await check_served(server.url)


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("release", ["37aae69", "3ce1770", "be0a78b", "0f7c708", "6463e47", "0835e70", "8335c7d"])
async def test_compressed_and_encrypted_store_opens(release: str, options: Sequence[str], tmp_path: Path) -> None:
    place = extracted(release, "compressed", tmp_path) / "store"
    key = {**os.environ, "NATS_STREAMING_ENCRYPTION_KEY": "released-key"}
    with ServerProcess(directory=place, options=(*options, "--file_compress"), environment=key) as server:
        await check_served(server.url)


@pytest.mark.slow
@pytest.mark.asyncio
@each_release
async def test_backup_of_an_earlier_release_is_restored(release: str, options: Sequence[str], tmp_path: Path) -> None:
    """`stan-admin verify` accepts the backup, and a server serves the restored data."""
    backup = str(extracted(release, "backup", tmp_path))
    for words in (("verify", backup), ("restore", backup, "--dir", str(tmp_path / "restored"))):
        assert stan_admin(*words).status == 0
    with ServerProcess(directory=tmp_path / "restored", options=options) as server:
        await check_served(server.url)


@pytest.mark.slow
@pytest.mark.asyncio
@each_release
async def test_cluster_resumes_and_all_nodes_reach_the_same_state(release: str, tmp_path: Path) -> None:
    folder = extracted(release, "cluster", tmp_path)
    (folder / "stan.conf").write_text(f"streaming {{ {LIMITS}, {PATIENT} }}")
    nodes = ThreeNodes(cluster_id="test-cluster", options=("-sc", str(folder / "stan.conf")))
    for name, node in nodes.nodes.items():
        node.home.mkdir()
        (folder / f"{name}-store").rename(node.directory)
        (folder / f"{name}-raft").rename(node.log_path)
    with nodes:
        await check_served(nodes.url)
        await end_alike(nodes, tmp_path)
        allowed = ('Reached limits for store "limited"', "taking over")  # the data was written at another path
        assert bad_lines(nodes.nodes.values(), allowed=allowed) == []


@pytest.mark.slow
@pytest.mark.asyncio
@since_second_release
async def test_store_with_a_purge_a_delete_dead_letters_and_a_mirror_opens(release: str, tmp_path: Path) -> None:
    folder = extracted(release, "operated", tmp_path)
    with ServerProcess(
        directory=folder / "store", options=("-sc", str(folder / "stan.conf")), monitoring=True
    ) as server:
        channels = page(f"{server.monitoring_url}/streaming/channelsz?subs=1")["channels"]
        stored = {one["name"]: (one["first_seq"], one["last_seq"]) for one in channels if one["msgs"]}
        assert (stored["purged"], stored["dead.jobs"], stored.get("deleted")) == ((41, 100), (1, 3), None)
        done = stan_admin("jetstream", "verify", "orders", "--server", server.url)
        assert done.status == 0, done
        await check_served(server.url)


@pytest.mark.slow
@pytest.mark.asyncio
@since_second_release
async def test_cluster_groups_open_after_a_channel_move(release: str, tmp_path: Path) -> None:
    folder = extracted(release, "groups", tmp_path)

    def node(name: str) -> ServerProcess:
        cluster = ("-clustered", "-cluster_node_id", name, "-cluster_log_path", str(folder / f"{name}-raft"))
        options = ("-sc", str(folder / f"{name}.conf"), *cluster)
        return ServerProcess(directory=folder / f"{name}-store", nats_url=nats.url, options=options, monitoring=True)

    with NatsProcess() as nats, node("first") as first, node("second") as second:
        await check_served(nats.url)
        assert page(f"{second.monitoring_url}/streaming/channelsz")["names"] == ["orders"]
        assert "orders" not in page(f"{first.monitoring_url}/streaming/channelsz")["names"]


@pytest.mark.asyncio
@pytest.mark.parametrize("release", [*RELEASES[1:5], "b5e0044"])
async def test_jetstream_mirrors_and_sources_resume_where_an_earlier_release_stopped(
    release: str, tmp_path: Path
) -> None:
    """No message is skipped or copied twice, and a JetStream consumer keeps its position.

    The saved data has a mirror (`orders.eu`), a source (`feed`), and a source that used to be a mirror (`turned`).
    """
    folder = extracted(release, "jetstream", tmp_path)
    sources = {"feed": "events", "turned": "turned"}
    options = ("-sc", str(folder / "stan.conf"))
    with ServerProcess(directory=folder / "store", options=options, monitoring=True) as server:
        for last in (301, 302):
            if last > 301:
                server.restart()
            async with await RawClient.connect(server.url, f"reader-{last}") as client:
                expected = list(enumerate(map(numbered, range(1, last + 1)), 1))
                for channel, subject in sources.items():
                    await publish_to_stream(client.nats, subject, numbered(last))
                    reader = await client.subscribe(channel, start=pb.First)
                    await reader.wait_count(last, timeout_s=DEADLINE_S)
                    assert [(one.sequence, one.data) for one in reader.received] == expected
                assert (await client.publish("orders.eu", numbered(last))).error == ""
                assert await read_stream(client.nats, "orders-eu", numbered(last)) == expected
            url = f"{server.monitoring_url}/streaming/channelsz"
            wait_page(url, lambda channels: set(channels["names"]) == {*sources, "orders.eu"})  # no position channels
        async with await RawNats.connect(server.url) as nats:
            received = {seq for seq, _ in await pull(nats, "orders-eu.billing", numbered(last))}
            consumer = await request(nats, "CONSUMER.INFO.orders-eu.billing")
        unacknowledged = set(range(1, last + 1)) - set(EXPECTED["billing_acked"])
        assert set(range(101, last + 1)) <= received <= unacknowledged  # the others return when their ack wait ends
        assert consumer["num_ack_pending"] == len(unacknowledged)
        logged = [line for line in server.log.splitlines() if "STREAM:" in line and BAD_LINE.search(line)]
        assert [line for line in logged if not any(text in line for text in RETRIED)] == []


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("release", ["0835e70", "8335c7d"])
async def test_migration_to_jetstream_continues(release: str, tmp_path: Path) -> None:
    """The durable `billing` of each channel has acknowledged 10 of 20 messages, and has moved to a consumer.

    `mirrored` still has STAN publishers. Those of `switched` have moved, and have written five more messages to its
    stream. `jobs` is a work queue, whose unfinished jobs only its stream has in the data of 0835e70.
    """
    folder, expected = extracted(release, "migrating", tmp_path), EXPECTED["migrating"]
    name, options = expected["consumer"], ("-sc", str(folder / "stan.conf"))
    with ServerProcess(directory=folder / "store", options=options, monitoring=True) as server:
        durables = in_process("durables", "ls", "--json", "--monitor", server.monitoring_url).document
        moved_to = {one["channel"]: one["moved_to"] for one in durables}
        assert moved_to == {channel: f"{channel}/{name}" for channel in expected["consumer_backlog"]}

        async with await RawClient.connect(server.url, "app") as client:
            assert "publish refused" in (await client.publish("switched", b"refused")).error
            await publish_to_stream(client.nats, "switched", b"new")
            for channel in ("mirrored", "jobs"):
                assert (await client.publish(channel, b"new")).error == ""

            for channel, count in expected["stream_messages"].items():
                stream = await read_stream(client.nats, channel, b"new")
                reader = await client.subscribe(channel, start=pb.First)
                await reader.wait_count(count + 1, timeout_s=DEADLINE_S)
                assert [(one.sequence, one.data) for one in reader.received] == stream

            for channel, backlog in expected["consumer_backlog"].items():
                received = await pull(client.nats, f"{channel}.{name}", b"new")
                assert [seq for seq, _ in received] == list(range(11, 11 + backlog + 1))
        done = stan_admin("jetstream", "status", "--server", server.url)
        assert done.status == 0, done


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize(("release", "killed_s"), [("8c19e3f", 1_798_608_204)])
async def test_work_queue_keeps_its_jobs_its_active_member_and_a_delay(
    release: str, killed_s: int, tmp_path: Path
) -> None:
    """The queue `jobs` is full, and its queue group has the members `active` and `standby`.

    `active` received jobs 1 to 5, and acknowledged 1 and 3. It delayed 2 by a day before a restart, which wrote that to
    the store, and 4 just before the kill. Due times are absolute, so the test sets the server's clock.
    """
    folder, due_s = extracted(release, "queue", tmp_path), killed_s + 86_400

    def server_at(time_s: int) -> ServerProcess:
        command, options = (str(HERE / "server_at.py"), str(time_s)), ("-sc", str(folder / "stan.conf"))
        return ServerProcess(directory=folder / "store", command=command, options=options, monitoring=True)

    async def work(client: RawClient, count: int) -> list[tuple[bytes, bool]]:
        worker = await client.subscribe("jobs", durable_name="work", queue_group="crew", ack_wait_s=3600)
        await worker.wait_count(count, timeout_s=DEADLINE_S)
        assert (await client.close_subscription(worker)).error == ""
        return [(one.data, one.redelivered) for one in worker.received]

    jobs = "/streaming/channelsz?channel=jobs&subs=1"
    with server_at(due_s - 3600) as server:
        queue = wait_page(
            server.monitoring_url + jobs, lambda it: any(one.get("is_active") for one in it["subscriptions"])
        )
        members = {one["client_id"]: (one["is_active"], one["pending_count"]) for one in queue["subscriptions"]}
        assert members == {"active": (True, 3), "standby": (False, 0)}
        assert (queue["first_seq"], queue["last_seq"]) == (2, 5)
        async with await RawClient.connect(server.url, "successor") as client:
            for name in ("standby", "active"):
                close = pb.CloseRequest(clientID=name).SerializeToString()
                assert (await client.nats.request(client.subjects.closeRequests, close)).data == b""
            assert await work(client, 1) == [(b"job 5", True)]
            assert (await client.publish("jobs", b"job 6")).error == "stan: publish refused, the channel is full"
    with server_at(due_s + 60) as server:
        async with await RawClient.connect(server.url, "successor") as client:
            assert await work(client, 2) == [(b"job 2", True), (b"job 4", True)]
        wait_page(server.monitoring_url + jobs, lambda queue: queue["msgs"] == 0)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_work_queue_keeps_the_jobs_of_each_service_in_keep_for(tmp_path: Path) -> None:
    """The queue is full with six jobs. Two services did some of them and unsubscribed, and `late` has not come yet."""
    folder = extracted("fd849eb", "services", tmp_path)
    options = ("-sc", str(folder / "stan.conf"))
    unfinished = {("billing", ""): [3, 5, 6], ("work", "crew"): [5, 6], ("late", ""): [1, 2, 3, 4, 5, 6]}
    with ServerProcess(directory=folder / "store", options=options, monitoring=True) as server:
        async with await RawClient.connect(server.url, "app") as client:
            for (durable, group), sequences in unfinished.items():
                assert (await client.publish("jobs", b"job 7")).error == "stan: publish refused, the channel is full"
                worker = await client.subscribe("jobs", durable_name=durable, queue_group=group)
                await worker.wait_count(len(sequences), timeout_s=DEADLINE_S)
                assert [one.data for one in worker.received] == [b"job %d" % seq for seq in sequences]
        wait_page(f"{server.monitoring_url}/streaming/channelsz?channel=jobs", lambda queue: queue["msgs"] == 0)
