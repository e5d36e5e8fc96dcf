"""Runs jobs that outlast the ack wait. Each message is a number of seconds. Usage: python long_job.py CHANNEL"""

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
            ack_wait=1,  # the job of a crashed worker is retried soon
            keep_alive=True,
            max_inflight=1,  # the next message goes to an idle worker
        )
        print(f"subscribed to {channel}", flush=True)
        async for message in subscription:
            if not message.data.isdigit():
                try:
                    await message.term()  # if a retry could succeed, use `message.nak(delay)`
                except (asyncio.TimeoutError, stan.StanError) as error:  # the message will be redelivered
                    print(f"term failed: {error}", file=sys.stderr)
                continue
            print(f"#{message.sequence} started", flush=True)
            await asyncio.sleep(int(message.data))
            print(f"#{message.sequence} done", flush=True)


try:
    asyncio.run(main(*sys.argv[1:]))
except asyncio.CancelledError:
    pass
except (OSError, asyncio.TimeoutError, stan.StanError) as error:
    sys.exit(f"{type(error).__name__}: {error}")
