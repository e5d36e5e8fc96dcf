"""Runs the server under a memory limit that cgroup v2 enforces."""

import asyncio

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.machines.guest import DISK, TIMEOUT_S
from tests.support.machines.site import CLUSTER_ID, Site
from tests.support.servers.server_process import READY_TEXT

pytestmark = pytest.mark.timeout(600)

CGROUP = "/sys/fs/cgroup/server"
LIMIT_MB = 100
BURSTS, BURST_COUNT, PAYLOAD = 15, 1000, bytes(10_000)


async def publish_bursts(url: str) -> set[str]:
    """Return the errors in the PubAcks, with an empty string for success."""
    errors: set[str] = set()
    async with await RawClient.connect(url, "publisher", cluster_id=CLUSTER_ID, timeout_s=TIMEOUT_S) as client:
        for _ in range(BURSTS):
            async with asyncio.timeout(TIMEOUT_S):
                acks = await asyncio.gather(*(client.publish_nowait("events", PAYLOAD) for _ in range(BURST_COUNT)))
            errors.update(ack.error for ack in acks)
    return errors


@pytest.mark.spec("O880")
def test_server_stores_more_than_its_memory_limit(site: Site) -> None:
    """The server detects its cgroup's memory limit and sizes its buffers for it, so it is not OOM-killed."""
    (guest,) = site.add(1)
    guest.run(f"""
        echo +memory >/sys/fs/cgroup/cgroup.subtree_control
        mkdir {CGROUP}
        echo {LIMIT_MB}M >{CGROUP}/memory.max
    """)
    join = ("sh", "-ec", f'echo $$ >{CGROUP}/cgroup.procs; exec "$@"', "sh")
    server = site.spawn_server(guest, "-dir", f"{DISK}/store", prefix=join)
    server.wait_for_log(READY_TEXT)
    assert server.has_logged(f"Memory limit: {LIMIT_MB} MiB")
    assert site.clients.call(publish_bursts(site.nats_url), timeout_s=None) == {""}
    events = dict(line.split() for line in guest.run(f"cat {CGROUP}/memory.events").splitlines())
    assert int(events["max"]) > 0, "the limit was never reached"
    assert events["oom_kill"] == "0"
    assert site.fetch(guest, "/healthz").status == 200
