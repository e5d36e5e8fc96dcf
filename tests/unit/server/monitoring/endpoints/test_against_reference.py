"""All streaming endpoints are compared with a slow reference, for states built from random logs."""

import random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from server.monitoring.endpoints.query import LIMIT_DEFAULT
from tests.support.monitoring.source import CLUSTERED
from tests.unit.server.monitoring import page_reference as reference
from tests.unit.server.monitoring.page_harness import odd, page, source_of, text_of
from tests.unit.store.random_log import RandomLog

logs = st.tuples(st.integers(0, 1 << 32), st.integers(0, 120))
queries = st.tuples(st.integers(0, 5), st.integers(1, 5), st.booleans())


def logged(seed: int, length: int):
    """Return a monitoring source for a node that has applied a random log."""
    log = RandomLog(random.Random(seed))
    log.extend(length)
    return source_of(log.machine.state)


@pytest.mark.spec("O325", "O330")
@pytest.mark.full
@settings(max_examples=150)
@given(logs, queries)
def test_channel_and_client_lists_match_the_reference(log, query):
    source = logged(*log)
    offset, limit, has_subs = query
    asked = f"offset={offset}&limit={limit}&subs={int(has_subs)}"
    channels = reference.channelsz(source, offset, limit, has_subs=has_subs)
    assert text_of(source, "channelsz", asked) == reference.text(channels)
    clients = reference.clientsz(source, offset, limit, has_subs=has_subs)
    assert text_of(source, "clientsz", asked) == reference.text(clients)


@pytest.mark.spec("O317", "O323", "O328", "O332")
@pytest.mark.slow
@settings(max_examples=75)
@example((77, 74))  # a resumed durable
@given(logs)
def test_single_entries_and_totals_match_the_reference(log):
    source = logged(*log)
    assert text_of(source, "serverz") == reference.text(reference.serverz(source))
    assert text_of(source, "storez") == reference.text(reference.storez(source))
    for subs, has_subs in (("", False), ("&subs=1", True)):
        for name in source.known.channels:
            expected = reference.channelz(source.known, name, has_subs=has_subs)
            assert text_of(source, "channelsz", f"channel={name}{subs}") == reference.text(expected)
        for client_id, client in source.known.clients.items():
            expected = reference.clientz(source.known, client, has_subs=has_subs)
            assert text_of(source, "clientsz", f"client={client_id}{subs}") == reference.text(expected)


@pytest.mark.spec("O321", "O334")
@pytest.mark.slow
@settings(max_examples=75)
@given(logs)
def test_subscription_count_of_serverz_is_the_sum_over_the_channels(log):
    source = logged(*log)
    channels = page(source, "channelsz", "subs=1").get("channels", [])
    counts = [page(source, "channelsz", f"channel={channel['name']}")["subs_count"] for channel in channels]
    assert counts == [channel["subs_count"] for channel in channels]
    assert counts == [len(channel.get("subscriptions", [])) for channel in channels]
    assert page(source, "serverz")["subscriptions"] == sum(counts)


@pytest.mark.spec("O324")
def test_names_that_need_escaping_match_the_reference():
    source = source_of(odd().state)
    source.process = CLUSTERED
    channels = reference.channelsz(source, 0, LIMIT_DEFAULT, has_subs=True)
    assert text_of(source, "channelsz", "subs=1") == reference.text(channels)
    names = reference.channelsz(source, 0, LIMIT_DEFAULT, has_subs=False)
    assert text_of(source, "channelsz") == reference.text(names)
    clients = reference.clientsz(source, 0, LIMIT_DEFAULT, has_subs=True)
    assert text_of(source, "clientsz", "subs=1") == reference.text(clients)
    assert text_of(source, "serverz") == reference.text(reference.serverz(source))
