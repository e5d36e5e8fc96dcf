"""Passes the bytes of one transport to the parser, and turns the parser's exceptions into a logged disconnect."""

import asyncio
import logging
import mmap
from typing import Protocol

from server.errors import ProtocolError
from server.nats.reader import READ_MAX_BYTES

logger = logging.getLogger(__name__)


class InputReceiver(Protocol):
    """Parses a connection's input: `server.node.role.routing.ClientRouter` for client traffic, otherwise `Link`."""

    def on_data(self, data: bytes, /) -> bool | None:
        """Process one socket read, and return True if work remains.

        After True, nothing more is read, and this method is called again with b"": in the next loop iteration, or
        after `resume_reading` if the wire is paused.
        """


class TransportOwner(Protocol):
    """Receives the changes in the state of a transport. It is `NatsConnection` in connection.py."""

    def writing_paused(self) -> None:
        """Called when the write buffer rises above its high-water mark."""

    def writing_resumed(self) -> None:
        """Called when the write buffer has drained below its low-water mark."""

    def transport_lost(self, reason: str) -> None:
        """Called once, when the transport is closed."""


class Wire(asyncio.BufferedProtocol):
    """The asyncio protocol of one NATS transport, from the end of the handshake until the transport is closed."""

    def __init__(self, transport: asyncio.Transport, receiver: InputReceiver, owner: TransportOwner) -> None:
        self._transport = transport
        self._is_paused = False
        self._continuation: asyncio.Handle | None = None
        """The call that lets the parser finish its input, or None if it has none. Nothing is read while it is set."""
        self._receiver = receiver
        self._owner = owner
        self.has_received = False
        """Whether bytes have arrived since `NatsConnection` last cleared this flag to check that NATS is responding."""
        self.reason = ""
        """The first known reason for closing the transport, such as an -ERR line. Empty if there is none yet."""
        self._buffer = memoryview(mmap.mmap(-1, READ_MAX_BYTES))  # unlike in a bytearray, unused pages take no memory

    def get_buffer(self, _size_hint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, count: int) -> None:
        self.data_received(bytes(self._buffer[:count]))

    def data_received(self, data: bytes) -> None:
        """Pass the bytes to the parser unchanged. If the parser raises an exception, abort the connection."""
        if self._transport.is_closing():  # TLS delivers already decrypted data even after an abort
            return
        self.has_received = True
        continued, self._continuation = self._continuation, None
        if continued is not None:
            continued.cancel()
        try:
            if self._receiver.on_data(data):
                self._continuation = asyncio.get_running_loop().call_soon(self._continue)
            if self._continuation is not continued:
                self._update_reading()
        except ProtocolError as error:
            logger.error("%s", error)  # noqa: TRY400  the message is enough, without a traceback
            self.abort(str(error))
        except Exception as error:
            logger.exception("reading from the NATS server failed")
            self.abort(f"{type(error).__name__}: {error}")

    def _continue(self) -> None:
        # Backpressure also applies to the input that the parser has, which can be far more than one read.
        if not self._is_paused:
            self.data_received(b"")

    def pause_reading(self) -> None:
        self._is_paused = True
        self._update_reading()

    def resume_reading(self) -> None:
        """Resume reading, as soon as the parser has processed its remaining input."""
        self._is_paused = False
        if self._continuation is not None:
            self._continuation.cancel()
            self._continuation = asyncio.get_running_loop().call_soon(self._continue)
        self._update_reading()

    def _update_reading(self) -> None:
        if self._is_paused or self._continuation is not None:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def abort(self, reason: str) -> None:
        self.reason = self.reason or reason
        self._transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._owner.transport_lost(self.reason or (str(exc) if exc is not None else "EOF"))

    def pause_writing(self) -> None:
        self._owner.writing_paused()

    def resume_writing(self) -> None:
        self._owner.writing_resumed()
