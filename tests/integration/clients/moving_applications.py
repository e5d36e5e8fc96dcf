"""A publisher and two workers, each in a version for STAN and one for JetStream, that start and stop on request.

Usage: moving_applications.py STAN_URLS JETSTREAM_URLS

Each line of stdin is `start|stop publishers|billing|shipping stan|jetstream`. Each line of stdout is a JSON array: a
`publish` or a `processing` with the fields that tests/support/jetstream_moves/checker.py has for it, or `done` once a
request has been carried out. The program exits at the end of stdin.
"""

import asyncio
import contextlib
import itertools
import json
import sys
import time

import nats
import nats.errors
import stan
from stan.aio.client import Client

CLUSTER = "test-cluster"
CHANNEL = "orders"
URLS = dict(zip(("stan", "jetstream"), (urls.split(",") for urls in sys.argv[1:]), strict=True))
QUEUES = {"billing": None, "shipping": "workers"}
WINDOWS = {"billing": 1, "shipping": 64}

TIMEOUT_S = 2
ACK_WAIT_S = 1
PULL_S = 0.3
PAUSE_S = 0.06
BATCH = 3
PAYLOAD_SIZE = 40
FAILURES = (TimeoutError, OSError, nats.errors.Error, stan.StanError)

numbers = itertools.count(1)
postponed = set()
"""The messages that `shipping` has left unacknowledged once, so that its moves have to copy acks."""


def report(*fields):
    print(json.dumps(fields), flush=True)


async def log(error):
    print(f"{time.strftime('%H:%M:%S')} {error!r}", file=sys.stderr, flush=True)


async def persist(step):
    """Repeat a step until the servers let it succeed."""
    while True:
        try:
            return await step()
        except FAILURES as error:
            await log(error)
            await asyncio.sleep(PULL_S)


class Application:
    """One run of an application, from `start` to `stop`."""

    def __init__(self, name, side):
        self.name = name
        self.side = side
        self.is_stopping = False
        self.connection = None
        self.session = None

    async def start(self):
        await persist(self.open)
        self.task = asyncio.create_task(self.run())

    async def open(self):
        # The server replaces a session that a failed attempt has left, once that no longer answers heartbeats.
        await self.disconnect()
        self.connection = await nats.connect(
            URLS[self.side], max_reconnect_attempts=-1, reconnect_time_wait=PULL_S, error_cb=log
        )
        if self.side == "stan":
            self.session = Client()
            await self.session.connect(
                CLUSTER, self.name, nats=self.connection, connect_timeout=TIMEOUT_S, ping_max_out=1000
            )

    async def run(self):
        pass

    async def stop(self):
        self.is_stopping = True
        await self.task
        if self.side == "stan":
            try:
                await self.session.close()
            except FAILURES as error:
                await log(error)
                await persist(self.replace_session)
        await self.disconnect()

    async def replace_session(self):
        await Application.open(self)
        await self.session.close()

    async def disconnect(self):
        if self.connection is not None:
            with contextlib.suppress(*FAILURES):  # it cannot flush to a server that was killed
                await self.connection.close()


class Publisher(Application):
    async def run(self):
        while not self.is_stopping:
            await asyncio.gather(*(self.publish(next(numbers)) for _ in range(BATCH)))
            await asyncio.sleep(PAUSE_S)

    async def publish(self, number):
        data = f"{CHANNEL} {number} {PAYLOAD_SIZE} ".encode().ljust(PAYLOAD_SIZE, b".")
        sent_ns = time.monotonic_ns()
        try:
            outcome = await self.send(data)
        except FAILURES:
            outcome = "unknown"
        report("publish", self.side, number, sent_ns, time.monotonic_ns(), outcome)

    async def send(self, data):
        if self.side == "jetstream":
            await self.connection.jetstream().publish(CHANNEL, data, timeout=TIMEOUT_S)
            return "acked"
        error = (await self.session.publish(CHANNEL, data, ack_wait=TIMEOUT_S)).error
        if not error:
            return "acked"
        await log(error)
        return "refused" if "JetStream" in error else "unknown"


class Worker(Application):
    async def process(self, data, sequence, ack, *, is_redelivered):
        number = int(data.split()[1])
        if self.name == "shipping" and number % 7 == 0 and number not in postponed:
            postponed.add(number)
            return

        time_ns = time.monotonic_ns()
        has_ack_failed = False
        try:
            await ack()
        except FAILURES:
            has_ack_failed = True
        report("processing", self.name, self.side, number, sequence, time_ns, is_redelivered, has_ack_failed)


class StanWorker(Worker):
    async def open(self):
        await super().open()
        await self.session.subscribe(
            CHANNEL,
            cb=self.handle,
            durable_name=self.name,
            queue=QUEUES[self.name],
            start_at="first",
            manual_acks=True,
            ack_wait=ACK_WAIT_S,
            max_inflight=WINDOWS[self.name],
        )

    async def handle(self, message):
        if not self.is_stopping:
            await self.process(message.data, message.sequence, message.ack, is_redelivered=message.redelivered)


class JetStreamWorker(Worker):
    async def open(self):
        await super().open()
        name = "-".join(filter(None, (self.name, QUEUES[self.name])))
        self.consumer = await self.connection.jetstream(timeout=TIMEOUT_S).pull_subscribe_bind(name, CHANNEL)

    async def run(self):
        while not self.is_stopping:
            with contextlib.suppress(*FAILURES):  # no message is waiting, or a server is down
                for message in await self.consumer.fetch(WINDOWS[self.name], timeout=PULL_S):
                    if not self.is_stopping:
                        await self.handle(message)
                continue
            await asyncio.sleep(PAUSE_S)

    async def handle(self, message):
        sequence, count = message.metadata.sequence.stream, message.metadata.num_delivered
        await self.process(message.data, sequence, message.ack_sync, is_redelivered=count > 1)


async def main():
    workers = {"stan": StanWorker, "jetstream": JetStreamWorker}
    running = {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, name, side = line.split()
        if verb == "start":
            running[name, side] = (Publisher if name == "publishers" else workers[side])(name, side)
            await running[name, side].start()
        else:
            await running.pop((name, side)).stop()
        report("done")


asyncio.run(main())
