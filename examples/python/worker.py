"""A queue member. Run several to share a channel's messages. Usage: python worker.py CHANNEL"""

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
    async with stan.connect(CLUSTER_ID, f"worker-{os.getpid()}", SERVERS) as client:
        subscription = await client.subscribe(
            channel,
            queue="workers",
            durable_name="orders",  # keep the queue group's position while no worker runs
            manual_acks=True,
            max_inflight=1,  # the next message goes to an idle worker
        )
        print(f"subscribed to {channel}", flush=True)
        async for message in subscription:
            print(f"#{message.sequence} {message.data.decode()}", flush=True)  # may run twice for a message
            await message.ack()


try:
    asyncio.run(main(*sys.argv[1:]))
except asyncio.CancelledError:
    pass
except (OSError, asyncio.TimeoutError, stan.StanError) as error:
    sys.exit(f"{type(error).__name__}: {error}")
