"""Tests `stan-admin jetstream status` and `verify` with real JetStream servers."""

import asyncio
import json
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from server.admin.access.connection import ClusterAddress
from server.admin.access.data_requests import send_request
from server.protocol.data_requests import BeginComparison, CompareMessages
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Done, in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

TIMEOUT_S = 60


def publish(url: str, channels: Iterable[str], count: int, cluster_id: str = "test-cluster") -> None:
    async def run() -> None:
        async with await RawClient.connect(url, "app", cluster_id=cluster_id, timeout_s=TIMEOUT_S) as client:
            sent = [client.publish_nowait(name, b"m%d" % number) for name in channels for number in range(count)]
            assert not any(ack.error for ack in await asyncio.wait_for(asyncio.gather(*sent), TIMEOUT_S))
            await client.close()

    asyncio.run(run())


def request(url: str, subject: str, **fields: object) -> Any:
    """Send a request to JetStream, as another application would."""

    async def run() -> bytes:
        async with await RawNats.connect(url) as nats:
            return (await nats.request(subject, json.dumps(fields).encode(), timeout_s=TIMEOUT_S)).data

    reply = json.loads(asyncio.run(run()))
    assert "error" not in reply, reply
    return reply


def wait_mirrored(admin: Callable[..., Done], count: int) -> list[dict[str, Any]]:
    """Wait until the status is clean and has `count` rows without lag, and return them."""
    rows: list[dict[str, Any]] = []

    def is_mirrored() -> bool:
        done = admin("jetstream", "status", "--json")
        rows[:] = json.loads(done.out or "[]")
        return done.status == 0 and [row["lag"] for row in rows] == [0] * count

    wait_until(is_mirrored, f"{count} mirrors and sources without lag", timeout_s=TIMEOUT_S)
    return rows


def differences(admin: Callable[..., Done], *words: str) -> list[tuple[str, int, int]]:
    done = admin("jetstream", "verify", *words, "--json")
    found = json.loads(done.out)
    assert (done.status, len(found["differences"])) == (bool(found["ranges"]), len(found["ranges"])), done
    return [(one["finding"], one["first"], one["last"]) for one in found["ranges"]]


def check_verify(admin: Callable[..., Done], stan_url: str, url: str) -> None:
    """Change one side of the mirrors of the channels m.*, which have 10 messages, and compare them."""
    done = admin("jetstream", "verify", "m.1")
    assert (done.status, done.err) == (0, "")
    assert done.out.endswith('Channel "m.1" and stream "m-1" are equal from sequence 1 up to sequence 10.\n')

    for seq in (4, 5, 10):
        request(url, "$JS.API.STREAM.MSG.DELETE.m-2", seq=seq)
    assert differences(admin, "m.2") == [("missing", 4, 5), ("missing", 10, 10)]
    assert differences(admin, "m.2", "--from", "6") == [("missing", 10, 10)]

    request(url, "$JS.API.STREAM.PURGE.m-3", seq=4)
    assert differences(admin, "m.3") == [("purged", 1, 3)]

    config = request(url, "$JS.API.STREAM.INFO.m-4")["config"]
    request(url, "$JS.API.STREAM.UPDATE.m-4", **config | {"max_msgs": 6})
    found = admin("jetstream", "verify", "m.4", "--json").document
    assert (found["first"], found["not_compared"]) == (5, {"channel_only": {"count": 4, "first": 1, "last": 4}})

    assert admin("channels", "purge", "m.5", "--keep", "3", "--yes").status == 0
    found = admin("jetstream", "verify", "m.5", "--json").document
    assert (found["equal"], found["not_compared"]) == (3, {"stream_only": {"count": 7, "first": 1, "last": 7}})

    assert admin("channels", "delete", "m.8", "--yes").status == 0
    publish(stan_url, ["m.8"], 50)
    wait_mirrored(admin, 41)
    for seq in range(1, 40, 2):  # more ranges than one reply holds
        request(url, "$JS.API.STREAM.MSG.DELETE.m-8", seq=11 + seq)
    assert differences(admin, "m.8") == [("missing", seq, seq) for seq in range(2, 41, 2)]
    found = admin("jetstream", "verify", "m.8", "--from", "41", "--json").document
    assert (found["offset"], found["first"], found["last"], found["equal"]) == (10, 41, 50, 10)

    request(url, "m.6")
    assert differences(admin, "m.6") == [("extra", 11, 11)]
    found = admin("jetstream", "verify", "m.8", "--from", "24h", "--to", "1", "--json").document
    assert (found["first"], found["last"], found["equal"]) == (1, 1, 1)

    for words, error in (
        (["in"], 'channel "in" has a source: only a mirrored channel can be compared'),
        (["other"], 'channel "other" is not mirrored'),
        (["größe"], 'there is no channel "größe"'),
        (["m.1", "--from", "11"], "cannot be 11, allowed: 1 to 10"),
        (["m.1", "--from", "0s"], "nothing was compared"),
        (["m.1", "--to", "24h"], "nothing was compared"),
    ):
        done = admin("jetstream", "verify", *words)
        assert (done.status, error in done.err) == (1, True), done


@pytest.mark.spec("O750", "O751")
def test_status_and_verify_commands_need_no_direct_connection_to_jetstream(tmp_path: Path) -> None:
    """`stan-admin jetstream` queries the streaming server, through a NATS server without JetStream.

    That NATS server's `max_payload` is so small that the list of mirrors needs several replies.
    """
    names = [f"m.{number}" for number in range(1, 41)]
    with (
        NatsProcess(configuration="max_payload: 4096") as nats,
        NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}/js", domain: hub }}') as hub,
    ):
        request(hub.url, "$JS.API.STREAM.CREATE.IN", name="IN", subjects=["in"])
        section = f'url: "{hub.url}", domain: hub, mirror: ["m.*", "typo"], source: ["in=IN"]'
        (tmp_path / "stan.conf").write_text(f"streaming {{ allow_data_requests: true, jetstream {{ {section} }} }}")

        def admin(*words: str) -> Done:
            return in_process(*words, "--server", nats.url)

        with ServerProcess(nats_url=nats.url, options=("-c", str(tmp_path / "stan.conf"))):
            publish(nats.url, [*names, "other"], 10)
            assert [row["channel"] for row in wait_mirrored(admin, 41)] == sorted([*names, "in"])
            assert admin("jetstream", "status").err == 'stan-admin: warning: `mirror` entry "typo" matches no channel\n'

            check_verify(admin, nats.url, hub.url)

            request(hub.url, "m.7")  # nothing but the status request makes the idle mirror notice this
            done = admin("jetstream", "status", "--json")
            assert done.status == 1
            assert {row["channel"] for row in json.loads(done.out) if row["trouble"]} >= {"m.6", "m.7"}

            hub.stop()
            done = admin("jetstream", "status", "--json")
            assert (done.status, [bool(row["trouble"]) for row in json.loads(done.out)]) == (1, [True] * 41)
            assert admin("jetstream", "verify", "m.1").status == 1


@pytest.mark.full
@pytest.mark.spec("O750", "O751")
def test_status_and_verify_cover_all_cluster_groups(tmp_path: Path) -> None:
    """`stan-admin jetstream status` and `verify` reach the mirrors of every cluster group.

    A comparison of a channel with its stream continues after the leader restarts.
    """

    def group(name: str) -> ThreeNodes:
        (tmp_path / name).write_text(
            f'streaming {{ partitioning: true, store_limits {{ channels {{ "{name}.>": {{}} }} }},'
            ' jetstream { mirror: ["eu.>", "us.>"] } }'
        )
        options = ("-c", str(tmp_path / name), "-cluster_group", name, "-allow_data_requests")
        return ThreeNodes(["a"], nats=nats, options=options)

    def admin(*words: str) -> Done:
        return in_process(*words, "--server", nats.url, "--cluster", eu.cluster_id)

    with (
        NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}/js" }}') as nats,
        group("eu") as eu,
        group("us") as us,
    ):
        for one in (eu, us):
            one.wait_leader().wait_ready()
        publish(nats.url, ["eu.a", "us.a"], 5, eu.cluster_id)
        assert [(row["channel"], row["group"]) for row in wait_mirrored(admin, 2)] == [("eu.a", "eu"), ("us.a", "us")]
        assert admin("jetstream", "verify", "eu.a", "--json").document["equal"] == 5

        address = ClusterAddress(server=nats.url, cluster_id=eu.cluster_id)
        start = send_request(address, BeginComparison(channel="us.a"))
        configuration = tmp_path / "us"
        configuration.write_text(configuration.read_text().replace('["eu.>", "us.>"]', '["us.a"], source: ["eu.a=IN"]'))
        us.nodes["a"].restart()
        step = CompareMessages(channel="us.a", id=start.id, offset=0, first=3, last=start.last)
        assert send_request(address, step) == [("equal", 3, 5)]

        publish(nats.url, ["us.b"], 1, eu.cluster_id)
        done = admin("jetstream", "status", "--json")
        warning = '"us.b" is not running: the channel belongs to cluster group "us", which does not mirror it'
        assert (done.status, warning in done.err) == (1, True)
        assert [(row["channel"], row["trouble"]) for row in json.loads(done.out) if row["trouble"]] == [
            ("eu.a", 'not running: the channel belongs to cluster group "eu", which copies it to stream "eu-a"'),
        ]

        rows = json.loads(admin("jetstream", "progress", "--json").out)["rows"]
        assert [(row["channel"], row["cluster_group"], row["state"]) for row in rows] == [
            ("eu.a", "eu", "mirrored"),
            ("us.a", "us", "mirrored"),
            ("us.b", "us", "no stream"),
        ]

        us.nodes["a"].kill()
        done = admin("jetstream", "status")
        assert (done.status, "eu.a" in done.out) == (1, True)
        assert 'stan-admin: cluster group "us" does not respond' in done.err
        wait_mirrored(lambda *words: admin(*words, "--groups", "eu"), 1)
