"""`stan-admin durables pause` and `resume` with a real server."""

import asyncio

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.spec("O1722")


async def leave_durables(url):
    """Create the queue group `billing:workers` on two of three channels."""
    async with await RawClient.connect(url, "worker") as client:
        for channel in ("jobs.a", "jobs.b"):
            await client.subscribe(channel, durable_name="billing", queue_group="workers")
        await client.subscribe("jobs.c", durable_name="audit")


@pytest.fixture(scope="module")
def server():
    with ServerProcess(options=("-allow_data_requests",)) as server:
        asyncio.run(leave_durables(server.url))
        yield server


def durables(server, line):
    return in_process("durables", *line.split(), "--server", server.url)


def test_pattern_changes_the_channels_that_have_the_service_and_a_restart_keeps_that(server):
    service = 'durable "billing:workers"'
    preview = durables(server, "pause jobs.* billing --group workers --dry-run")
    assert preview.out == f"would be paused: {service} on 2 channels. Dry run: nothing was changed.\n"
    assert durables(server, "pause jobs.a billing:workers").out == f'paused: {service} on channel "jobs.a"\n'

    server.stop()
    server.start()
    paused = durables(server, "pause jobs.* billing --group workers")
    assert paused.out == f'paused: {service} on channel "jobs.b"; already paused: {service} on channel "jobs.a"\n'

    resumed = durables(server, "resume > billing --group workers --json")
    fields = {"durable": "billing", "group": "workers", "paused": False, "is_changed": True}
    assert resumed.document == [{"channel": "jobs.a"} | fields, {"channel": "jobs.b"} | fields]


@pytest.mark.parametrize("option", ["", "--dry-run"])
@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("pause jobs.a billing", 'channel "jobs.a" has no durable "billing": did you mean "billing:workers"?'),
        ("pause jobs.* billing", 'no channel that matches "jobs.*" has a durable "billing". A queue group needs'),
        ("resume other billing", 'there is no channel "other"'),
    ],
)
def test_wrong_name_is_an_error(server, line, error, option):
    done = durables(server, f"{line} {option}")
    assert (done.status, done.out) == (1, "")
    assert error in done.err
