"""A queue member that reconnects, and finishes its job before it stops. Usage: python worker.py CHANNEL"""

import asyncio
import contextlib
import os
import signal
import sys
import uuid

import nats.errors
import stan

SERVERS = os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(",")  # list all servers of a cluster
CLUSTER_ID = os.environ.get("STAN_CLUSTER", "test-cluster")
CLIENT_ID = f"worker-{uuid.uuid4()}"  # a process ID is not unique among containers


async def work(message):
    """Process a job. This function must be idempotent."""
    print(f"#{message.sequence} {message.data.decode()}", flush=True)


async def work_and_ack(message):
    try:
        await work(message)
        await message.ack()
    except Exception as error:  # the server redelivers the job after the ack wait
        print(f"job failed: {error!r}", file=sys.stderr)


async def session(channel):
    async with stan.connect(CLUSTER_ID, CLIENT_ID, SERVERS) as client:
        subscription = await client.subscribe(
            channel,
            queue="workers",
            durable_name="orders",
            start_at="first",
            manual_acks=True,
            max_inflight=1,
            ack_wait=10,
        )
        print(f"subscribed to {channel} as {CLIENT_ID}", flush=True)
        async for message in subscription:
            job = asyncio.create_task(work_and_ack(message))
            try:
                await asyncio.shield(job)
            finally:
                await job  # also during shutdown


async def main(channel):
    for number in (signal.SIGINT, signal.SIGTERM):  # a signal cancels this task, and `async with` closes the client
        asyncio.get_running_loop().add_signal_handler(number, asyncio.current_task().cancel)
    while True:
        try:
            await session(channel)
        except (OSError, asyncio.TimeoutError, nats.errors.Error, stan.StanError) as error:
            print(f"reconnecting: {error}", file=sys.stderr)
        await asyncio.sleep(1)


with contextlib.suppress(asyncio.CancelledError):
    asyncio.run(main(*sys.argv[1:]))
