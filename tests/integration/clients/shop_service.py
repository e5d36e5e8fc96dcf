"""A service of a small shop, in its version for STAN or for JetStream. It runs until SIGTERM.

Usage: shop_service.py stan|jetstream NAME [--reads CHANNEL ...] [--group GROUP] [--writes CHANNEL ...]

A service that reads publishes each message again before it acknowledges it. One that only writes makes up orders. The
file NAME.log gets the line `TIME EVENT CHANNEL DATA` for each message that is `processed`, or whose publish is `acked`
or `refused` because the channel's publishers have moved to JetStream.
"""

import argparse
import asyncio
import contextlib
import itertools
import signal
import ssl
import sys
import time
import uuid

import nats
import nats.errors
import stan
from stan.aio.client import Client

SERVERS = [f"tls://node-{n}:4222" for n in (1, 2, 3)]
TIMEOUT_S = 2
PAUSE_S = 0.05
FAILURES = (TimeoutError, nats.errors.Error, stan.StanError)


class Service:
    """The part that both versions share. A subclass implements `open`, `send` and `close`."""

    def __init__(self, options, connection, log):
        self.options = options
        self.connection = connection
        self.log = log
        self.stopping = asyncio.Event()

    def record(self, event, channel, data):
        print(f"{time.monotonic():.3f} {event} {channel} {data.decode()}", file=self.log, flush=True)

    async def publish(self, channel, data):
        """Publish until the message is acknowledged, or until a service that only writes finds its channel moved."""
        while True:
            try:
                await self.send(channel, data)
            except FAILURES as error:
                if isinstance(error, stan.StanError) and "JetStream" in str(error) and not self.options.reads:
                    self.record("refused", channel, data)
                    return
                print(f"{self.options.name} publishes again: {error!r}", file=sys.stderr)
                await asyncio.sleep(PAUSE_S)
            else:
                self.record("acked", channel, data)
                return

    async def process(self, channel, data):
        for output in self.options.writes:
            await self.publish(output, data)
        self.record("processed", channel, data)

    async def run(self):
        await self.open()
        if not self.options.reads:
            for channel in itertools.cycle(self.options.writes):
                await self.publish(channel, uuid.uuid4().hex.encode())
                await asyncio.sleep(PAUSE_S)
                if self.stopping.is_set():
                    break
        await self.stopping.wait()
        await self.close()


class StanService(Service):
    async def open(self):
        self.client = Client()
        self.working = asyncio.Lock()
        name = self.options.name
        await self.client.connect("orders", name, nats=self.connection, connect_timeout=30, ping_max_out=1000)
        for channel in self.options.reads:
            await self.client.subscribe(
                channel,
                cb=self.handle,
                durable_name=name,
                queue=self.options.group,
                start_at="first",
                manual_acks=True,
                ack_wait=5,
            )

    async def handle(self, message):
        async with self.working:
            await self.process(message.subject, message.data)
            await message.ack()

    async def send(self, channel, data):
        ack = await self.client.publish(channel, data, ack_wait=TIMEOUT_S)
        if ack.error:
            raise stan.StanError(ack.error)

    async def close(self):
        async with self.working:
            await self.client.close()


class JetStreamService(Service):
    async def open(self):
        self.jetstream = self.connection.jetstream()
        self.readers = [asyncio.create_task(self.read(channel)) for channel in self.options.reads]

    async def read(self, channel):
        """Process a stream. The names of the stream and the consumer are those that the manual promises."""
        name = "-".join(filter(None, (self.options.name, self.options.group)))
        consumer = await self.jetstream.pull_subscribe_bind(name, channel.replace(".", "-"))
        while not self.stopping.is_set():
            with contextlib.suppress(*FAILURES):  # no message is waiting, or a node restarts
                for message in await consumer.fetch(20, timeout=TIMEOUT_S):
                    await self.process(channel, message.data)
                    await message.ack_sync(timeout=TIMEOUT_S)

    async def send(self, channel, data):
        await self.jetstream.publish(channel, data, timeout=TIMEOUT_S)

    async def close(self):
        await asyncio.gather(*self.readers)


async def main():
    versions = {"stan": StanService, "jetstream": JetStreamService}
    parser = argparse.ArgumentParser()
    parser.add_argument("version", choices=versions)
    parser.add_argument("name")
    parser.add_argument("--reads", nargs="+", default=[])
    parser.add_argument("--group")
    parser.add_argument("--writes", nargs="+", default=[])
    options = parser.parse_args()

    async def report(error):
        print(f"{options.name}: {error!r}", file=sys.stderr)

    connection = await nats.connect(
        SERVERS,
        user="alice",
        password="secret",
        tls=ssl.create_default_context(cafile="node-1/ca.pem"),
        max_reconnect_attempts=-1,
        error_cb=report,
    )
    with open(f"{options.name}.log", "a") as log:  # noqa: PTH123
        service = versions[options.version](options, connection, log)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, service.stopping.set)
        await service.run()
    await connection.close()


asyncio.run(main())
