"""Tests a work queue whose worker has moved to JetStream, in a cluster with nodes of the last release."""

import asyncio
import json
from itertools import count
from pathlib import Path

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, jetstream_in
from tests.support.clients.raw_client import RawClient
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.support.servers.processes import wait_until
from tests.support.servers.releases import Release, admin_of, former
from tests.support.servers.three_nodes import PATIENT, ThreeNodes
from tests.support.tiers import full

__all__ = ["former"]

JOBS_MAX = 20
CONFIGURATION = f"""streaming {{
    allow_data_requests: true
    {PATIENT}
    store_limits {{ channels {{ jobs {{ max_msgs: {JOBS_MAX}, refuse_when_full: true }} }} }}
    jetstream {{ mirror: ["jobs"] }}
}}"""


async def leave_durable(url: str) -> None:
    async with await RawClient.connect(url, "worker") as client:
        await client.close_subscription(await client.subscribe("jobs", durable_name="work"))


async def offer_to_stream(url: str, text: str) -> str:
    """Publish a job to the stream, and return JetStream's error, or ""."""
    async with await RawNats.connect(url) as nats:
        reply = await nats.request("jobs", text.encode(), timeout_s=TIMEOUT_S)
    return json.loads(reply.data).get("error", {}).get("description", "")


async def finish_jobs(url: str, number: int) -> list[str]:
    """Fetch and acknowledge `number` jobs, and return them."""
    async with await RawNats.connect(url) as nats:
        inbox, arrived = nats.new_inbox(), asyncio.Queue[NatsMessage]()
        nats.subscribe(inbox, arrived.put_nowait)
        nats.publish("$JS.API.CONSUMER.MSG.NEXT.jobs.work", b'{"batch":%d}' % number, reply=inbox)
        jobs = [await asyncio.wait_for(arrived.get(), TIMEOUT_S) for _ in range(number)]
        for job in jobs:
            await nats.request(job.reply, b"+ACK", timeout_s=TIMEOUT_S)
    return [job.data.decode() for job in jobs]


@pytest.mark.parametrize("mover", ["a", *full(["b"])])
def test_queue_loses_no_job_under_leaders_of_both_releases(former: Release, tmp_path: Path, mover: str) -> None:
    """The release of the node `mover` moves the worker. Each leader gets more jobs than the queue can hold."""
    (tmp_path / "stan.conf").write_text(CONFIGURATION)
    options = ("-c", str(tmp_path / "stan.conf"), "-cluster_allow_add_remove_node")
    numbers, accepted, finished = count(), [], []
    with jetstream_in(tmp_path) as nats:
        app, nodes = Application(nats.url), ThreeNodes(cluster_id="test-cluster", nats=nats, options=options)
        nodes["b"].fork_host = nodes["c"].fork_host = former.host

        def lead(name: str) -> None:
            if nodes.wait_leader() is not nodes[name]:
                done = app.admin("cluster", "transfer", name, "--yes")
                assert done.status == 0, done
            wait_until(lambda: nodes.wait_leader() is nodes[name], f"leadership of {name}")

        def offer(*, is_switched: bool) -> bool:
            text = f"job {next(numbers)}"
            error = asyncio.run(offer_to_stream(nats.url, text)) if is_switched else app.publish("jobs", text)
            assert not error or "full" in error or "maximum messages" in error
            accepted.extend(() if error else (text,))
            return not error

        def take_turns(*, is_switched: bool) -> None:
            for name in "aba":
                lead(name)
                wait_until(lambda: offer(is_switched=is_switched), "room in the queue", timeout_s=TIMEOUT_S)
                for _ in range(JOBS_MAX + 5):
                    offer(is_switched=is_switched)
                finished.extend(asyncio.run(finish_jobs(nats.url, min(JOBS_MAX // 2, len(accepted) - len(finished)))))

        with nodes:
            lead(mover)
            asyncio.run(leave_durable(nats.url))
            offer(is_switched=False)
            words = ("jetstream", "move-durable", "jobs", "work", "--yes")
            done = app.admin(*words) if mover == "a" else admin_of(former, *words, "--server", nats.url)
            assert done.status == 0, done
            take_turns(is_switched=False)

            done = app.admin("jetstream", "move-publishers", "jobs", "--yes")
            assert done.status == 0, done
            take_turns(is_switched=True)

            finished += asyncio.run(finish_jobs(nats.url, len(accepted) - len(finished)))
            assert finished == accepted
            assert len(accepted) > 2 * JOBS_MAX
