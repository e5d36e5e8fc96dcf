"""The commands say that dead letters cannot be replayed after a move to JetStream, and name a way that works."""

import asyncio
import re
import shlex

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, payloads
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


async def fail_one_job(app):
    async with await RawClient.connect(app.url, "worker") as client:
        await client.publish("jobs", b"poison")
        await client.subscribe("jobs", start=pb.First, auto_ack=False, ack_wait_s=1)
        await asyncio.to_thread(app.settled, "dead.jobs", 1)
        await client.close()


@pytest.mark.spec("O1407")
def test_dead_letters_are_replayed_by_following_the_refusal(tmp_path):
    limits = 'store_limits { max_bytes: 1MB, max_deliveries: 1, dead_letters: "dead.{channel}" }'
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["*", "dead.>"]', streaming=limits)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options, monitoring=True) as server:
        app = Application(nats.url)
        app.publish("other", "1")
        asyncio.run(fail_one_job(app))
        move = ("jetstream", "move-publishers", "*")
        unconfirmed = app.admin(*move)
        assert (unconfirmed.status, 'found 1 dead letter in "dead.jobs". ' in unconfirmed.err) == (1, True)
        assert "could not check" not in unconfirmed.err
        assert app.admin(*move, "--yes").status == 0

        def status_names_the_way():
            return "move-publishers jobs --back" in in_process("status", "--monitor", server.monitoring_url).out

        wait_until(status_names_the_way, "the advice of status")
        refused = app.admin("dead-letters", "replay", "dead.jobs")
        (back,) = re.findall("`stan-admin (.*?)`", refused.err)
        assert app.admin(*shlex.split(back), "--yes").status == 0
        assert app.admin("dead-letters", "replay", "dead.jobs").out == "1 sent back\n"

        again = app.admin(*move, "--yes")
        assert (again.status, "dead letter" in again.err) == (0, False)
        assert payloads(app, "jobs") == "poison poison"


async def leave_durable(app, *, acked):
    """Let the durable "d" receive the next message of the channel "jobs", which must be `acked`, and close it."""
    async with await RawClient.connect(app.url, "worker") as client:
        subscription = await client.subscribe("jobs", durable_name="d", start=pb.First)
        await subscription.wait_count(1, timeout_s=TIMEOUT_S)
        assert subscription.sequences == [acked]
        await client.close()


async def fail_the_first_job(app):
    async with await RawClient.connect(app.url, "failing") as client:
        await client.subscribe("jobs", start=pb.First, auto_ack=False, ack_wait_s=1)
        await asyncio.to_thread(app.settled, "dead.jobs", 1)
        await client.close()


@pytest.mark.spec("O735")
def test_nothing_is_replayed_or_copied_past_a_moved_durable_behind_a_source(tmp_path):
    limits = 'store_limits { max_bytes: 1MB, max_deliveries: 1, dead_letters: "dead.{channel}" }'
    options = configure(tmp_path / "stan.conf", ["jobs"], jetstream='mirror: ["dead.>"]', streaming=limits)
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("jobs", "poison")
        with ServerProcess(nats_url=nats.url, options=options):
            app.settled("jobs", 1)
            asyncio.run(fail_the_first_job(app))
            asyncio.run(leave_durable(app, acked=1))
            move = ("jetstream", "move-durable", "jobs", "d", "--yes")
            assert app.admin(*move).status == 0

            refused = app.admin("dead-letters", "replay", "dead.jobs")
            assert (refused.status, "move-durable --back" in refused.err) == (1, True), refused
            copy = app.admin("messages", "copy", "dead.jobs", "jobs")
            assert (copy.status, "publish to its stream instead" in copy.err) == (1, True), copy

            assert app.admin(*move, "--back").status == 0
            assert app.admin("dead-letters", "replay", "dead.jobs").out == "1 sent back\n"
            asyncio.run(leave_durable(app, acked=2))
