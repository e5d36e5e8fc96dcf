"""A stored message that exceeds a lowered max_payload makes its consumers wait."""

from unittest.mock import patch

import pytest

from server.broker.delivery.context import DeliveryContext
from server.broker.requests.administration import Administration
from server.config.models.model import StoreLimits
from server.protocol.data_api import Requester
from store.entries.operations import Expire
from tests.support.leader.harness import MAX_PAYLOAD, leading
from tests.unit.server.monitoring.watcher_harness import Watcher

pytestmark = pytest.mark.spec("B97")

NEVER_NS = 10**18
CONSUMERS = [{}, {"durable": "d"}, {"durable": "d", "group": "g"}]
LIMITS = [StoreLimits(), StoreLimits(max_deliveries=1, dead_letters="dead"), StoreLimits(single_active=True)]


def set_max_payload(leader, size):
    leader.nats.max_payload = size
    leader.leadership.on_connected()
    leader.loop.move(0.5)


def with_large_second_message(leader):
    me = leader.client()
    for size in (10, 900, 20):
        me.publish("foo", 1, b"x" * size)
    return me


def waiting(leader, names):
    me = with_large_second_message(leader)
    set_max_payload(leader, 800)
    record = me.subscribe("foo", "in", ack_wait_s=5, **names)
    assert leader.seqs("in") == [1]
    me.ack(record, 1)
    leader.loop.move(0.1)
    return me, record


@pytest.mark.parametrize("limits", LIMITS)
@pytest.mark.parametrize("names", CONSUMERS)
def test_a_consumer_waits_without_reading_and_resumes_in_order(names, limits, caplog):
    with leading(limits=limits, hb_interval_ns=NEVER_NS) as leader:
        waiting(leader, names)
        with patch.object(DeliveryContext, "read", side_effect=AssertionError):
            leader.loop.move(60)
        assert leader.seqs("in") == []
        (line,) = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
        assert "channel=foo seq=2" in line

        set_max_payload(leader, MAX_PAYLOAD)
        leader.loop.move(1)
        assert leader.seqs("in") == ["2r1", 3]
        assert "dead" not in leader.store.state.channels


@pytest.mark.parametrize("names", CONSUMERS)
def test_status_names_the_message_and_a_skip_gets_past_it(names):
    with leading(hb_interval_ns=NEVER_NS) as leader:
        _, record = waiting(leader, names)
        key = record.group_id or record.subscription_id
        (problem,) = Watcher(leader, StoreLimits()).problems()
        assert (problem.kind, problem.severity) == ("stuck", "error")
        assert "message 2, which needs a max_payload of" in problem.text
        assert f"messages skip foo 2 --consumer={key}" in problem.advice

        components = leader.leadership.components
        admin = Administration(components.clients, components.subscriptions)
        admin.skip(admin.holder("foo", key, 2), 2, Requester(), lambda _: None)
        leader.loop.run()
        assert leader.seqs("in") == [3]


@pytest.mark.parametrize("names", CONSUMERS)
def test_a_purge_ends_the_wait(names):
    with leading(hb_interval_ns=NEVER_NS) as leader:
        waiting(leader, names)
        leader.leadership.components.batches.add(Expire(leader.channel("foo").channel_id, 3))
        leader.loop.move(1.1)
        assert leader.seqs("in") == [3]


@pytest.mark.parametrize("names", CONSUMERS)
def test_a_redelivery_waits_too_and_others_are_served(names):
    with leading(hb_interval_ns=NEVER_NS) as leader:
        me = with_large_second_message(leader)
        record = me.subscribe("foo", "in", ack_wait_s=5, **names)
        assert leader.seqs("in") == [1, 2, 3]
        me.ack(record, 1, 3)
        set_max_payload(leader, 800)
        leader.loop.move(6)

        me.subscribe("foo", "other", start=0)
        me.publish("foo")
        assert (leader.seqs("in"), leader.seqs("other")) == ([], [4])
        set_max_payload(leader, MAX_PAYLOAD)
        leader.loop.move(1)
        assert leader.seqs("in") == ["2r1", 4]


@pytest.mark.parametrize("limits", LIMITS)
@pytest.mark.parametrize("names", CONSUMERS[1:])
def test_a_durable_that_resumes_still_waits(names, limits):
    with leading(limits=limits, hb_interval_ns=NEVER_NS) as leader:
        me, _ = waiting(leader, names)
        for _ in range(4):
            me.end("subclose", "foo", "in")
            me.subscribe("foo", "in", ack_wait_s=5, **names)
            leader.loop.move(11)
        assert leader.seqs("in") == []
        set_max_payload(leader, MAX_PAYLOAD)
        leader.loop.move(1)
        assert leader.seqs("in") == ["2r1", 3]


@pytest.mark.spec("B97")
@pytest.mark.parametrize("names", CONSUMERS)
def test_delivery_resumes_after_a_late_ack_of_the_oversized_message(names):
    with leading(hb_interval_ns=NEVER_NS) as leader:
        me = with_large_second_message(leader)
        response = me.subscribe("foo", "in", ack_wait_s=5, **names)
        assert leader.seqs("in") == [1, 2, 3]
        me.ack(response, 1, 3)
        set_max_payload(leader, 800)
        leader.loop.move(6)

        me.ack(response, 2)
        me.publish("foo")
        leader.loop.move(4)
        assert leader.seqs("in") == [4]
