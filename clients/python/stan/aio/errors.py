"""The client's exceptions. Errors of the underlying NATS connection are raised as nats-py's own exceptions."""

import asyncio


class StanError(Exception):
    """The server refused a request, or the connection to it was lost. A refusal carries the server's message."""


class ErrTimeoutError(asyncio.TimeoutError):
    """The server did not reply in time."""


class ErrConnectReqTimeout(ErrTimeoutError):  # noqa: N818  the name in asyncio-nats-streaming
    """No streaming server with the given cluster ID replied to the connect request."""
