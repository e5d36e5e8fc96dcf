"""Measures how long the clients of an FT group get no PubAck when its active server is killed or shut down.

The method is that of `benchmarks.failover`. The next server's first PubAck is the first one after that server has
logged that it is active.
"""

import asyncio
import os
import signal
import time

from benchmarks.cluster import last_logged_s
from benchmarks.failover import INTERVAL_S, OUTAGE_MAX_S, Outage, SteadyPublisher, outage_of, outage_row
from benchmarks.uniform_loads import Row
from server.cluster.ft.group import ACTIVE_LINE
from tests.support.ft_pair import FtPair
from tests.support.raw_client import RawClient


async def _one_takeover(pair: FtPair, publisher: SteadyPublisher, number: signal.Signals) -> Outage:
    """Stop the active server and measure the outage. Return when the other is active and the first is a standby."""
    signal_s = time.monotonic()
    os.kill(pair.active.pid, number)
    async with asyncio.timeout(OUTAGE_MAX_S):
        await asyncio.to_thread(pair.take_over, is_killed=number is signal.SIGKILL)
        active_s = last_logged_s(pair.active.log, ACTIVE_LINE)
        while not publisher.acked or publisher.acked[-1] <= active_s:
            await asyncio.sleep(INTERVAL_S)
    return outage_of(signal_s, active_s, publisher.acked)


async def _takeovers(pair: FtPair, number: signal.Signals, count: int) -> tuple[list[Outage], SteadyPublisher]:
    url, cluster_id = pair.active.url, pair.active.cluster_id
    async with await RawClient.connect(url, f"beat-{number.name}", cluster_id=cluster_id) as client:
        publisher = SteadyPublisher(client)
        beating = asyncio.create_task(publisher.run())
        try:
            found = [await _one_takeover(pair, publisher, number) for _ in range(count)]
        finally:
            beating.cancel()
        await publisher.finish()
    return found, publisher


def takeover_row(pair: FtPair, number: signal.Signals, count: int) -> Row:
    """Outages by a signal to the active server, as often as `count`."""
    return outage_row(f"takeover, {number.name}", *asyncio.run(_takeovers(pair, number, count)))
