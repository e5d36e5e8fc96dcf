"""Tests the atomic batches of mirrors, and the settings that a stream has only in one direction."""

import asyncio
from pathlib import Path

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, stream_of
from tests.support.clients.raw_client import RawClient
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("O1601")
@pytest.mark.asyncio
async def test_backlog_of_mixed_sizes_is_mirrored_within_the_limits_on_batches(tmp_path: Path) -> None:
    """The NATS server allows small batches, and a stream that persists asynchronously allows none."""
    payloads = [b"%d" % seq + b"x" * (900_000 if seq % 100 in (50, 51) else seq) for seq in range(1, 201)]
    conf, directory = tmp_path / "stan.conf", tmp_path / "data"
    jetstream = f'jetstream {{ store_dir: "{tmp_path}/js", limits {{ batch {{ max_msgs: 30 }} }} }}'
    with NatsProcess(configuration=jetstream) as nats:
        await asyncio.to_thread(Application(nats.url).create, "singly", persist_mode="async")
        with ServerProcess(directory=directory, nats_url=nats.url) as server:
            async with await RawClient.connect(server.url, "app") as client:
                for channel in ("batched", "singly"):
                    await asyncio.gather(*(client.publish_nowait(channel, one) for one in payloads))

        options = configure(conf, [], jetstream='mirror: ["*"]')
        with ServerProcess(directory=directory, nats_url=nats.url, options=options) as server:
            for stream in ("batched", "singly"):
                assert await stream_of(nats.url, stream, 200) == list(enumerate(payloads, 1))
            assert "batch is too large" in server.log
            assert 'Cannot mirror channel "singly"' not in server.log


@pytest.mark.spec("O1602", "O1603")
def test_stream_allows_batches_only_while_mirrored_and_refuses_only_while_switched(tmp_path: Path) -> None:
    conf, directory = tmp_path / "stan.conf", tmp_path / "data"
    limits = "store_limits { channels { jobs { refuse_when_full: true, max_msgs: 5 } } }"
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)

        def settings(stream: str) -> tuple[bool, str, int]:
            config = app.api(f"STREAM.INFO.{stream}")["config"]
            return config.get("allow_atomic", False), config["discard"], config["max_msgs"]

        def wait_for(stream: str, *expected: object) -> None:
            wait_until(lambda: settings(stream) == expected, f"{stream} has {expected}", timeout_s=TIMEOUT_S)

        app.create("own", allow_atomic=True)
        app.create("adopted")
        options = configure(conf, [], jetstream='mirror: ["*"]', streaming=limits)
        with ServerProcess(directory=directory, nats_url=nats.url, options=options):
            for channel in ("jobs", "own", "adopted", "deleted"):
                app.publish(channel, "1")
                app.settled(channel, 1)
            assert (settings("jobs"), settings("adopted")) == ((True, "old", -1), (True, "old", -1))

            assert app.admin("channels", "delete", "deleted", "--yes").status == 0
            wait_for("deleted", False, "old", 1_000_000)

            assert app.admin("jetstream", "move-publishers", "jobs", "--yes").status == 0
            wait_for("jobs", False, "new", 5)
            assert app.admin("jetstream", "move-publishers", "jobs", "--back", "--yes").status == 0
            wait_for("jobs", True, "old", -1)

        configure(conf, ["jobs"], streaming=limits)
        with ServerProcess(directory=directory, nats_url=nats.url, options=options):
            wait_for("jobs", False, "old", -1)
            wait_for("adopted", False, "old", -1)
            assert settings("own") == (True, "old", -1)
