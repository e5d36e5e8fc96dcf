"""Writes and reads secret messages on an encrypted server, and searches its files for plaintext."""

import asyncio
import os
from pathlib import Path

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.servers.warm_python import run

SECRET = b"nobody-may-read-this-from-a-disk"
DEADLINE_S = 60.0
KEY, OLD_KEYS = "NATS_STREAMING_ENCRYPTION_KEY", "NATS_STREAMING_ENCRYPTION_OLD_KEYS"


def files_with(directory: Path, text: bytes = SECRET) -> list[str]:
    """Return the files below `directory` that contain `text`."""
    found = []
    for path in directory.rglob("*"):
        try:
            if path.is_file() and text in path.read_bytes():
                found.append(str(path.relative_to(directory)))
        except FileNotFoundError:
            continue
    return found


def keys(key: str = "", old: str = "") -> dict[str, str]:
    """Return the environment for a server with these keys."""
    return {**os.environ, KEY: key, OLD_KEYS: old}


def payload(number: int) -> bytes:
    """Return the payload for that sequence. Some payloads are empty, and one is large."""
    if number % 10 == 3:
        return b""
    return SECRET * (30_000 if number == 5 else 3) + b"%d" % number


async def publish(url: str, first: int, last: int, channel: str = "orders", **options: str) -> None:
    """Publish messages `first` to `last`."""
    async with await RawClient.connect(url, "publisher", **options) as client:
        for number in range(first, last + 1):
            await client.publish(channel, payload(number))


async def read(url: str, last: int, channel: str = "orders", **options: str) -> None:
    """Check that all messages up to `last` are stored as they were published."""
    async with await RawClient.connect(url, "reader", **options) as client:
        subscription = await client.subscribe(channel, start=pb.First)
        await subscription.wait_until(lambda: last in subscription.sequences, timeout_s=DEADLINE_S)
        assert [message.data for message in subscription.received[:last]] == list(map(payload, range(1, last + 1)))


async def admin(*arguments: object, status: int = 0, key: str = "", old: str = "") -> str:
    """Run `stan-admin` and return its output."""
    words = list(map(str, arguments))
    done = await asyncio.to_thread(run, "server.admin", words, environment=keys(key, old), timeout_s=DEADLINE_S)
    output = done.stdout + done.stderr
    assert done.returncode == status, output
    return output
