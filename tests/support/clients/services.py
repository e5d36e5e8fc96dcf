"""Services that process channels first as STAN subscribers, and then with nats-py, and record what they receive."""

import asyncio
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from server.protocol import stan_pb2 as pb
from tests.support.clients.builds import CLIENTS, stan_client
from tests.support.clients.jetstream import TIMEOUT_S, Application
from tests.support.clients.raw_client import RawClient

type Messages = dict[str, list[str]]
"""The payloads of each channel."""


@dataclass
class Publisher:
    """Publishes numbered messages."""

    app: Application
    published: Messages = field(default_factory=lambda: defaultdict(list))

    def publish(self, channels: Sequence[str]) -> None:
        """Publish to each channel, or to its stream if the publishers have moved, and wait until both sides have it."""
        for channel in channels:
            text = str(len(self.published[channel]) + 1)
            if error := self.app.publish(channel, text):
                assert "moved to JetStream" in error
                self.app.write(channel, text)
            self.published[channel].append(text)
        for channel in channels:
            self.app.settled(channel, len(self.published[channel]))


@dataclass
class Service:
    """A subscriber whose durable has its name. Each method receives as many messages as it has yet to process."""

    publisher: Publisher
    name: str
    channels: Sequence[str]
    group: str = ""
    client: str = ""
    processed: Messages = field(default_factory=lambda: defaultdict(list))

    def has_processed_each_once(self) -> bool:
        return all(self.processed[channel] == self.publisher.published[channel] for channel in self.channels)

    def run_on_stan(self) -> None:
        async def run() -> None:
            async with await RawClient.connect(self.publisher.app.url, self.client or self.name) as client:
                for channel, count in self._backlogs().items():
                    names = {"durable_name": self.name, "queue_group": self.group}
                    subscription = await client.subscribe(channel, start=pb.First, auto_ack=False, **names)
                    for message in await subscription.take(count, timeout_s=TIMEOUT_S):
                        self.processed[channel].append(message.data.decode())
                        subscription.ack(message.sequence)
                    await client.close_subscription(subscription)
                await client.close()

        asyncio.run(run())

    def run_on_jetstream(self, consumer: str, *, is_push: bool = False) -> None:
        """Use `consumer` of each stream. The client creates it if it is missing, and then receives the whole stream."""
        backlogs = [f"{channel}={count}" for channel, count in self._backlogs().items()]
        arguments = (self.publisher.app.url, "push" if is_push else "pull", consumer, *backlogs)
        command = (sys.executable, CLIENTS / "jetstream_worker.py", *arguments)
        output = subprocess.check_output(command, env={**os.environ, **stan_client().environment}, text=True)
        for channel, text in map(str.split, output.splitlines()):
            self.processed[channel].append(text)

    def _backlogs(self) -> Mapping[str, int]:
        return {name: len(self.publisher.published[name]) - len(self.processed[name]) for name in self.channels}
