"""The client's exceptions.

Errors of the NATS connection are raised as the classes of `nats.aio.errors`, such as ErrConnectionClosed. They derive
from those of `nats.errors`, so handlers written for asyncio-nats-client and for nats-py both catch them.
"""

import asyncio

from nats.aio.errors import ErrTimeout
from nats.errors import NoRespondersError


class StanError(Exception):
    """The server refused a request, or the connection to it was lost. A refusal carries the server's message."""


class ErrTimeoutError(asyncio.TimeoutError):
    """The server did not reply in time."""


class ErrConnectReqTimeout(ErrTimeoutError):  # noqa: N818  the name in asyncio-nats-streaming
    """No streaming server with the given cluster ID replied to the connect request."""


class RequestTimeoutError(ErrTimeoutError, ErrTimeout):  # type: ignore[misc]  # nats-py is not typed here
    """The server did not reply to a subscribe, unsubscribe or close request in time."""


class NoServerError(RequestTimeoutError, NoRespondersError):  # type: ignore[misc]
    """NATS reported that no server listens for the request. It is also a timeout, as it was for asyncio-nats-client."""

    def __str__(self) -> str:
        return str(NoRespondersError())


class MessageRequestTimeoutError(RequestTimeoutError):
    """The server did not reply to `in_progress`, `nak` or `term`. The original nats-streaming-server never does."""

    def __str__(self) -> str:
        return f"stan: no reply to {self.args[0]}: the server is unreachable, or does not support this request"
