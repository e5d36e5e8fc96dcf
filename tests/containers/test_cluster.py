"""The cluster of docker-compose.yml loses no acknowledged message when a node fails, is upgraded or is restored.

The file also tests the Prometheus service that scrapes the nodes. It runs on podman and on Docker, with any image
that STREAMING_IMAGE names, so it must not rely on a shell in the containers.
"""

import asyncio
import os
import random
import re
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.containers.podman import ENGINE, IMAGE, POLL_S, ROOT, engine, log_of, retry, run
from tests.support.checkers.history import History, Outcome, check
from tests.support.clients.load import read_channel
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.publishers import Publisher
from tests.support.cluster.sessions import FAILURES, Session
from tests.support.compose_file import read_compose, read_nodes
from tests.support.monitoring.pages import fetch, page

DEADLINE_S = 60.0
"""The deadline for an election, or for a node to rejoin the cluster, on a loaded machine."""

PROJECT = "streaming-check"
TAG = "localhost/nats-streaming-server:compose"
"""The cluster's own tag for the image under test, because the upgrade moves it to another image."""

PROGRAM = "docker compose" if ENGINE == "docker" else "podman-compose"
COMPOSE = f"env STREAMING_IMAGE={TAG} {PROGRAM} --project-name {PROJECT}"
CLUSTER_ID = "test-cluster"
CHANNELS = ("orders", "payments")
NODES = tuple(read_nodes(ROOT / "docker-compose.yml"))
URLS = {node: f"nats://127.0.0.1:{4222 + number}" for number, node in enumerate(NODES)}
PAGES = {node: f"http://127.0.0.1:{8222 + number}" for number, node in enumerate(NODES)}


def compose(*words: str) -> str:
    """Run one compose command. The image already exists."""
    return run(*COMPOSE.split(), *words).stdout


def container(node: str) -> str:
    """Return the name of a node's container."""
    return f"{PROJECT}-{node}-1" if ENGINE == "docker" else f"{PROJECT}_{node}_1"


@pytest.fixture
def cluster() -> Iterator[None]:
    """Run the compose cluster. Its logs are added to the report of a failure."""
    engine("tag", IMAGE, TAG)
    try:
        compose("up", "--detach", "--no-build")
        yield
    finally:
        for node in NODES:
            print(f"--- {node}\n{log_of(container(node))[-6000:]}")
        compose("--profile", "monitoring", "down", "--volumes", "--timeout", "1")


async def until(condition: Callable[[], bool], what: str) -> None:
    """Wait for a condition while the publishers continue. An unreachable node counts as the condition not holding."""

    def look() -> None:
        assert condition(), f"not yet: {what}"

    await asyncio.to_thread(retry, look)


def is_ready(node: str) -> bool:
    """Whether the node accepts clients and has a leader."""
    return fetch(f"{PAGES[node]}/healthz?kind=ready&leader=1").status == 200


def is_leader(node: str) -> bool:
    """Whether the node leads, according to its own monitoring endpoint."""
    return page(f"{PAGES[node]}/streaming/serverz").get("role") == "Leader"


async def leader() -> str:
    """The node that leads now."""
    found: list[str] = []

    def look() -> bool:
        found[:] = [node for node in NODES if is_leader(node)]
        return len(found) == 1

    await until(look, "one leader")
    return found[0]


@asynccontextmanager
async def publishing(history: History) -> AsyncIterator[None]:
    """Keep two applications publishing to any node that responds."""
    publishers = []
    for number in range(2):
        session = Session(list(URLS.values()), f"publisher-{number}", CLUSTER_ID, random.Random(number))
        async with asyncio.timeout(DEADLINE_S):
            await session.open()
        publishers.append(Publisher(session, CHANNELS, 32, 100, history))
    running = [asyncio.create_task(publisher.run()) for publisher in publishers]
    try:
        yield
        for publisher in publishers:
            publisher.stop()
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.gather(*running)
            for publisher in publishers:
                await publisher.finish()
    finally:
        for task in running:
            task.cancel()
        for publisher in publishers:
            await publisher.session.close()


async def acked_again(history: History) -> None:
    """Wait until a newly published message is acknowledged."""
    since_ns = time.monotonic_ns()
    await until(
        lambda: any(
            one.outcome is Outcome.OK and one.invoked_ns >= since_ns for one in list(history.publishes.values())[-2000:]
        ),
        "an acknowledgement",
    )


async def read_at(node: str, history: History, name: str) -> dict[str, list[tuple[int, str]]]:
    """Read both channels from the start, with a new client that is connected to this node."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                client = await RawClient.connect(URLS[node], name)
                break
            except FAILURES:
                await asyncio.sleep(POLL_S)
    async with client:
        return {one: await read_channel(client, one, history, f"{name}-{one}", 1) for one in CHANNELS}


FAULTS: dict[str, tuple[Callable[[str], object], Callable[[str], object]]] = {
    "kill": (
        lambda node: engine("kill", "--signal", "KILL", container(node)),
        lambda node: engine("start", container(node)),
    ),
    "pause": (
        lambda node: engine("pause", container(node)),
        lambda node: engine("unpause", container(node)),
    ),
    "disconnect": (
        lambda node: engine("network", "disconnect", f"{PROJECT}_default", container(node)),
        lambda node: engine("network", "connect", "--alias", node, f"{PROJECT}_default", container(node)),
    ),
}
"""The ways to take a node down and to bring it back."""


@pytest.mark.asyncio
@pytest.mark.timeout(330)
@pytest.mark.usefixtures("cluster")
async def test_docker_compose_cluster_loses_no_acked_message_under_node_faults() -> None:
    """The leader and then a follower are killed, paused and disconnected. Then all nodes restart on their volumes."""
    history = History()
    await leader()
    async with publishing(history):
        await acked_again(history)
        for name, (take_away, bring_back) in FAULTS.items():
            for role in ("leader", "follower"):
                leading = await leader()
                node = leading if role == "leader" else next(one for one in NODES if one != leading)
                begun = time.monotonic()
                await asyncio.to_thread(take_away, node)
                await acked_again(history)
                served = time.monotonic()
                await asyncio.to_thread(bring_back, node)
                await until(lambda node=node: is_ready(node), f"{node} is back after {name}")
                print(
                    f"{name} {role} {node}: served after {served - begun:.1f} s, "
                    f"back {time.monotonic() - served:.1f} s later"
                )
    for number, node in enumerate(NODES):
        assert check(history, await read_at(node, history, f"reader-{number}")) == []
    await asyncio.to_thread(compose, "stop", "--timeout", "30")
    await asyncio.to_thread(compose, "start")
    await leader()
    assert check(history, await read_at(NODES[0], history, "reader-again")) == []
    print(f"{history.count(Outcome.OK)} of {len(history.publishes)} publishes were acknowledged, all are there")


def from_manual(page_name: str, part: str) -> str:
    """Return the block of a page that contains `part`, for the engine under test."""
    manual = (ROOT / "docs/operate" / page_name).read_text(encoding="utf-8")
    (commands,) = [block for block in re.findall(r"(?s)```sh\n(.*?)```", manual) if part in block]
    return commands.replace("docker compose", COMPOSE)


@pytest.mark.asyncio
@pytest.mark.timeout(330)
@pytest.mark.usefixtures("cluster")
@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
async def test_rolling_upgrade_of_the_manual_keeps_the_quorum_and_loses_no_acked_message(tmp_path: Path) -> None:
    """The loop is run one node at a time, so that the test can check the cluster after each step."""
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nLABEL release=next\n")
    engine("build", "--pull=false", "--tag", TAG, str(tmp_path))
    loop = from_manual("upgrade.md", "docker compose up")
    history = History()
    await leader()
    async with publishing(history):
        await acked_again(history)
        for number, node in enumerate(NODES, 1):
            others = [container(one) for one in NODES if one != node]
            started = engine("inspect", "--format", "{{.State.StartedAt}}", *others)
            commands = loop.replace("in 1 2 3", f"in {number}").replace("|| break", "|| exit")
            await asyncio.to_thread(run, "sh", "-c", commands)
            assert is_ready(node)
            assert engine("inspect", "--format", "{{.Config.Labels.release}}", container(node)) == "next"
            assert engine("inspect", "--format", "{{.State.StartedAt}}", *others) == started
            await acked_again(history)
    for number, node in enumerate(NODES):
        assert check(history, await read_at(node, history, f"reader-{number}")) == []
    print(f"{history.count(Outcome.OK)} of {len(history.publishes)} publishes were acknowledged, all are there")


KEEP = 7
"""The number of backups that the manual's command keeps."""

ACKNOWLEDGED = {"orders": 400, "payments": 25}
"""The last sequence that the durable of each channel acknowledges."""

PAYLOADS = [b"message %d" % number for number in range(1, 1201)]


class Operator:
    """Pastes the manual's blocks into new shells, in a directory that has only the compose file and the backups."""

    def __init__(self, directory: Path) -> None:
        shutil.copy(ROOT / "docker-compose.yml", directory)
        self._directory = directory
        self.folder = directory / "backups"

    def paste(self, commands: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        return run("env", f"--chdir={self._directory}", "USER=ann", "sh", "-c", commands, check=check)

    def backups(self) -> list[str]:
        return sorted(file.name for file in self.folder.glob("*"))

    def back_up(self, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        def is_another_second() -> None:
            assert time.strftime("stan.%Y%m%dT%H%M%SZ.backup", time.gmtime()) not in self.backups()

        retry(is_another_second)
        return self.paste(from_manual("backup.md", "--into /backups"), check=check)

    def restore(self, name: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.paste(from_manual("backup.md", "down --volumes").replace("stan.TIME.backup", name), check=check)


def starts() -> str:
    """Return the ID, state and start time of each node's container."""
    return engine("inspect", "--format", "{{.Id}} {{.State.Status}} {{.State.StartedAt}}", *map(container, NODES))


async def all_ready() -> None:
    await until(lambda: all(map(is_ready, NODES)), "all nodes are ready")


async def fill_channels() -> None:
    """Publish PAYLOADS to each channel, and leave an offline durable at its position in ACKNOWLEDGED."""
    async with await RawClient.connect(URLS[NODES[0]], "billing") as client:
        for channel, position in ACKNOWLEDGED.items():
            acks = await asyncio.gather(*(client.publish(channel, payload) for payload in PAYLOADS))
            assert not any(ack.error for ack in acks)
            durable = await client.subscribe(channel, start=pb.First, durable_name="invoices", auto_ack=False)
            for message in await durable.take(position):
                durable.ack(message.sequence)
            assert not (await client.close_subscription(durable)).error


async def check_channels(node: str) -> None:
    """Check every message, and that each durable resumes where `fill_channels` left it."""
    async with await RawClient.connect(URLS[node], "billing") as client:
        for channel, position in ACKNOWLEDGED.items():
            reader = await client.subscribe(channel, start=pb.First)
            messages = await reader.take(len(PAYLOADS))
            assert [(one.sequence, one.data) for one in messages] == list(enumerate(PAYLOADS, 1))
            durable = await client.subscribe(channel, durable_name="invoices", auto_ack=False)
            assert (await durable.next()).sequence == position + 1


@pytest.mark.full
@pytest.mark.asyncio
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("cluster")
async def test_nightly_backups_of_the_manual_outlive_the_loss_of_all_volumes(tmp_path: Path) -> None:
    operator = Operator(tmp_path)
    await all_ready()
    running = starts()
    operator.back_up()
    await fill_channels()
    for _ in range(KEEP):
        operator.back_up()
    before_the_loss = operator.backups()
    assert len(before_the_loss) == KEEP
    assert starts() == running

    # The node is down, and lacks a message that the others have acknowledged.
    compose("stop", "node-2")
    await until(lambda: is_leader("node-1") or is_leader("node-3"), "another node leads")
    async with await RawClient.connect(URLS["node-1"], "late") as client:
        assert not (await client.publish("late", b"not in any backup")).error
    stopped = starts()
    assert_fails(operator.back_up(check=False), "had not stored when it stopped")
    assert starts() == stopped

    compose("down", "--volumes")
    assert_fails(operator.back_up(check=False), "is not the data directory")
    assert operator.backups() == before_the_loss

    compose("up", "--detach", "--no-build")
    await all_ready()
    for _ in range(KEEP + 1):
        operator.back_up()
    # The backups of the empty store replace only each other.
    backups = operator.backups()
    assert backups[:KEEP] == before_the_loss
    good, empty = before_the_loss[-1], backups[KEEP:]
    assert len(empty) == KEEP

    damaged = bytearray((operator.folder / good).read_bytes())
    damaged[len(damaged) // 2] ^= 1
    (operator.folder / "damaged.backup").write_bytes(damaged)
    running = starts()
    assert_fails(operator.restore(empty[-1], check=False), "has no messages")
    assert_fails(operator.restore("damaged.backup", check=False), "damaged.backup")
    assert_fails(operator.restore("missing.backup", check=False), "missing.backup")
    assert starts() == running

    operator.restore(good)
    await all_ready()
    await check_channels("node-3")

    # The restored files belong to the server's user, and the next night's backup works.
    operator.paste(from_manual("admin.md", "docker compose exec"))
    assert re.search(r"(?m)^messages +2,200 *$", operator.back_up().stdout)
    assert good in operator.backups()


def assert_fails(done: subprocess.CompletedProcess[str], reason: str) -> None:
    assert done.returncode != 0, done.stdout
    assert reason in " ".join(done.stderr.split())


PROMETHEUS = "http://127.0.0.1:9090/api/v1"
PROMETHEUS_IMAGE = """
ARG BASE_IMAGE
FROM ${BASE_IMAGE}
COPY prometheus /bin/prometheus
RUN install -d -o nobody -g nogroup /prometheus
USER nobody
WORKDIR /prometheus
VOLUME /prometheus
ENTRYPOINT ["/bin/prometheus"]
CMD ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
"""
"""Mimics the paths, user and arguments of the image of the same name, with Debian's build of the program."""


@pytest.fixture
def prometheus(tmp_path: Path) -> None:
    """Run the Prometheus service of the compose profile `monitoring`."""
    program = shutil.which("prometheus")
    if program is None:
        pytest.skip("Prometheus is not installed")
    shutil.copy(program, tmp_path)
    (tmp_path / "Dockerfile").write_text(PROMETHEUS_IMAGE)
    service = read_compose(ROOT / "docker-compose.yml")["services"]["prometheus"]
    base = ("--build-arg", f"BASE_IMAGE={os.environ['BASE_IMAGE']}")
    engine("build", "--network", "none", "--pull=false", *base, "--tag", str(service["image"]), str(tmp_path))
    compose("--profile", "monitoring", "up", "--detach", "--no-build", "prometheus")


@pytest.mark.spec("O341")
@pytest.mark.asyncio
@pytest.mark.usefixtures("cluster", "prometheus")
async def test_prometheus_scrapes_all_nodes_and_evaluates_every_rule() -> None:
    targets = {f"{node}:8222": "up" for node in NODES}
    rules = (ROOT / "deploy/monitoring/prometheus-rules.yml").read_text()
    verdicts = dict.fromkeys(re.findall(r"- alert: (\w+)", rules), "ok")

    def is_up() -> bool:
        active = page(f"{PROMETHEUS}/targets")["data"]["activeTargets"]
        return {one["labels"]["instance"]: one["health"] for one in active} == targets

    def is_evaluated() -> bool:
        groups = page(f"{PROMETHEUS}/rules")["data"]["groups"]
        return {one["name"]: one["health"] for group in groups for one in group["rules"]} == verdicts

    try:
        await until(is_up, f"targets {targets}")
        await until(is_evaluated, f"rules {verdicts}")
    finally:
        print(log_of(container("prometheus")))
