"""The console's views of a consumer's pending messages and of a channel's messages."""

from unittest.mock import Mock

import pytest

from server.config.models.model import Options
from server.monitoring.console.details import DETAILS, MESSAGES, ROWS_MAX
from server.monitoring.metrics.channels import channel_metric_fragments
from store.errors import NotLoadedError
from tests.support.leader.harness import damage, leading
from tests.support.leader.monitored_leader import read, source_of


@pytest.mark.spec("O853")
@pytest.mark.parametrize("group", ["", "g"])
def test_pending_messages_are_listed_with_ages_only_on_the_leader(group):
    with leading(hb_interval_ns=10**18) as leader:
        me, source = leader.client(), source_of(leader)
        record = me.subscribe("foo", "in", group=group, max_in_flight=200, ack_wait_s=500)
        leader.loop.move(0.5)
        for _ in range(120):
            me.publish("foo")
            me.ack(record, 2)
            leader.loop.move(1)
        query = f"consumer={record.subscription_id}"
        shown = read(source, DETAILS, query)["consumer"]
        assert (shown["pending_count"], shown["members"][0]["pending"]) == (119, 119)
        assert [one["key"] for one in shown["pending"]] == [1, *range(3, ROWS_MAX + 2)]
        assert all(0.5 < one["age_s"] / (121 - one["key"]) <= 1 for one in shown["pending"])
        fragments = channel_metric_fragments(
            source.known, source.served, server_id="", role="", has_subscriptions=True, has_counters=True
        )
        (sample,) = (text for text, _ in fragments if text.startswith("stan_subscription_oldest_pending_age"))
        assert sample.endswith(" 119\n")
        source.served = {}
        assert read(source, DETAILS, query)["consumer"]["pending"][0]["age_s"] is None
        assert "error" in read(source, DETAILS, "consumer=99")


@pytest.mark.spec("O854")
def test_messages_are_listed_from_any_start_with_payloads_only_if_enabled():
    with leading() as leader:
        leader.client().publish("foo", 12)
        source = source_of(leader)
        assert {one["data"] for one in read(source, MESSAGES)["messages"]} == {None}
        source.current = Options(console_payloads=True)
        assert {one["data"] for one in read(source, MESSAGES)["messages"]} == {"ZGF0YQ=="}
        starts = {"": [11, 12], "seq=12": [12], "seq=-1": [1, 2], "time_ms=1": [1, 2], f"time_ms={'9' * 20}": []}
        for query, seqs in starts.items():
            assert [one["seq"] for one in read(source, MESSAGES, f"count=2&{query}")["messages"]] == seqs
        damage(leader)
        assert "error" in read(source, MESSAGES, "seq=1")
        source.opened = Mock(state=source.known)
        source.opened.reads.read_messages.side_effect = NotLoadedError(Mock())
        assert read(source, MESSAGES) == {"messages": [], "is_loading": True}
