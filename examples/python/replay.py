"""Prints stored messages, then new ones. Usage: python replay.py CHANNEL sequence NUMBER, or … seconds AGO"""

import asyncio
import os
import signal
import sys
import time

import stan

SERVERS = os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(",")  # list all servers of a cluster
CLUSTER_ID = os.environ.get("STAN_CLUSTER", "test-cluster")


async def main(channel, kind, value):
    for number in (signal.SIGINT, signal.SIGTERM):  # a signal cancels this task, and `async with` closes the client
        asyncio.get_running_loop().add_signal_handler(number, asyncio.current_task().cancel)
    starts = {
        "sequence": {"start_at": "sequence", "sequence": int(value)},
        "seconds": {"start_at": "time", "time": time.time() - int(value)},
    }
    async with stan.connect(CLUSTER_ID, f"replay-{os.getpid()}", SERVERS) as client:
        subscription = await client.subscribe(channel, **starts[kind])
        print(f"subscribed to {channel}", flush=True)
        async for message in subscription:
            print(f"#{message.sequence} {message.data.decode()}", flush=True)


try:
    asyncio.run(main(*sys.argv[1:]))
except asyncio.CancelledError:
    pass
except (OSError, asyncio.TimeoutError, stan.StanError) as error:
    sys.exit(f"{type(error).__name__}: {error}")
