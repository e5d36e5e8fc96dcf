"""Publishes each argument as a message, and retries a publish that fails. Usage: python publish.py CHANNEL TEXT..."""

import asyncio
import os
import sys
import time
import uuid

import stan

SERVERS = os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(",")  # list all servers of a cluster
CLUSTER_ID = os.environ.get("STAN_CLUSTER", "test-cluster")


async def publish(client, channel, data):
    """Store the message, possibly twice, because a publish that timed out may have succeeded."""
    deadline = time.monotonic() + 60
    while True:
        try:
            ack = await client.publish(channel, data, ack_wait=5)
            error = ack.error
        except asyncio.TimeoutError as timeout:
            error = timeout
        if not error:
            return
        if time.monotonic() > deadline:
            raise stan.StanError(error)
        print(f"retrying: {error}", file=sys.stderr)
        await asyncio.sleep(2)


async def main(channel, *texts):
    # The session must outlast the retries. By default, it is lost after 3 unanswered pings.
    options = {"ping_max_out": 20, "nats_ping_interval": 3}  # the NATS pings detect a dead machine
    async with stan.connect(CLUSTER_ID, f"publish-{uuid.uuid4()}", SERVERS, **options) as client:
        for text in texts:
            await publish(client, channel, text.encode())
            print(f"published {text}", flush=True)


try:
    asyncio.run(main(*sys.argv[1:]))
except KeyboardInterrupt:
    sys.exit(130)
except (OSError, asyncio.TimeoutError, stan.StanError) as error:
    sys.exit(f"{type(error).__name__}: {error}")
