"""`stan-admin messages publish`: publishes the output of `messages ls --json` as an ordinary STAN client (O997).

Only one publish is in flight. A server decides each publish on its own (B205), so with two it could refuse or lose the
first and store the second. It does not deduplicate either (B95), so a publish is repeated only if it certainly failed.
"""

import asyncio
import os
import re
import secrets
import signal
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Future
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from typing import Annotated, Final

import typer
from rich.console import Console
from rich.live import Live

from server.admin.access.connection import ClusterAddress, with_connection_options
from server.admin.access.monitors import SERVER_VARIABLE, open_monitors
from server.admin.messages.lines import ChangedInputError, ListedMessage, MessageLines, Place
from server.admin.terminal.arguments import Channel
from server.admin.terminal.output import AsJson, DryRun, IgnoredYes, counted, fail, finish_dry_run, show_result, warn
from server.client.client import ClientOptions, StanClient, check_channel
from server.client.errors import ClientError
from server.config.units import quote
from server.errors import ServerError
from server.monitoring.routes import ADDRESS
from server.nats.address import parse
from server.protocol import local_socket, responses

CHUNK_BYTES: Final = 64 * 1024

FIRST_PAUSE_S: Final = 0.01
PAUSE_MAX_S: Final = 0.5
"""The pause before a publish to a full channel is repeated doubles up to this value."""

NOT_STORED: Final = (
    "stan: publish refused",
    "rejecting channel",
    responses.INVALID_PUBLISH,
    responses.MAX_PAYLOAD,
    responses.TOO_MANY_CHANNELS,
)
"""The beginnings of the errors which prove that a message was not stored. `NOT_LEADER` does not, because the original's
former leader can send it for a message that the new leader stores (B401)."""

Publish = Callable[[bytes, str], Awaitable[None]]


@with_connection_options
def publish_messages(
    address: ClusterAddress,
    channel: Channel,
    file: Annotated[
        str, typer.Argument(metavar="[FILE]", help="File with messages in JSON, or - for standard input.")
    ] = "-",
    resume_after: Annotated[
        str | None,
        typer.Option(
            metavar="LINE[:SEQ]", help="Skip up to the message at this line, which must have the sequence SEQ."
        ),
    ] = None,
    yes: IgnoredYes = False,  # noqa: ARG001
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Publish the output of `messages ls --json` or `messages get --json` to any STAN server.

    The messages keep their order, but get new sequences and timestamps. The command waits while a work queue is full.
    A dry run checks the input without connecting.
    """
    if address.server.startswith(local_socket.URL):
        address = _client_address(address)
    copy = OrderedPublisher(channel, _parse_place(resume_after))
    try:
        check_channel(channel)
        options = ClientOptions(
            servers=address.urls,
            cluster_id=address.cluster_id,
            client_id=f"stan-admin-{secrets.token_hex(6)}",
            name="stan-admin",
            security=address.security(),
        )
        with open(0 if file == "-" else file, "rb", buffering=0, closefd=file != "-") as source:
            if source.isatty():
                fail("the input is a terminal: name a file, or pipe `stan-admin messages ls --json` into this command")
            problem = asyncio.run(_run(copy, source.fileno(), None if dry_run else options))
    except OSError as error:
        fail(f"cannot read {quote(file)}: {error.strerror}")
    except ServerError as error:
        fail(str(error))
    if problem:
        warn(problem)
        fail("dry run: nothing was published" if dry_run else copy.advice(), 128 + copy.signal if copy.signal else 1)
    document, messages = {"published": copy.count}, f"{counted(copy.count, 'message')} to channel {quote(channel)}"
    if dry_run:
        finish_dry_run(f"This publishes {messages}", document, as_json=as_json)
    show_result(document, f"published: {messages}", as_json=as_json)


def _client_address(address: ClusterAddress) -> ClusterAddress:
    """Replace `local://` with the NATS URL and the cluster ID that the local server gives its clients."""
    # With the variable, `messages ls` in the same pipe reads from that server, whose messages would be duplicated.
    if address.server == os.environ.get(SERVER_VARIABLE):
        fail(
            f"{SERVER_VARIABLE} cannot be {address.server!r} for this command, because it usually names the source:"
            " pass the target's NATS URL to --server, or unset the variable and pass --server local://"
        )
    with open_monitors(None, address.server) as (monitor, *_):
        found = monitor.get_json(ADDRESS)
    if address.cluster_id not in (ClusterAddress().cluster_id, found["cluster_id"]):
        fail(f"the local server belongs to cluster {quote(found['cluster_id'])}, not {quote(address.cluster_id)}")
    return replace(address, server=found["nats_urls"], cluster_id=found["cluster_id"])


def _parse_place(text: str | None) -> Place:
    if text is None:
        return Place()
    if not re.fullmatch(r"[1-9][0-9]{0,19}(:[1-9][0-9]{0,19})?", text):
        fail(f"--resume-after cannot be {text!r}, allowed: a line number, or a line and its sequence, such as 42:4711")
    return Place(*map(int, text.split(":")))


@dataclass(slots=True)
class OrderedPublisher:
    """Publishes messages in order, and records how far it has come."""

    channel: str
    confirmed: Place
    """The last line that is known to be stored, by this run or by the one that it resumes."""
    uncertain: Place | None = None
    """The line that was sent, and neither confirmed nor certainly refused."""
    count: int = 0
    signal: int = 0
    """The number of the signal that is stopping the command, or 0."""
    _was_full: bool = False
    _had_gap: bool = False

    async def add(self, message: ListedMessage, publish: Publish) -> None:
        """Publish one message, and wait while the channel is full. Raises ServerError."""
        previous, pause_s = self.confirmed.sequence, FIRST_PAUSE_S
        if 0 < previous < message.place.sequence - 1 and not self._had_gap:
            self._had_gap = True
            warn(f"the input has gaps: {message.place} follows sequence {previous}")
        while not await self._attempt(message, publish):
            if not self._was_full:
                self._was_full = True
                warn(f"channel {quote(self.channel)} is full at {message.place}: waiting for its consumers")
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_MAX_S)
        self.confirmed = message.place
        self.count += 1
        self._check_signal()

    async def _attempt(self, message: ListedMessage, publish: Publish) -> bool:
        self._check_signal()
        self.uncertain = message.place
        try:
            await publish(message.data, message.reply)
        except ClientError as error:
            if str(error).startswith(NOT_STORED):
                self.uncertain = None
            if str(error) == responses.FULL_CHANNEL:
                return False
            raise ServerError(f"{message.place}: {error}") from error
        self.uncertain = None
        return True

    def _check_signal(self) -> None:
        if self.signal:
            raise ServerError("interrupted")

    def advice(self) -> str:
        """Describe what is stored after an early stop, and how to resume."""
        done = f"{counted(self.count, 'message')} published" + (f", up to {self.confirmed}" if self.count else "")
        again = f"repeat the command with {self.confirmed.option}" if self.confirmed.line else "repeat the command"
        if self.uncertain is None:
            return f"{done}. To continue, {again}"
        return (
            f"{done}; {self.uncertain} may have been stored too. If channel {quote(self.channel)} has that message,"
            f" continue with {self.uncertain.option}. Otherwise, or if a duplicate is harmless, {again}"
        )


async def _run(copy: OrderedPublisher, descriptor: int, options: ClientOptions | None) -> str:
    """Copy the input, or only check it if `options` is None. Return the reason for an early stop, or ""."""

    def interrupt(number: int) -> None:
        is_repeated = bool(copy.signal)
        copy.signal = number  # before `warn`, which fails on a closed terminal
        if is_repeated or copy.uncertain is None:
            task.cancel()
        else:
            warn(f"waiting for the server's answer to {copy.uncertain}; a second signal stops at once")

    async with AsyncExitStack() as stack:
        if (console := Console(stderr=True, highlight=False)).is_terminal:
            count = Live(console=console, transient=True, get_renderable=lambda: counted(copy.count, "message"))
            stack.enter_context(count)
        task = asyncio.create_task(_copy_all(copy, descriptor, options, stack))
        numbers = [signal.SIGINT, signal.SIGTERM]
        if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
            numbers.append(signal.SIGHUP)
        for number in numbers:
            asyncio.get_running_loop().add_signal_handler(number, interrupt, number)
        try:
            await task
        except asyncio.CancelledError:
            return "interrupted"
        except ChangedInputError:
            raise  # the usual advice would repeat the option that has just failed
        except ServerError as error:
            return str(error)
    return ""


async def _copy_all(
    copy: OrderedPublisher, descriptor: int, options: ClientOptions | None, stack: AsyncExitStack
) -> None:
    """Publish the input. `stack` closes the client, so that a signal does not cancel the close request."""
    messages = _messages(descriptor, copy.confirmed)
    if options is None:
        async for message in messages:
            await copy.add(message, _discard)
        return
    client = await _connect(options)
    stack.push_async_callback(_close, client)
    publisher = client.publisher(copy.channel, max_in_flight=1)
    async for message in messages:
        if client.lost.done():
            raise ServerError(f"{message.place}: {client.lost.result()}")
        await copy.add(message, publisher.publish)


async def _discard(_data: bytes, _reply: str) -> None:
    pass


async def _connect(options: ClientOptions) -> StanClient:
    try:
        return await StanClient.connect(options)
    except ServerError as error:
        urls = ", ".join(parse(url).url for url in options.servers)
        raise ServerError(f"cannot connect to cluster {quote(options.cluster_id)} at {urls}: {error}") from error


async def _close(client: StanClient) -> None:
    with suppress(ClientError):  # the server drops the client when it misses its heartbeats
        await client.close()


async def _messages(descriptor: int, after: Place) -> AsyncIterator[ListedMessage]:
    lines = MessageLines(after)
    while True:
        chunk = await _read(descriptor)
        for message in lines.feed(chunk):
            yield message
        if not chunk:
            return


async def _read(descriptor: int) -> bytes:
    """Read in a thread, so that heartbeats are answered meanwhile. An executor's thread would prevent the exit."""
    result: Future[bytes] = Future()
    result.set_running_or_notify_cancel()

    def read() -> None:
        try:
            result.set_result(os.read(descriptor, CHUNK_BYTES))
        except OSError as error:
            result.set_exception(ServerError(f"cannot read the input: {error.strerror}"))

    threading.Thread(target=read, name="input", daemon=True).start()
    return await asyncio.wrap_future(result)
