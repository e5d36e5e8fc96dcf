"""`stan-admin jetstream progress` leads to the end of a migration, and notices what breaks afterwards."""

import asyncio
import json
import re
import shlex

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in
from tests.support.clients.publisher_moves import block, mirror, move, refusal, update
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import fetch
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess

IDLE = ("--allow-idle", "billing")
LEAVE = ("--leave", "scratch", *IDLE)


def progress(app, *words):
    """Return the exit status, and the rows by the name of their durable or else their channel."""
    done = app.admin("jetstream", "progress", "--json", *words)
    report = json.loads(done.out)
    assert report["is_finished"] == (done.status == 0)
    return done.status, {row["durable"] or row["channel"]: row for row in report["rows"]}


def consumer_metrics(server):
    text = fetch(f"{server.monitoring_url}/metrics").text
    samples = re.findall(r'(?m)^stan_jetstream_consumer_(\w+){.*?(?:problem="(\w+)")?} (\d+)$', text)
    return [" ".join(filter(None, sample)) for sample in samples]


def follow(row):
    done = in_process(*shlex.split(row["next"])[1:], "--yes")
    assert done.status == 0, done


async def pull(app, consumer):
    async with await RawNats.connect(app.url) as nats:
        messages = asyncio.Queue()
        nats.subscribe("pulled", messages.put_nowait)
        nats.publish(f"$JS.API.CONSUMER.MSG.NEXT.{consumer}", b"1", reply="pulled")
        return (await asyncio.wait_for(messages.get(), TIMEOUT_S)).data


async def run_old_application(app, **names):
    """Subscribe without acknowledging anything, and return the rows that `progress` has meanwhile."""
    async with await RawClient.connect(app.url, "worker") as client:
        await client.subscribe("orders", start=pb.First, auto_ack=False, **names)
        _status, rows = await asyncio.to_thread(progress, app)
        await client.close()
    return rows


@pytest.mark.spec("O1350", "O1351", "O1352")
def test_the_suggested_commands_finish_a_migration(tmp_path):
    limits = 'store_limits { max_deliveries: 9, dead_letters: "dead.{channel}" }'
    options = configure(tmp_path / "stan.conf", ["orders"], jetstream='mirror: ["dead.>"]', streaming=limits)
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("orders", "1", "2", "3")
        with ServerProcess(nats_url=nats.url, options=options, monitoring=True) as server:
            for channel in ("dead.orders", "scratch"):
                app.publish(channel, "1")
            app.settled("orders", 3)
            app.settled("dead.orders", 1)
            rows = asyncio.run(run_old_application(app, durable_name="billing"))
            assert {name: (row["state"], row["lag"]) for name, row in rows.items()} == {
                "dead.orders": ("done", 0),
                "orders": ("done", 0),
                "billing": ("not moved", 3),
                "scratch": ("no stream", 1),
                "": ("connected", None),
            }

            follow(rows["billing"])
            assert progress(app)[0] == 1
            status, rows = progress(app, *LEAVE)
            assert (status, rows["billing"]["lag"], rows["scratch"]["state"]) == (0, 3, "left")
            assert consumer_metrics(server) == ["lag_messages 3", "problem consumer_idle 1"]
            assert "orders/billing" not in app.admin("jetstream", "progress", *IDLE).out
            assert "orders/billing" in app.admin("jetstream", "progress", "--all").out

            # The command checks at once, instead of relying on the leader's periodic check.
            app.api("CONSUMER.DELETE.orders.billing")
            status, rows = progress(app, *LEAVE)
            assert (status, rows["billing"]["state"]) == (1, "consumer missing")
            assert consumer_metrics(server) == ["problem consumer_missing 1"]
            follow(rows["billing"])

            update(app, "orders", max_msgs=5)
            status, rows = progress(app, *LEAVE)
            assert (status, rows["orders"]["state"]) == (1, "weaker")
            for last in (5, 7):  # in steps, so that the source misses nothing
                app.write("orders", "x", "y")
                app.settled("orders", last)
            done = app.admin("jetstream", "progress", *LEAVE)
            assert "has removed at least 2 messages before their delivery" in done.out
            assert consumer_metrics(server) == ["lag_messages 5", "problem consumer_lost 1"]

            # After its next delivery, JetStream no longer shows that the consumer has missed anything.
            assert asyncio.run(pull(app, "orders.billing")) == b"3"
            server.restart()
            app.settled("orders", 7)
            status, rows = progress(app, *LEAVE)
            assert (status, rows["billing"]["state"]) == (1, "lost")
            assert progress(app, *LEAVE, "--accept-loss")[0] == 0


@pytest.mark.spec("O1406", "O1680", "O1642")
def test_a_work_queue_moves_by_the_suggested_commands(tmp_path):
    limits = "store_limits { max_bytes: 1MB, refuse_when_full: true }"
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["orders"]', streaming=limits)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options):
        app = Application(nats.url)
        app.publish("orders", "1", "2")
        app.settled("orders", 2)
        follow(asyncio.run(run_old_application(app, durable_name="billing"))["billing"])
        assert not progress(app)[1]["billing"]["warnings"]

        follow(progress(app)[1]["orders"])
        assert progress(app)[1]["billing"]["state"] == "idle"
        done = app.admin("jetstream", "progress", *IDLE)
        assert (done.status, "1 stream must still be handed over" in done.out) == (0, True)
        follow({"next": done.out.partition("can be repeated: ")[2]})
        assert app.api("STREAM.INFO.orders")["config"]["retention"] == "interest"
        assert "handed over" not in app.admin("jetstream", "progress", *IDLE).out


@pytest.mark.spec("O1351")
def test_a_message_that_only_the_channel_has_prevents_the_end(tmp_path):
    options = configure(tmp_path / "stan.conf", ["orders"], jetstream="refuse_publishes: false")
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("orders", "1")
        with ServerProcess(nats_url=nats.url, options=options):
            app.settled("orders", 1)
            follow(asyncio.run(run_old_application(app, durable_name="billing"))["billing"])
            assert progress(app, *IDLE)[0] == 0

            assert app.publish("orders", "forgotten") == ""
            status, rows = progress(app)
            assert (status, rows["billing"]["state"]) == (1, "lost")
            assert "at least 1 message that the stream lacks" in rows["billing"]["note"]
            assert progress(app, *IDLE, "--accept-loss")[0] == 0

            follow({"next": rows["billing"]["note"].split("`")[1]})
            assert progress(app)[1]["billing"]["lag"] == 2


@pytest.mark.spec("O1351")
def test_a_recreated_stream_does_not_count_the_messages_before_the_move_as_lost(tmp_path):
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("orders", "1", "2", "3")
        with ServerProcess(nats_url=nats.url, options=configure(tmp_path / "stan.conf", ["orders"])):
            app.settled("orders", 3)
            follow(asyncio.run(run_old_application(app, durable_name="billing"))["billing"])
            app.api("STREAM.DELETE.orders")
            app.create("orders", "4")
            app.settled("orders", 1)
            done = app.admin("jetstream", "move-durable", "orders", "billing", "--accept-loss", "--yes")
            assert done.status == 0, done
            assert progress(app, *IDLE)[1]["billing"]["state"] == "done"


@pytest.mark.spec("O1302")
def test_a_loss_from_a_change_of_direction_can_be_accepted(tmp_path):
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["orders"]')
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options):
        app = Application(nats.url)
        app.create("orders", max_msg_size=300)
        mirror(app, "orders")
        follow(asyncio.run(run_old_application(app, durable_name="billing"))["billing"])
        block(app, "orders", "too large" * 50)
        assert "with a loss" in refusal(app, "orders")
        move(app, "orders", "--back")
        assert app.settled("orders", 3)["unmirrored"] == [[3, 3]]

        accept = ("jetstream", "move-durable", "orders", "billing", "--accept-loss", "--yes", "--json")
        assert [json.loads(app.admin(*accept).out).get("given_up", 0) for _ in range(2)] == [1, 0]
