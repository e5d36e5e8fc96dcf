"""Processes messages with nats-py, which creates a missing consumer at the start of its stream.

Usage: jetstream_worker.py URL pull|push CONSUMER SUBJECT=COUNT ...

It prints the line `SUBJECT DATA` for each message that it has acknowledged.
"""

import asyncio
import sys

import nats

TIMEOUT_S = 60


async def main(url, kind, consumer, *backlogs):
    async with await nats.connect(url) as connection:
        jetstream = connection.jetstream()
        for subject, count in (backlog.split("=") for backlog in backlogs):
            if kind == "push":
                pushed = await jetstream.subscribe(subject, queue=consumer, manual_ack=True)
                messages = [await pushed.next_msg(TIMEOUT_S) for _ in range(int(count))]
            else:
                pulled = await jetstream.pull_subscribe(subject, durable=consumer)
                messages = [(await pulled.fetch(1, TIMEOUT_S))[0] for _ in range(int(count))]
            for message in messages:
                await message.ack_sync(TIMEOUT_S)
                print(subject, message.data.decode())


asyncio.run(main(*sys.argv[1:]))
