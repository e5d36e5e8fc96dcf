"""Publishes each argument as a message. Usage: python publish.py CHANNEL TEXT..."""

import asyncio
import os
import sys

import stan

SERVERS = os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(",")  # list all servers of a cluster
CLUSTER_ID = os.environ.get("STAN_CLUSTER", "test-cluster")


async def main(channel, *texts):
    async with stan.connect(CLUSTER_ID, f"publish-{os.getpid()}", SERVERS) as client:
        for text in texts:
            ack = await client.publish(channel, text.encode())  # may be stored despite a TimeoutError
            if ack.error:
                raise stan.StanError(ack.error)
            print(f"published {text}", flush=True)


try:
    asyncio.run(main(*sys.argv[1:]))
except KeyboardInterrupt:
    sys.exit(130)
except (OSError, asyncio.TimeoutError, stan.StanError) as error:
    sys.exit(f"{type(error).__name__}: {error}")
