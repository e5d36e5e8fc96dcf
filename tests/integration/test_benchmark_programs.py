"""The benchmark programs over a real NATS server count every response, report every error and omit no client."""

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks import loads, run
from benchmarks.comparison import Side, compare, ratios
from benchmarks.groups import channels_of, client_row, running, target_of
from benchmarks.report import table
from benchmarks.scenarios import parse
from benchmarks.systems import JetStream, Streaming, checkout_server
from benchmarks.uniform_loads import Load, Row, Target, run_load
from server.protocol import stan_pb2 as pb
from tests.support import load_programs
from tests.support.databases import program
from tests.support.load_programs import Crowd, Generator, GeneratorError, Responder, build, cpu_s, tree_cpu_s
from tests.support.nats_process import NatsProcess
from tests.support.raw_client import RawClient
from tests.support.raw_nats import NatsMessage, RawNats
from tests.support.server_process import REPOSITORY, ServerProcess

pytestmark = pytest.mark.full

CLUSTER = "yardstick"


@pytest.fixture(scope="module")
def nats() -> Iterator[NatsProcess]:
    """Run a NATS server and the benchmark's responder."""
    if shutil.which("gcc") is None:
        pytest.skip("gcc is not installed")
    build()
    with NatsProcess() as process:
        responder = Responder(process.port, CLUSTER)
        yield process
        responder.stop()


@pytest.fixture(scope="module")
def server(nats: NatsProcess) -> Iterator[ServerProcess]:
    """Run a streaming server on the same NATS server."""
    with ServerProcess(store="MEMORY", nats_url=nats.url) as process:
        yield process


@pytest.mark.parametrize(("size", "window"), [(0, 1), (1, 7), (128, 16384), (70_000, 64)])
def test_every_publish_is_acked_once(nats: NatsProcess, size: int, window: int) -> None:
    generator = Generator("pub", port=nats.port, cluster=CLUSTER, count=500, size=size, window=window)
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


def test_responder_writes_each_message_to_its_file_before_the_puback(nats: NatsProcess, tmp_path: Path) -> None:
    file = tmp_path / "journal"
    responder = Responder(nats.port, "writer", file)
    try:
        row = run_load(Target(nats, responder.pid, "writer"), Load(5000), "written", 2000)
        assert (row["failed"], row["messages"]) == (0, 2000)
        assert file.read_bytes().count(b"x" * 5000) == 2000
    finally:
        responder.stop()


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


def test_benchmark_load_split_across_two_cluster_groups_delivers_every_message(
    nats: NatsProcess, tmp_path: Path
) -> None:
    with running(nats, tmp_path, "divided", [[channels_of(0)], [channels_of(1)]]) as groups:
        load = Load(16, publishers=2, subscribers=2, apart=True)
        row = run_load(target_of(groups), load, "to.both.groups", 100)
        assert (row["failed"], row["received"]) == (0, 100)
        assert client_row(groups, 50, 1000, 0.5)["clients"] == 50


def test_refused_simulated_clients_are_an_error(nats: NatsProcess, server: ServerProcess) -> None:
    crowd = Crowd(port=nats.port, channel="refused..channel", subscriptions=3)
    with pytest.raises(GeneratorError, match=r"invalid subject': 3"):
        crowd.leave()


def test_comparison_runs_one_pair_of_loads_per_ratio(nats: NatsProcess, server: ServerProcess) -> None:
    target = Target(nats, server.pid, server.cluster_id)
    row = compare(
        "two", Side("a", target, Load(8)), Side("b", target, Load(8, subscribers=1)), count=200, pairs=2, tag="pairs"
    )
    assert (row["base"], row["other"], row["failed"], row["messages"]) == ("a", "b", 0, 400)
    assert [len(row[key]) for key in ("rate_ratios", "cpu_ratios", "nats_ratios")] == [2, 2, 2]


def _run(rate: float, ours: float, nats_us: float, failed: int = 0) -> Row:
    return {
        "messages": 10,
        "redelivered": 0,
        "errors": {"no": 1} if failed else {},
        "failed": failed,
        "messages_per_s": rate,
        "our_us_per_message": ours,
        "nats_us_per_message": nats_us,
        "our_to_nats_cpu": ours / nats_us,
        "our_cores": 0.5,
    }


def test_benchmark_comparison_reports_ratios_to_the_baseline_runs_and_counts_failures() -> None:
    """Runs are compared in pairs: the rate and CPU time of run n are divided by those of the baseline's run n."""
    row = ratios(
        [_run(100, 2, 4), _run(50, 4, 2), _run(10, 1, 1)],
        [_run(200, 1, 4), _run(25, 4, 1), _run(10, 3, 2, failed=1)],
    )
    assert (row["rate_ratios"], row["cpu_ratios"], row["nats_ratios"]) == ([2, 0.5, 1], [0.5, 1, 3], [1, 0.5, 2])
    assert (row["messages_per_s"], row["base_messages_per_s"]) == (25, 50)
    assert (row["failed"], row["errors"], row["messages"]) == (1, [{"no": 1}], 30)


def test_benchmark_table_merges_rows_of_the_same_name_and_omits_empty_columns() -> None:
    """A merged row shows the median of each measurement, and the range of its ratios to the baseline."""
    text = table(
        [
            {"row": "one", "messages_per_s": 1000, "rate_ratios": [1.0, 1.5], "failed": 0},
            {"row": "one", "messages_per_s": 3000, "rate_ratios": [0.5], "failed": 2},
        ]
    )
    lines = [line.split() for line in text.splitlines()]
    assert lines == [["rate/base", "msgs/s", "failed"], ["one", "1.00", "(0.50-1.50)", "2,000", "2"]]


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


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--only", "groups,crowds"], r"\['crowds'\] unknown, allowed are limits,"),
        (["--only", "durables", "--store", "MEMORY"], r"\['durables'\] need --store FILE"),
        (["--repeat", "0"], "at least 1, not 0"),
    ],
)
def test_invalid_arguments_are_named_in_the_error(
    arguments: list[str], text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        parse(arguments)
    assert re.search(text, capsys.readouterr().err)


def test_restart_benchmarks_are_skipped_with_a_memory_store() -> None:
    only = parse(["--store", "MEMORY"]).only
    assert "memory" in only
    assert not {"restart", "durables"} & set(only)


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
