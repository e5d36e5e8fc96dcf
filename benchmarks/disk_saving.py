"""Measures the disk space that compression saves and the CPU time that it adds, in this server and in JetStream.

usage: python benchmarks/disk_saving.py FILE [--megabytes 20] [--slow]

Each line of FILE is one payload, and is published once to each server. docs/benchmarks.md describes the method.
"""

import argparse
import asyncio
import sys
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.systems import STREAM, UNLIMITED, jetstream_request
from store.constants import BLOCK_SMALL_BYTES, POSTPONED_MAX_S, WRITE_DELAY_S, WRITE_PAUSE_S
from store.lmdb.environment import open_handle
from tests.support.clients.load_programs import cpu_s
from tests.support.clients.raw_client import RawClient
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import INTERPRETER, ServerProcess

MB: Final = 1_000_000
BATCH_BYTES: Final = 256 * 1024
SLOW_BATCH_BYTES: Final = BLOCK_SMALL_BYTES // 2
SLOW_PAUSE_S: Final = WRITE_PAUSE_S + WRITE_DELAY_S
"""A slow channel gets about one batch per transaction of the store, which is too small to be compressed by itself."""

PROMPT_SERVER: Final = (
    sys.executable,
    "-c",
    "import runpy, store.constants; store.constants.POSTPONED_MAX_S = 0; runpy.run_module('server', None, '__main__')",
)
"""A server that postpones no transaction. Otherwise, each slow batch would have to wait for POSTPONED_MAX_S."""

SETTLE_S: Final = POSTPONED_MAX_S + 1
"""The time after the last PubAck in which the store's deferred writes still count."""

JETSTREAM_BLOCK_BYTES: Final = 8 * 1024 * 1024

Batch = list[tuple[str, bytes]]
"""The channel and payload of the messages that are in flight together."""


class FileStore:
    """This server with a file store."""

    def __init__(self, stack: ExitStack, command: Sequence[str], *options: str) -> None:
        self.name = " ".join(("this server", *options))
        self.process = stack.enter_context(ServerProcess(command=command, options=(*UNLIMITED, *options)))

    async def connect(self, stack: AsyncExitStack) -> None:
        self._client = await stack.enter_async_context(await RawClient.connect(self.process.url, "publisher"))

    async def publish(self, channel: str, payload: bytes) -> None:
        if error := (await self._client.publish(channel, payload)).error:
            raise RuntimeError(f"{self.name} refused a message: {error}")

    async def settle(self) -> None:
        await asyncio.sleep(SETTLE_S)

    def message_files(self) -> list[Path]:
        return [self.process.directory / "store" / "data.mdb"]

    def transactions(self) -> int:
        """Return how many transactions the stopped server has written."""
        with open_handle(self.message_files()[0], is_read_only=True) as handle:
            return int(handle.info()["last_txnid"])


class Stream:
    """A NATS server with one JetStream stream, which captures all channels."""

    def __init__(self, stack: ExitStack, compression: str) -> None:
        self.name = f"JetStream, compression {compression}"
        self._is_compressing = compression != "none"
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        configuration = f'max_payload: {JETSTREAM_BLOCK_BYTES}\njetstream {{ store_dir: "{self._directory}" }}\n'
        self.process = stack.enter_context(NatsProcess(configuration=configuration))
        stream = {"name": STREAM, "subjects": [f"{STREAM}.>"], "storage": "file", "compression": compression}
        jetstream_request(self.process.port, f"STREAM.CREATE.{STREAM}", stream)

    async def connect(self, stack: AsyncExitStack) -> None:
        self._nats = await stack.enter_async_context(await RawNats.connect(self.process.url))

    async def publish(self, channel: str, payload: bytes) -> None:
        reply = await self._nats.request(channel, payload)
        if b'"error"' in reply.data:
            raise RuntimeError(f"{self.name} refused a message: {reply.data.decode()}")

    async def settle(self) -> None:
        """Start a new block with a filler, because JetStream does not compress the block that it is writing."""
        await self.publish(f"{STREAM}.filler", bytes(JETSTREAM_BLOCK_BYTES))
        if self._is_compressing:
            await asyncio.to_thread(wait_until, self._is_compressed, "compressed blocks", self.process)

    def message_files(self) -> list[Path]:
        """Return all blocks but the filler's."""
        return sorted(self._directory.rglob("*.blk"), key=lambda file: int(file.stem))[:-1]

    def _is_compressed(self) -> bool:
        return all(file.read_bytes().startswith(b"cmp") for file in self.message_files())


def read_payloads(file: Path, max_bytes: float) -> list[bytes]:
    """Return the first lines that are not empty. A short file is not repeated, which would flatter the result."""
    payloads = []
    size = 0
    with file.open("rb") as lines:
        for line in lines:
            if size >= max_bytes:
                break
            if payload := line.rstrip(b"\r\n"):
                payloads.append(payload)
                size += len(payload)
    return payloads


def batches_of(payloads: list[bytes], channels: int, batch_bytes: int) -> list[Batch]:
    """Give each channel a consecutive part of the payloads, of which a batch has `batch_bytes` on average."""
    channel_bytes = sum(map(len, payloads)) // channels + 1
    batches: list[Batch] = [[] for _ in range(channel_bytes // batch_bytes + 1)]
    position = 0
    for payload in payloads:
        channel, offset = divmod(position, channel_bytes)
        batches[offset // batch_bytes].append((f"{STREAM}.{channel}", payload))
        position += len(payload)
    return batches


async def fill(systems: Sequence[FileStore | Stream], batches: list[Batch], pause_s: float) -> dict[str, float]:
    """Return the CPU seconds of each system. They take turns, so that other work on the machine affects all alike."""
    async with AsyncExitStack() as stack:
        for system in systems:
            await system.connect(stack)
        before_s = {system.name: cpu_s(system.process.pid) for system in systems}

        for batch in batches:
            for system in systems:
                await asyncio.gather(*(system.publish(channel, payload) for channel, payload in batch))
            await asyncio.sleep(pause_s)

        await asyncio.gather(*(system.settle() for system in systems))
        return {system.name: cpu_s(system.process.pid) - before_s[system.name] for system in systems}


def compare(payloads: list[bytes], *, is_slow: bool) -> None:
    """Fill all systems, and print a row for each."""
    size = sum(map(len, payloads))
    channels = max(1, size // MB) if is_slow else 1
    batches = batches_of(payloads, channels, SLOW_BATCH_BYTES if is_slow else BATCH_BYTES)
    print(f"payloads: {len(payloads)}, MB: {size / MB:.1f}, channels: {channels}")

    with ExitStack() as stack:
        command = PROMPT_SERVER if is_slow else INTERPRETER
        compressing_store = FileStore(stack, command, "--file_compress")
        pairs: list[list[FileStore | Stream]] = [
            [FileStore(stack, command), compressing_store],
            [Stream(stack, "none"), Stream(stack, "s2")],
        ]
        systems = [system for pair in pairs for system in pair]
        used_s = asyncio.run(fill(systems, batches, SLOW_PAUSE_S if is_slow else 0))
        cpu_ms = {name: seconds * 1000 / (size / MB) for name, seconds in used_s.items()}

        print(f"{'':28}{'MB per 100 MB':>15}{'CPU ms per MB':>15}{'added':>8}")
        for plain, compressing in pairs:
            for system in (plain, compressing):
                system.process.stop()
                disk_bytes = sum(file.stat().st_blocks * 512 for file in system.message_files())
                added_ms = cpu_ms[system.name] - cpu_ms[plain.name]
                print(f"{system.name:28}{100 * disk_bytes / size:15.1f}{cpu_ms[system.name]:15.1f}{added_ms:8.1f}")
        print(f"The compressing store wrote {len(batches)} batches in {compressing_store.transactions()} transactions.")


def main() -> None:
    """Measure the file that the command line names."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("file", type=Path, metavar="FILE", help="one payload per line")
    parser.add_argument("--megabytes", type=float, default=20, help="how much of the file to use (default: 20)")
    parser.add_argument("--slow", action="store_true", help="fill one channel per MB, with 4 KiB per transaction")
    options = parser.parse_args()
    try:
        payloads = read_payloads(options.file, options.megabytes * MB)
    except OSError as error:
        parser.error(str(error))
    if not payloads:
        parser.error(f"the first {options.megabytes:g} MB of {options.file} have no payloads")
    if max(map(len, payloads)) > MB:
        parser.error(f"{options.file} has a line of more than 1 MB, which is too large for a message")
    compare(payloads, is_slow=options.slow)


if __name__ == "__main__":
    main()
