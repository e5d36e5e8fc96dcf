"""An operator makes a subscription or queue group skip one message."""

import pytest

from server.config.models.model import StoreLimits
from tests.support.leader.data_requests import ask, refusal
from tests.support.leader.harness import leading

SKIP = "change.messages.skip"


@pytest.mark.spec("O856")
@pytest.mark.parametrize("max_deliveries", [0, 5])
@pytest.mark.parametrize("is_online", [True, False])
@pytest.mark.parametrize("group", ["", "g"])
def test_skip_affects_only_the_named_message(group, is_online, max_deliveries):
    with leading(allow_data_requests=True, limits=StoreLimits(max_deliveries=max_deliveries)) as leader:
        me, options = leader.client(), {"durable": "d", "group": group, "max_in_flight": 3}
        record = me.subscribe("foo", "in", **options)
        me.publish("foo", 6)
        me.publish("bar")
        me.ack(record, 3)
        leader.loop.move(0.1)
        assert leader.seqs("in") == [1, 2, 3, 4]
        if not is_online:
            me.end("subclose", "foo", "in")
        target = {"channel": "foo", "consumer": record.subscription_id}
        assert ask(leader, SKIP, **target, sequence=2)["group"] == group
        for seq in (0, 2, 3, 6):
            assert "is not pending" in refusal(leader, SKIP, **target, sequence=seq)
        assert "has no consumer" in refusal(leader, SKIP, **target | {"channel": "bar"}, sequence=1)
        if is_online:
            assert leader.seqs("in") == [5]
            me.end("subclose", "foo", "in")
        me.subscribe("foo", "again", **options)
        assert [message.sequence for message in leader.received("again")] == [1, 4, 5]


@pytest.mark.spec("O856")
@pytest.mark.parametrize("wait_s", [0.1, 2])
@pytest.mark.parametrize("group", ["", "g"])
def test_skipping_a_suspected_poison_message_lets_delivery_continue(group, wait_s):
    with leading(allow_data_requests=True, limits=StoreLimits(max_deliveries=5)) as leader:
        me, options = leader.client(), {"durable": "d", "group": group, "max_in_flight": 1}
        key = me.subscribe("foo", "in", **options).subscription_id
        me.publish("foo", 2)
        for _ in range(2):
            me.end("subclose", "foo", "in")
            me.subscribe("foo", "in", **options)
        leader.loop.move(wait_s)
        leader.take("in")
        ask(leader, SKIP, channel="foo", consumer=key, sequence=1)
        leader.loop.move(2)
        assert leader.seqs("in") == [2]
