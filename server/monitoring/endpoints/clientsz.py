"""The endpoint `/streaming/clientsz`: the connected clients by ID, with their subscriptions (O325-O329). Pure.

The clients are selected when the response starts. A client that disconnects while the response is being written still
appears, without subscriptions.
"""

from collections.abc import Generator, Iterable
from datetime import tzinfo
from typing import Final

from server.broker.publish_rates import PublishRates, PublishReading
from server.monitoring.json_text import FIELD_US, INDENT, Fields, array, close_object, encode, next_key, open_object
from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from store.machine.state import Client, State

from .envelope import SORT_US, identity, paginate, paging
from .publishers import rank, rate_fields, reading_fields
from .query import Query
from .subscriptions import Entry, SubscriptionWriter

CLIENT_US: Final = 4
"""Measured CPU time of formatting a client without its subscriptions, in microseconds."""

RATES_US: Final = 10
"""The additional CPU time for its rates and totals."""


def client_list_fragments(source: MonitoringSource, state: State, query: Query, zone: tzinfo | None) -> Fragments:
    """Generate the client list. Offline durables of disconnected clients are not included (O329)."""
    rates = source.publish_rates() if query.has_rates else None
    measurement = {} if rates is None else _measurement(source, rates)
    listed: Iterable[tuple[Client, Fields]]
    ranking = None if rates is None or query.sort is None else (yield from rank(state, rates, query))
    if source.publish_rates() is not rates:  # a leadership that has ended meanwhile has discarded its meters
        ranking, measurement = None, {}
    if ranking is not None:
        listed = (_ranked(state, client_id, reading) for client_id, reading in ranking.page.items())
        count, total, cost_us = len(ranking.page), ranking.total, 0.0
        measurement |= rate_fields(ranking.closed, "closed_")
    else:
        clients = [state.clients[client_id] for client_id in paginate(sorted(state.clients), query)]
        listed = ((client, _rates_of(source, client, has_rates=query.has_rates)) for client in clients)
        count, total, cost_us = len(clients), len(state.clients), len(state.clients) * SORT_US
    fields = identity(source, zone) | paging(query, count=count, total=total) | measurement
    yield Fragment(open_object(fields, "") + next_key("clients", ""), cost_us)
    pad = INDENT * 2
    writer = SubscriptionWriter(pad + INDENT * 3, source)
    entries = (_client(state, client, extra, writer, pad, has_subs=query.has_subs) for client, extra in listed)
    yield from array(entries, INDENT)
    yield Fragment(close_object(""), 0)


def client_fragments(
    source: MonitoringSource, state: State, client: Client, *, has_subs: bool, has_rates: bool = False
) -> Fragments:
    """Generate the JSON object of one client (O328)."""
    writer = SubscriptionWriter(INDENT * 3, source)
    return _client(state, client, _rates_of(source, client, has_rates=has_rates), writer, "", has_subs=has_subs)


def _measurement(source: MonitoringSource, rates: PublishRates) -> Fields:
    """Return the fields that say which publishes the rates cover."""
    return {"rates_span_s": round(rates.span_s(rates.now_ns()), 1), "is_partitioned": source.options().partitioning}


def _rates_of(source: MonitoringSource, client: Client, *, has_rates: bool) -> Fields:
    """Return a client's rates and totals. The leadership, and its meters, can end while a response is written."""
    rates = source.publish_rates() if has_rates else None
    return {} if rates is None else reading_fields(rates.read(client.client_id, rates.now_ns()))


def _ranked(state: State, client_id: str, reading: PublishReading) -> tuple[Client, Fields]:
    if client_id in state.clients:
        return state.clients[client_id], reading_fields(reading)
    return Client(client_id, b"", "", 0, 0, 0, 0), reading_fields(reading) | {"is_closed": True}


def _client(
    state: State, client: Client, extra: Fields, writer: SubscriptionWriter, pad: str, *, has_subs: bool
) -> Fragments:
    cost_us = CLIENT_US + (RATES_US if extra else 0)
    if not has_subs:
        yield Fragment(encode(_fields(client, len(client.subscription_ids)) | extra, pad), cost_us)
        return
    by_channel = yield from _by_channel(state, client, writer)
    number = sum(map(len, by_channel.values()))
    yield Fragment(open_object(_fields(client, number) | extra, pad), cost_us)
    if by_channel:
        inner = pad + INDENT
        separator = next_key("subscriptions", pad) + "{\n"
        for name in sorted(by_channel):
            yield Fragment(f"{separator}{inner}{INDENT}{encode(name)}: ", FIELD_US)
            yield from array(([writer.fragment(entry)] for entry in by_channel[name]), inner + INDENT)
            separator = ",\n"
        yield Fragment(close_object(inner), 0)
    yield Fragment(close_object(pad), 0)


def _by_channel(
    state: State, client: Client, writer: SubscriptionWriter
) -> Generator[Fragment, None, dict[str, list[Entry]]]:
    """Return the client's subscriptions by channel name, omitting those whose channel has just been deleted."""
    by_channel: dict[str, list[Entry]] = {}
    for entry in (yield from writer.look_up(state, sorted(client.subscription_ids))):
        channel = state.channels_by_id.get(entry.channel_id)
        if channel is not None:
            by_channel.setdefault(channel.name, []).append(entry)
    return by_channel


def _fields(client: Client, subs_count: int) -> Fields:
    return {"id": client.client_id, "hb_inbox": client.heartbeat_inbox, "subs_count": subs_count}
