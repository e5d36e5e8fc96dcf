"""Tests the channel patterns of `stan-admin jetstream` on real servers: with cluster groups, and during a failover."""

import asyncio
import json
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

import pytest

from server.admin.access import data_requests, retries
from server.nats.link import Link
from server.protocol import stan_pb2 as pb
from tests.support.clients.jetstream import Application, configure, jetstream_in
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Terminal
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Application]:
    """Cluster group `us` has the channels `*.us`, and `eu` all others. Both mirror everything but `*.plain`."""
    directory = tmp_path_factory.mktemp("patterns")

    def group(name: str, channels: str) -> ServerProcess:
        streaming = f"partitioning: true, store_limits {{ max_bytes: 1MB, channels {{ {channels} }} }}"
        mirror = 'mirror: ["*.eu", "*.us", "*.dead", "full"]'
        options = configure(directory / f"{name}.conf", [], streaming=streaming, jetstream=mirror)
        options += ("-clustered", "-cluster_bootstrap", "-cluster_node_id", name, "-cluster_group", name)
        return ServerProcess(nats_url=nats.url, options=(*options, "-cluster_log_path", f"{directory}/{name}"))

    in_eu = '"*.eu" {}, "*.plain" {}, "*.dead" {}, "shop.eu" { max_deliveries: 3, dead_letters: "shop.dead" }'
    in_us = '"*.us" {}, full { max_msgs: 2, refuse_when_full: true }'
    with jetstream_in(directory) as nats, group("eu", in_eu), group("us", in_us):
        yield Application(nats.url)


@pytest.fixture(autouse=True)
def short_discovery(monkeypatch: pytest.MonkeyPatch) -> None:
    """A round that a cluster group misses is repeated."""
    monkeypatch.setattr(data_requests, "ROUND_S", 0.1)
    monkeypatch.setattr(data_requests, "ROUNDS_MAX", 300)


def fill(app: Application, channels: Sequence[str], durables: Sequence[tuple[str, str]] = ()) -> None:
    """Give each channel two messages, and these offline durables, each as a client ID and a name."""

    async def run() -> None:
        async with await RawClient.connect(app.url, "filler") as client:
            acks = await asyncio.gather(*(client.publish(channel, b"x") for channel in channels for _ in range(2)))
            assert {ack.error for ack in acks} == {""}
        for client_id, name in durables:
            async with await RawClient.connect(app.url, client_id) as client:
                for channel in channels:
                    durable = await client.subscribe(channel, durable_name=name, start=pb.First, auto_ack=False)
                    assert durable.error == ""

    asyncio.run(run())


def results(app: Application, words: str, status: int = 0) -> list[str]:
    done = app.admin("jetstream", *words.split(), "--json")
    assert done.status == status, done
    return [f"{one['channel']} {one['result']}" for one in json.loads(done.out)]


@pytest.mark.spec("O1360", "O1361")
def test_one_command_moves_the_durables_of_all_groups_and_back(app: Application) -> None:
    fill(app, ["jobs.eu", "jobs.us"], [("one", "work"), ("two", "work"), ("one", "audit")])
    fill(app, ["jobs.plain"], [("one", "work")])

    done = app.admin("jetstream", "move-durable", "jobs.*", "audit", "--yes")
    assert done.status == 0, done
    assert sorted(done.out.splitlines()) == [
        "2 moved",
        'jobs.eu audit (client one): moved, consumer "audit" of stream "jobs-eu" resumes at message 1 [1]',
        'jobs.us audit (client one): moved, consumer "audit" of stream "jobs-us" resumes at message 1 [1]',
    ]
    assert done.err.count("Nats- headers") == 1
    assert "no durable on" in app.admin("jetstream", "move-durable", "jobs.*", "missing", "--yes").err

    for words in ("", "--consumer same"):
        done = app.admin("jetstream", "move-durable", "jobs.eu", "--all", *words.split(), "--yes")
        assert (done.status, done.out.count("would get the same consumer name")) == (1, 2), done
    push = "move-durable jobs.* work --client two --consumer {channel}_{consumer} --deliver-group {channel_} --yes"
    assert results(app, f"{push} --deliver-subject shared", 1) == ["jobs.eu refused", "jobs.us refused"]
    assert results(app, f"{push} --deliver-subject push.{{channel}}") == ["jobs.eu moved", "jobs.us moved"]
    config = app.api("CONSUMER.INFO.jobs-eu.jobs-eu_work")["config"]
    assert [config[f"deliver_{key}"] for key in ("subject", "group", "policy")] == ["push.jobs.eu", "jobs_eu", "all"]

    with Terminal("jetstream", "move-durable", "jobs.*", "--server", app.url, columns=500) as terminal:
        terminal.wait_for(r"This moves 6 durables of 2 channels .*Continue\?")
        terminal.press("y\n")
        assert terminal.wait_end() == 1
    assert terminal.text.endswith("4 already moved, 2 moved, 1 refused\r\n")
    assert (terminal.text.count("Continue?"), terminal.text.count("already moved")) == (1, 1)

    back = "move-durable jobs.* work --client two --back --yes"
    assert results(app, back) == ["jobs.eu moved back", "jobs.us moved back"]
    assert results(app, "move-durable jobs.us --all --back --force --yes") == [
        "jobs.us moved back",
        "jobs.us moved back",
        "jobs.us skipped",
    ]
    assert {"audit", "work"} <= set(app.api("CONSUMER.NAMES.jobs-us")["consumers"])
    assert results(app, "move-durable jobs.us --all --back --yes").count("jobs.us moved back") == 2
    assert not {"audit", "work", "jobs-us_work"} & set(app.api("CONSUMER.NAMES.jobs-us")["consumers"] or ())


@pytest.mark.spec("O1362")
def test_verify_reports_each_channel(app: Application) -> None:
    fill(app, ["logs.eu", "logs.us", "logs.plain"])
    app.settled("logs.eu", 2)
    assert results(app, "verify logs.* --from 1h --to now") == ["logs.eu equal", "logs.plain skipped", "logs.us equal"]
    assert results(app, "verify logs.* --to 1h", 1) == ["logs.eu skipped", "logs.plain skipped", "logs.us skipped"]
    assert app.admin("jetstream", "verify", "logs.*", "--from", "1").status == 2
    assert 'no channel matches "none.*"' in app.admin("jetstream", "verify", "logs.*", "none.*").err

    app.api("STREAM.MSG.DELETE.logs-eu", seq=2)
    expected = ["logs.eu different", "logs.plain refused", "logs.us equal"]
    assert results(app, "verify logs.* logs.plain", 1) == expected


@pytest.mark.spec("O1363")
def test_publishers_move_only_after_an_outbox_is_forwarded(app: Application) -> None:
    command = ("jetstream", "move-publishers", "full", "--yes")
    assert app.publish("full", "x") == ""
    fill(app, ["copied.plain"])
    app.admin("messages", "copy", "copied.plain", "full")  # the target has room for only one of the two
    done = app.admin(*command)
    assert (done.status, "_STAN.outbox.eu.full" in done.out + done.err) == (1, True), done

    assert app.admin("channels", "purge", "full", "--yes").status == 0
    app.settled("full", 3)
    wait_until(lambda: app.admin(*command, "--dry-run").status == 0, "an empty outbox", timeout_s=60)
    assert app.admin(*command).status == 0


@pytest.mark.spec("O1360")
def test_durables_move_although_the_leader_is_killed_halfway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The election outlasts the time after which a command would otherwise suspect a wrong cluster ID."""
    streaming = "store_limits { max_bytes: 1MB }"
    options = configure(tmp_path / "stan.conf", [], streaming=streaming, jetstream='mirror: ["jobs.*"]')
    with jetstream_in(tmp_path) as nats, ThreeNodes(cluster_id="test-cluster", options=options, nats=nats) as nodes:
        app = Application(nats.url)
        channels = [f"jobs.{number:02}" for number in range(12)]
        fill(app, channels, [("one", "work")])
        for channel in channels:
            app.settled(channel, 2)
        leader = nodes.wait_leader()
        request_once, changes = data_requests.request_once, count(1)

        async def kill_at_the_fifth_change(link: Link, subject: str, payload: bytes, timeout_s: float) -> bytes:
            if ".change." in subject and next(changes) == 5:
                monkeypatch.setattr(retries, "NO_RESPONDERS_TIMEOUT_S", 0)
                leader.kill()
            return await request_once(link, subject, payload, timeout_s)

        monkeypatch.setattr(data_requests, "request_once", kill_at_the_fifth_change)
        assert results(app, "move-durable jobs.* --yes") == [f"{channel} moved" for channel in channels]
        assert not leader.is_running
        assert results(app, "move-durable jobs.* --dry-run") == [f"{channel} already moved" for channel in channels]


@pytest.mark.spec("O1363")
def test_one_command_moves_the_publishers_of_all_groups_and_back(app: Application) -> None:
    fill(app, ["shop.eu", "shop.us", "shop.dead"])
    assert results(app, "move-publishers shop.* --yes") == ["shop.dead skipped", "shop.eu moved", "shop.us moved"]
    assert "publishers have moved" in app.publish("shop.us", "late")
    assert results(app, "verify shop.*") == ["shop.dead equal", "shop.eu skipped", "shop.us skipped"]
    assert results(app, "move-publishers shop.dead shop.eu --yes", 1) == ["shop.dead refused", "shop.eu already moved"]

    expected = ["shop.dead already open", "shop.eu moved back", "shop.us moved back"]
    assert results(app, "move-publishers shop.* --back --yes") == expected
    assert app.publish("shop.us", "again") == ""


@pytest.mark.spec("O1361")
def test_pattern_repositions_the_consumers_that_an_application_has_declared(app: Application) -> None:
    fill(app, ["mail.eu", "mail.us"], [("one", "work")])
    for stream in ("mail-eu", "mail-us"):
        app.settled(stream.replace("-", "."), 2)
        config = {"durable_name": "work", "ack_policy": "explicit", "deliver_policy": "new"}
        config |= {"deliver_subject": f"to.{stream}"}
        app.api(f"CONSUMER.CREATE.{stream}.work", stream_name=stream, config=config)
    assert results(app, "move-durable mail.* --yes") == ["mail.eu moved", "mail.us moved"]
    consumer = app.api("CONSUMER.INFO.mail-eu.work")
    assert (consumer["num_pending"], consumer["config"]["deliver_subject"]) == (2, "to.mail-eu")
    assert results(app, "move-durable mail.* --replace --yes") == ["mail.eu already moved", "mail.us already moved"]
