"""Runs a test in its own session with the real server at STAN_URL."""

import asyncio
import os
import uuid

import nats

from stan.aio.client import Client as STAN  # noqa: N814  as documents have it

URL = os.environ["STAN_URL"]
CLUSTER = "test-cluster"
TIMEOUT_S = 30  # the default of 2 s, which applies to every request, is too short on a busy machine


def run(main, **options):
    """Run `main` with its own NATS connection, session and channel."""

    async def connected():
        nc = await nats.connect(URL)
        sc = STAN()
        name = uuid.uuid4().hex
        await sc.connect(CLUSTER, f"client-{name}", nats=nc, connect_timeout=TIMEOUT_S, **options)
        try:
            await asyncio.wait_for(main(sc, name), TIMEOUT_S)
        finally:
            await sc.close()
            await nc.close()

    asyncio.run(connected())
