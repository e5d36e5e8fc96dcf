"""The JetStream version of python/durable.py. Usage: python durable.py STREAM

Processes every message of a stream and resumes after a restart. The consumer name replaces the client ID and durable
name. `stan-admin jetstream move-durable` creates a consumer at the durable's position.
"""

import asyncio
import os
import sys

import nats

SERVERS = os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(",")  # list all servers of a cluster


async def main(stream):
    async with await nats.connect(SERVERS, max_reconnect_attempts=-1, ping_interval=3) as connection:
        consumer = await connection.jetstream().pull_subscribe_bind("invoices", stream)
        print(f"subscribed to {stream}", flush=True)
        while True:
            try:
                messages = await consumer.fetch(10)
            except nats.errors.TimeoutError:
                continue  # no message is waiting
            for message in messages:
                print(f"#{message.metadata.sequence.stream} {message.data.decode()}", flush=True)  # process it
                await message.ack()  # ack last, so a crash causes redelivery


asyncio.run(main(*sys.argv[1:]))
