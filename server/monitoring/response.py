"""The response type that endpoints return and the HTTP server sends. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class EndpointResponse:
    """An HTTP response. `body` is generated lazily, in chunks of about 1 ms, so that the event loop can run (O311)."""

    status: int
    content_type: str
    body: Iterable[str]
    headers: tuple[tuple[str, str], ...] = ()
