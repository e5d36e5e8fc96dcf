"""Runs examples/jetstream/dead_letters.py as the worker of a work queue that has moved to JetStream."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.clients.builds import EXAMPLES, ToolMissingError, stan_client
from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, payloads
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import wait_page
from tests.support.servers.log_reader import LogReader
from tests.support.servers.server_process import ServerProcess

LIMITS = """store_limits { channels { "jobs": {
  remove_acked: true, refuse_when_full: true, max_deliveries: 3, dead_letters: "dead.jobs", redelivery_backoff: ["1s"]
} } }"""


@contextmanager
def worker(url: str) -> Iterator[LogReader]:
    """Run the example, and kill it at the end."""
    try:
        environment = {**os.environ, **stan_client().environment, "NATS_URL": url}
    except ToolMissingError as missing:
        pytest.skip(f"examples in python: {missing}")
    command = [sys.executable, str(EXAMPLES / "jetstream" / "dead_letters.py"), "jobs"]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as one:
        assert one.stdout is not None
        output = LogReader(one.stdout)
        try:
            yield output
        finally:
            one.kill()
            output.join(TIMEOUT_S)


async def create_durable(url: str) -> None:
    async with await RawClient.connect(url, "billing") as client:
        await client.subscribe("jobs", durable_name="invoices", ack_wait_s=1)


def test_failing_job_leaves_the_queue_only_after_it_is_stored_as_a_dead_letter(tmp_path: Path) -> None:
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["jobs"]', streaming=LIMITS)
    with ServerProcess(directory=tmp_path / "data", monitoring=True, options=options) as server:
        app = Application(server.url)
        asyncio.run(create_durable(server.url))
        assert app.publish("jobs", "7") == ""
        app.settled("jobs", 1)
        moved = app.admin("jetstream", "move-durable", "jobs", "invoices", "--yes")
        assert moved.status == 0, moved
        assert app.admin("jetstream", "move-publishers", "jobs", "--yes").status == 0
        with worker(server.url) as output:
            output.wait_for("#1 amount 7", timeout_s=TIMEOUT_S)

            # The dead letters' stream refuses the job, and then the worker is killed.
            failed = app.api("STREAM.INFO.jobs-failed")["config"]
            app.api("STREAM.UPDATE.jobs-failed", **failed | {"max_bytes": 1})
            app.write("jobs", "poison")
            output.wait_for("ServiceUnavailableError", timeout_s=TIMEOUT_S)
        assert sum("ValueError" in line for line in output.lines) == 3
        assert app.api("CONSUMER.INFO.jobs.invoices")["num_ack_pending"] == 1

        app.api("STREAM.UPDATE.jobs-failed", **failed)
        with worker(server.url) as output:
            output.wait_for("#2 is a dead letter", timeout_s=TIMEOUT_S)
            assert payloads(app, "jobs-failed") == "poison"
            channel = f"{server.monitoring_url}/streaming/channelsz?channel=jobs"
            wait_page(channel, lambda found: (found["last_seq"], found["msgs"]) == (2, 0), timeout_s=TIMEOUT_S)

        config = app.api("CONSUMER.INFO.jobs.invoices")["config"] | {"max_deliver": 3}
        app.api("CONSUMER.CREATE.jobs.invoices", stream_name="jobs", config=config)
        with worker(server.url) as output:
            output.wait_for("max_deliver of consumer invoices must be -1", timeout_s=TIMEOUT_S)
