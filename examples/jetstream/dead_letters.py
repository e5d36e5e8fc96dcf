"""A worker that makes its own dead letters, because JetStream has none. Usage: python dead_letters.py STREAM

A job that has failed MAX_DELIVERIES times is stored in the stream STREAM-failed, and only then terminated.
After a crash between those two steps, the job is redelivered, so it can be stored twice but is never lost.
"""

import asyncio
import os
import sys

import nats

SERVERS = os.environ.get("NATS_URL", "nats://127.0.0.1:4222").split(",")  # list all servers of a cluster
CONSUMER = "invoices"
MAX_DELIVERIES = 3  # the channel's max_deliveries


async def process(job):
    print(f"#{job.metadata.sequence.stream} amount {int(job.data)}", flush=True)  # fails unless the job is a number


async def create_failed_stream(jetstream, stream):
    """Dead letters need their own stream, because a publish to that of a dead-letter channel blocks its mirror."""
    try:
        await jetstream.stream_info(f"{stream}-failed")
    except nats.js.errors.NotFoundError:
        replicas = (await jetstream.stream_info(stream)).config.num_replicas
        await jetstream.add_stream(
            name=f"{stream}-failed",
            subjects=[f"failed.{stream}"],
            num_replicas=replicas,
            discard="new",  # if you add a limit, a full stream refuses new dead letters and keeps the older ones
        )


async def give_up(jetstream, job):
    origin = job.metadata

    # JetStream would apply the job's own Nats- headers to this publish.
    headers = {name: value for name, value in (job.headers or {}).items() if not name.startswith("Nats-")}
    headers["Nats-Msg-Id"] = f"{origin.consumer} {origin.sequence.stream} {origin.timestamp.isoformat()}"
    await jetstream.publish(f"failed.{origin.stream}", job.data, headers=headers)  # returns once the job is stored
    await job.term()
    print(f"#{origin.sequence.stream} is a dead letter", flush=True)


async def handle(jetstream, job):
    # Counting before the attempt also catches a job that crashes the worker.
    if job.metadata.num_delivered > MAX_DELIVERIES:
        await give_up(jetstream, job)
    else:
        await process(job)
        await job.ack()


async def main(stream):
    async with await nats.connect(SERVERS, max_reconnect_attempts=-1, ping_interval=3) as connection:
        jetstream = connection.jetstream()
        if (await jetstream.consumer_info(stream, CONSUMER)).config.max_deliver != -1:
            sys.exit(f"max_deliver of consumer {CONSUMER} must be -1, or JetStream can drop a job before it is stored")
        await create_failed_stream(jetstream, stream)

        consumer = await jetstream.pull_subscribe_bind(CONSUMER, stream)
        print(f"subscribed to {stream}", flush=True)
        while True:
            try:
                (job,) = await consumer.fetch(1)  # a crash would use up an attempt of every job in a batch
            except asyncio.TimeoutError:
                continue  # no job is waiting
            try:
                await handle(jetstream, job)
            except Exception as error:
                # The job returns after the consumer's ack wait or backoff. A nak would bypass the backoff.
                print(f"#{job.metadata.sequence.stream} failed: {type(error).__name__}: {error}", flush=True)


asyncio.run(main(*sys.argv[1:]))
