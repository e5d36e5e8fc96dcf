"""Connects a running nats-server to the event loop. asyncio's subprocess API cannot adopt an existing process."""

import asyncio
import subprocess
import sys
from typing import IO

from server.runtime.background import start_in_thread


class ChildProcess:
    """A child process whose output and exit can be awaited. `output` is what has already been read from it."""

    def __init__(self, process: subprocess.Popen[bytes], output: bytes) -> None:
        assert process.stdout is not None
        self._process = process
        self.pid = process.pid
        self.stdout = asyncio.StreamReader()
        self.stdout.feed_data(output)
        self._reading = asyncio.create_task(_read(process.stdout, self.stdout), name="nats-server pipe")
        self._exited = asyncio.wrap_future(start_in_thread(process.wait))

    @property
    def returncode(self) -> int | None:
        return self._process.returncode

    async def wait(self) -> None:
        await asyncio.shield(self._exited)

    def send_signal(self, number: int) -> None:
        """Send a signal. Raises ProcessLookupError if the process has exited."""
        if self.returncode is not None:
            raise ProcessLookupError
        self._process.send_signal(number)

    def terminate(self) -> None:
        self._process.terminate()

    def kill(self) -> None:
        self._process.kill()


if sys.platform == "win32":
    from .starting import READ_BYTES

    async def _read(pipe: IO[bytes], reader: asyncio.StreamReader) -> None:
        """Feed `reader` from `pipe` through threads, because a selector on Windows accepts only sockets."""
        with pipe:
            while data := await asyncio.wrap_future(start_in_thread(lambda: pipe.read(READ_BYTES))):
                reader.feed_data(data)
        reader.feed_eof()

else:

    async def _read(pipe: IO[bytes], reader: asyncio.StreamReader) -> None:
        """Make the event loop feed `reader` from `pipe`, and close the pipe at its end."""
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), pipe)
