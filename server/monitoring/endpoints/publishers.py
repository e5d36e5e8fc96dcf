"""Formats the clients' publish rates and totals for `/streaming/clientsz`, and ranks the clients (O942, O943). Pure."""

import heapq
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass
from datetime import UTC
from typing import Final

from server.broker.publish_rates import PublishRates, PublishReading, Rate
from server.config.units import SECOND_NS
from server.monitoring.json_text import Fields, rfc3339
from server.monitoring.response import Fragment
from store.machine.state import State

from .query import Query, SortKey

SLICE_CLIENTS: Final = 200

RANK_US: Final = 2
"""The measured CPU time of computing and sorting one client's rate, or of merging it, in microseconds."""

_SORT_VALUES: Final[Mapping[SortKey, Callable[[PublishReading], float]]] = {
    SortKey.MSGS: lambda reading: reading.rate[0],
    SortKey.BYTES: lambda reading: reading.rate[1],
    SortKey.TOTAL_MSGS: lambda reading: reading.total_msgs,
    SortKey.TOTAL_BYTES: lambda reading: reading.total_bytes,
}


@dataclass(frozen=True, slots=True)
class Ranking:
    """One page of all connected and recently closed clients, with the readings by which they were sorted."""

    page: dict[str, PublishReading]
    total: int
    closed: Rate
    """The sum for all closed clients, including those whose IDs are no longer known."""


def rank(state: State, rates: PublishRates, query: Query) -> Generator[Fragment, None, Ranking]:
    """Sort the clients by falling rate or total, and then by ID. Each step sorts or merges a limited number of them."""
    connected, closed = list(state.clients), rates.closed_ids()
    closed_msgs, closed_bytes = rates.unnamed.rate(rates.now_ns())
    value_of = _SORT_VALUES[query.sort or SortKey.MSGS]
    seen: set[str] = set()
    runs = []
    for ids in (connected, closed):
        for start in range(0, len(ids), SLICE_CLIENTS):
            now_ns = rates.now_ns()
            by_client = {one: rates.read(one, now_ns) for one in ids[start : start + SLICE_CLIENTS] if one not in seen}
            seen.update(by_client)
            if ids is closed:
                closed_msgs += sum(reading.rate[0] for reading in by_client.values())
                closed_bytes += sum(reading.rate[1] for reading in by_client.values())
            runs.append(sorted((-value_of(reading), one, reading) for one, reading in by_client.items()))
            yield Fragment("", len(by_client) * RANK_US)
    page = {}
    for number, (_, client_id, reading) in zip(range(query.offset + query.limit), heapq.merge(*runs), strict=False):
        if number >= query.offset:
            page[client_id] = reading
        yield Fragment("", RANK_US)
    return Ranking(page, len(seen), (closed_msgs, closed_bytes))


def rate_fields(rate: Rate, prefix: str = "") -> Fields:
    return {f"{prefix}msgs_per_s": round(float(rate[0]), 2), f"{prefix}bytes_per_s": round(float(rate[1]), 2)}


def reading_fields(reading: PublishReading) -> Fields:
    fields = rate_fields(reading.rate)
    fields |= {"total_msgs": reading.total_msgs, "total_bytes": reading.total_bytes}
    if reading.first_publish_ns is not None:
        whole_seconds_ns = reading.first_publish_ns // SECOND_NS * SECOND_NS
        fields["totals_since"] = rfc3339(whole_seconds_ns, UTC)
    return fields
