"""The response that an endpoint returns, and the pieces in which its body is generated (O311). Pure.

Monitoring must not delay message delivery, so its long tasks are generators of *fragments*. A fragment is a piece of
text, often empty, with the estimated CPU time that it took. Fragments are joined into a *chunk* until their CPU time
reaches `CHUNK_US`, and the event loop may run other work between two chunks.
"""

from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

CHUNK_US: Final = 400
"""The estimated CPU time at which a chunk is complete, in microseconds. Real times were within a factor of two."""


@dataclass(frozen=True, slots=True)
class EndpointResponse:
    """An HTTP response. `body` is generated lazily, in chunks of about 1 ms, so that the event loop can run (O311)."""

    status: int
    content_type: str
    body: Iterable[str]
    headers: tuple[tuple[str, str], ...] = ()


def text_response(status: int, text: str, headers: tuple[tuple[str, str], ...] = ()) -> EndpointResponse:
    """Return a one-line error response (O308). Content sniffing is disabled because the text may echo the request."""
    headers = (("X-Content-Type-Options", "nosniff"), *headers)
    return EndpointResponse(status, "text/plain; charset=utf-8", [f"{text}\n"], headers)


class Fragment(NamedTuple):
    """A possibly empty piece of a response body, and the estimated CPU time that it took."""

    text: str
    cost_us: float


Fragments = Generator[Fragment]


def into_chunks(fragments: Iterable[Fragment]) -> Iterator[str]:
    """Join fragments into chunks. A chunk is empty if its fragments have no text."""
    texts: list[str] = []
    cost_us = 0.0
    for fragment in fragments:
        texts.append(fragment.text)
        cost_us += fragment.cost_us
        if cost_us >= CHUNK_US:
            yield "".join(texts)
            texts, cost_us = [], 0.0
    if texts:
        yield "".join(texts)
