"""Prints new messages until Ctrl-C. Usage: python subscribe.py CHANNEL"""

import asyncio
import os
import signal
import sys

import stan

SERVERS = os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(",")  # list all servers of a cluster
CLUSTER_ID = os.environ.get("STAN_CLUSTER", "test-cluster")


async def main(channel):
    for number in (signal.SIGINT, signal.SIGTERM):  # a signal cancels this task, and `async with` closes the client
        asyncio.get_running_loop().add_signal_handler(number, asyncio.current_task().cancel)
    async with stan.connect(CLUSTER_ID, f"subscribe-{os.getpid()}", SERVERS) as client:
        subscription = await client.subscribe(channel)
        print(f"subscribed to {channel}", flush=True)
        async for message in subscription:
            print(f"#{message.sequence} {message.data.decode()}", flush=True)


try:
    asyncio.run(main(*sys.argv[1:]))
except asyncio.CancelledError:
    pass
except (OSError, asyncio.TimeoutError, stan.StanError) as error:
    sys.exit(f"{type(error).__name__}: {error}")
