"""The benchmark programs over a real NATS server count every response, report every error and omit no client."""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks import loads, run
from benchmarks.results import Row
from benchmarks.systems import JetStream, Streaming, checkout_server
from server.protocol import stan_pb2 as pb
from tests.support.clients import load_programs
from tests.support.clients.load_programs import Crowd, Generator, GeneratorError, build, cpu_s, tree_cpu_s
from tests.support.clients.raw_client import RawClient
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.servers.server_process import REPOSITORY, ServerProcess
from tests.support.stores.databases import program

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def nats() -> Iterator[NatsProcess]:
    """Build the load programs, and run a NATS server."""
    if shutil.which("gcc") is None:
        pytest.skip("gcc is not installed")
    build()
    with NatsProcess() as process:
        yield process


@pytest.fixture(scope="module")
def server(nats: NatsProcess) -> Iterator[ServerProcess]:
    """Run a streaming server on the same NATS server."""
    with ServerProcess(store="MEMORY", nats_url=nats.url) as process:
        yield process


@pytest.mark.parametrize(("size", "window"), [(0, 1), (1, 7), (128, 16384), (70_000, 64)])
def test_every_publish_is_acked_once(nats: NatsProcess, server: ServerProcess, size: int, window: int) -> None:
    generator = Generator("pub", port=nats.port, cluster=server.cluster_id, count=500, size=size, window=window)
    generator.go()
    result = generator.result()
    assert (result["status"], result["acked"], result["unexpected"], result["errors"]) == (0, 500, 0, {})


def test_missing_server_is_reported_with_the_unanswered_request(nats: NatsProcess) -> None:
    with pytest.raises(GeneratorError, match=r"_STAN\.discover\.nobody: no answer"):
        Generator("pub", port=nats.port, cluster="nobody", count=1, timeout=1)


@pytest.mark.parametrize(
    ("mode", "options", "text"),
    [
        ("pub", {"count": "many"}, "--count: a number of 0 or more is needed"),
        ("pub", {"channels": 0}, "counts at least 1"),
        ("sub", {"channels": 2}, "--channels: only of pub"),
    ],
)
def test_invalid_option_is_named_in_the_error(
    nats: NatsProcess, mode: str, options: dict[str, object], text: str
) -> None:
    with pytest.raises(GeneratorError, match=text):
        Generator(mode, port=nats.port, **options)


def test_publishes_are_spread_evenly_over_the_channels(nats: NatsProcess, server: ServerProcess) -> None:
    generator = Generator("pub", port=nats.port, channel="turn", channels=3, count=8, size=5)
    generator.go()
    assert generator.result()["status"] == 0

    async def counts() -> list[int]:
        found = []
        async with await RawClient.connect(server.url, "counting") as client:
            for channel in range(3):
                subscription = await client.subscribe(f"turn.{channel}", start=pb.LastReceived)
                found.append((await subscription.next()).sequence)
        return found

    assert asyncio.run(counts()) == [3, 3, 2]


def test_refused_publishes_are_counted(nats: NatsProcess, server: ServerProcess) -> None:
    generator = Generator("pub", port=nats.port, channel="refused.*", count=2)
    generator.go()
    result = generator.result()
    assert (result["status"], result["errors"]) == (1, {"stan: invalid publish request": 2})


def test_benchmark_subscriber_counts_a_redelivered_message_once_towards_its_target(nats: NatsProcess) -> None:

    async def exchange() -> Row:
        async with await RawNats.connect(nats.url) as fake:
            acks: list[int] = []
            received = asyncio.Event()

            def connect(request: NatsMessage) -> None:
                answer = pb.ConnectResponse(subRequests="twice.sub", closeRequests="twice.close")
                fake.publish(request.reply, answer.SerializeToString())

            def subscribe(request: NatsMessage) -> None:
                fake.publish(request.reply, pb.SubscriptionResponse(ackInbox="twice.ack").SerializeToString())
                inbox = pb.SubscriptionRequest.FromString(request.data).inbox
                for sequence, redelivered in ((7, False), (7, True), (8, False)):
                    message = pb.MsgProto(sequence=sequence, subject="c", redelivered=redelivered)
                    fake.publish(inbox, message.SerializeToString())

            def acked(message: NatsMessage) -> None:
                acks.append(pb.Ack.FromString(message.data).sequence)
                if len(acks) == 3:
                    received.set()

            fake.subscribe("_STAN.discover.twice", connect)
            fake.subscribe("twice.sub", subscribe)
            fake.subscribe("twice.ack", acked)
            fake.subscribe("twice.close", lambda request: fake.publish(request.reply))
            await fake.flush()
            generator = await asyncio.to_thread(
                Generator, "sub", port=nats.port, cluster="twice", channel="c", count=2, timeout=10
            )
            generator.go()
            result = await asyncio.to_thread(generator.result)
            async with asyncio.timeout(10):
                await received.wait()
            return {**result, "acks": acks}

    result = asyncio.run(exchange())
    assert (result["status"], result["received"], result["different"], result["redelivered"]) == (0, 3, 2, 1)
    assert result["acks"] == [7, 7, 8]


def test_simulated_clients_stay_registered_until_they_leave(nats: NatsProcess, server: ServerProcess) -> None:
    """The benchmarks simulate many idle clients. While they run, a connect request with one of their IDs is refused."""

    async def connect() -> None:
        async with await RawClient.connect(server.url, "crowd-2"):
            pass

    with (
        Crowd(port=nats.port, clients=3, channels=2, subscriptions=9),
        pytest.raises(ConnectionRefusedError, match="clientID already registered"),
    ):
        asyncio.run(connect())
    asyncio.run(connect())


def test_durables_of_simulated_clients_keep_messages_while_offline(nats: NatsProcess, server: ServerProcess) -> None:
    crowd = Crowd(port=nats.port, channel="kept", clients=2, channels=2, subscriptions=4, durable="durable")
    crowd.leave()

    async def resume(client_id: str, channel: str, name: str) -> bytes:
        async with await RawClient.connect(server.url, "news") as other:
            await other.publish(channel, name.encode())
        async with await RawClient.connect(server.url, client_id) as client:
            return (await (await client.subscribe(channel, durable_name=name)).next()).data

    for number in range(4):
        place = (f"crowd-{number % 2}", f"kept.{number // 2}", f"durable-{number}")
        assert asyncio.run(resume(*place)) == (b"durable-0" if number < 2 else b"durable-2")


def test_refused_simulated_clients_are_an_error(nats: NatsProcess, server: ServerProcess) -> None:
    crowd = Crowd(port=nats.port, channel="refused..channel", subscriptions=3)
    with pytest.raises(GeneratorError, match=r"invalid subject': 3"):
        crowd.leave()


def test_cpu_time_matches_the_clock_of_the_process_itself() -> None:
    before = time.process_time()
    seen = cpu_s(os.getpid())
    assert before <= seen <= time.process_time()


def test_cpu_time_includes_running_and_exited_children() -> None:
    script = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\ninput()"
    before_s = tree_cpu_s(os.getpid())
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        child.stdout.readline()
        assert tree_cpu_s(os.getpid()) - before_s >= 0.3
        child.communicate(b"\n")
    assert tree_cpu_s(os.getpid()) - before_s >= 0.27  # in ticks of 10 ms


def test_load_generator_counts_one_delivery_per_queue_group_or_plain_subscription(
    nats: NatsProcess, server: ServerProcess
) -> None:
    """Each channel has two subscribers, so a message counts once if they form a queue group, and twice otherwise."""
    target = loads.Target(nats.port, server.cluster_id)
    for is_queue, rate in ((False, 0), (True, 2000)):
        load = loads.Load(8, 3000, publishers=5, window=1, channels=2, workers=2, queue=is_queue, rate=rate)
        with loads.Traffic(target, load, "traffic") as traffic:
            counted, timed = traffic.send(count=50), traffic.send(seconds=0.02)
        assert counted["messages"] == 50
        for row in (counted, timed):
            assert row["delivered"] == row["messages"] * (1 if is_queue else 2) > 0
            assert 0 < row["p50_us"] <= row["p99_us"]
    with (
        pytest.raises(GeneratorError, match="publish refused: stan: invalid publish request"),
        loads.Traffic(target, loads.Load(), "refused.*") as traffic,
    ):
        traffic.send(count=1)


def publish_foreign(server: ServerProcess, channel: str) -> None:
    """Publish a message that no load program knows of."""

    async def publish() -> None:
        async with await RawClient.connect(server.url, "foreign") as client:
            await client.publish(channel, b"00000000x")

    asyncio.run(publish())


def test_delivery_that_the_generator_did_not_publish_fails_the_run(nats: NatsProcess, server: ServerProcess) -> None:
    with loads.Traffic(loads.Target(nats.port, server.cluster_id), loads.Load(workers=1), "foreign") as traffic:
        publish_foreign(server, "foreign.0")
        with pytest.raises(GeneratorError, match="delivery: "):
            traffic.send(count=1)


@pytest.fixture
def _without_settling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not wait for idle servers between rounds, which only makes the figures more exact."""
    monkeypatch.setattr(load_programs, "SETTLE_STEPS", 0)


@pytest.mark.usefixtures("nats", "_without_settling")
@pytest.mark.parametrize("setup", ["memory", "sql", "cluster", "external"])
def test_benchmark_runs_the_same_load_on_this_server_and_jetstream_without_loss(tmp_path: Path, setup: str) -> None:
    if setup == "sql" and not program("postgres"):
        pytest.skip("postgres is not installed")
    ours, peer = checkout_server(REPOSITORY), JetStream(is_syncing=True)
    with (
        ours.running(run.SETUPS[setup], tmp_path / "ours") as first,
        peer.running(run.SETUPS["external"], tmp_path / "peer") as second,
    ):
        load = loads.Load(200, 2000, publishers=3, window=1, channels=2, workers=2, queue=True)
        result = run.measure(load, {"ours": (ours, first), "peer": (peer, second)}, rounds=2, seconds=0.01)
    assert result["errors"] == {}
    for rows in result["runs"].values():
        assert [row["delivered"] == row["messages"] > 0 for row in rows] == [True, True]
        assert all(row["total_us"] > 0 and row["memory_mib"] > 1 for row in rows)


@pytest.mark.parametrize("setup", sorted({run.setup_of(name) for name in run.select("settings", run.SELECTORS)}))
def test_server_starts_with_each_set_of_settings(tmp_path: Path, setup: str) -> None:
    with (
        checkout_server(REPOSITORY).running(run.SETUPS[setup], tmp_path) as target,
        socket.create_connection((HOST, target.port)) as connection,
        connection.makefile() as stream,
    ):
        info = json.loads(stream.readline().removeprefix("INFO "))
    is_secured = setup == "checklist"
    assert (info.get("tls_required", False), info.get("auth_required", False)) == (is_secured, is_secured)


@pytest.mark.usefixtures("nats", "_without_settling")
def test_benchmark_run_records_a_server_that_fails_to_start_and_can_be_resumed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A benchmark run compares several servers, and one that fails must not discard the results of the others.

    `--resume` completes the run, but only with the same number of rounds.
    """
    file = tmp_path / "run.json"
    arguments = ["--only", "external/publishers", "--rounds", "1", "--seconds", "0.05", "--json", str(file)]
    systems = {"ours": checkout_server(REPOSITORY), "broken": Streaming((str(tmp_path / "missing"),))}
    monkeypatch.setattr(run, "systems_of", lambda *_: systems)
    assert run.main(arguments) == 1
    failed = json.loads(file.read_text())["loads"]["external/publishers"]
    assert (list(failed["runs"]), list(failed["errors"])) == (["ours"], ["broken"])
    del systems["broken"]
    with pytest.raises(SystemExit, match="rounds was 1, and is now 2"):
        run.main([*arguments, "--resume", "--rounds", "2"])
    assert run.main([*arguments, "--resume"]) == 0
    complete = file.read_text()
    assert run.main([*arguments, "--resume"]) == 0
    assert file.read_text() == complete


def test_benchmark_runner_rejects_an_unknown_load_a_bad_checkout_and_resume_without_a_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for arguments, text in (
        (["--only", "fast"], "'fast' is unknown"),
        (["--against", str(tmp_path)], "no server"),
        (["--resume"], "must name the file of an earlier run"),
    ):
        with pytest.raises(SystemExit):
            run.parse(arguments)
        assert text in capsys.readouterr().err
