"""Splits a response into chunks that are cheap to produce, so that message delivery continues between them (O311).

A response is generated as a series of fragments, each with its estimated CPU cost. Fragments are joined into a chunk
until their cost reaches `CHUNK_US`. Pure.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Final, NamedTuple

CHUNK_US: Final = 400
"""Estimated CPU time to spend on one chunk of an HTTP response before other work may run, in microseconds.

In measurements, estimates were within a factor of two.
"""


class Fragment(NamedTuple):
    """A possibly empty section of a response body, and the estimated time to produce it in microseconds."""

    text: str
    cost_us: float


Fragments = Generator[Fragment, None, None]


def into_chunks(fragments: Iterable[Fragment]) -> Iterator[str]:
    """Join the fragments of a response body into chunks that each take about `CHUNK_US` of CPU time to produce.

    A chunk is empty if its fragments have no text.
    """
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
