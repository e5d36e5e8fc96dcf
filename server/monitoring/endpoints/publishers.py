"""Formats the clients' publish rates for `/streaming/clientsz`, and ranks the clients by them (O942, O943). Pure."""

import heapq
from collections.abc import Generator
from dataclasses import dataclass
from typing import Final

from server.broker.publish_rates import PublishRates, Rate
from server.monitoring.json_text import Field
from server.monitoring.response import Fragment
from store.machine.state import State

from .query import Query, SortKey

SLICE_CLIENTS: Final = 200

RANK_US: Final = 2
"""The measured CPU time of computing and sorting one client's rate, or of merging it, in microseconds."""


@dataclass(frozen=True, slots=True)
class Ranking:
    """One page of all connected and recently closed clients, with the rates by which they were sorted."""

    page: dict[str, Rate]
    total: int
    closed: Rate
    """The sum for all closed clients, including those whose IDs are no longer known."""


def rank(state: State, rates: PublishRates, query: Query) -> Generator[Fragment, None, Ranking]:
    """Sort the clients by falling rate and then by ID. Each step sorts or merges a limited number of them."""
    connected, closed = list(state.clients), rates.closed_ids()
    closed_msgs, closed_bytes = rates.unnamed.rate(rates.now_ns())
    column = 1 if query.sort is SortKey.BYTES else 0
    seen: set[str] = set()
    runs = []
    for ids in (connected, closed):
        for start in range(0, len(ids), SLICE_CLIENTS):
            now_ns = rates.now_ns()
            by_client = {
                one: rates.rate_of(one, now_ns) for one in ids[start : start + SLICE_CLIENTS] if one not in seen
            }
            seen.update(by_client)
            if ids is closed:
                closed_msgs += sum(msgs for msgs, _ in by_client.values())
                closed_bytes += sum(size for _, size in by_client.values())
            runs.append(sorted((-rate[column], one, rate) for one, rate in by_client.items()))
            yield Fragment("", len(by_client) * RANK_US)
    page = {}
    for number, (_, client_id, rate) in zip(range(query.offset + query.limit), heapq.merge(*runs), strict=False):
        if number >= query.offset:
            page[client_id] = rate
        yield Fragment("", RANK_US)
    return Ranking(page, len(seen), (closed_msgs, closed_bytes))


def rate_fields(rate: Rate, prefix: str = "") -> list[Field]:
    return [(f"{prefix}msgs_per_s", f"{rate[0]:.2f}"), (f"{prefix}bytes_per_s", f"{rate[1]:.2f}")]
