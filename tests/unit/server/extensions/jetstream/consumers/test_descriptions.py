"""What the description of an existing consumer reveals."""

import pytest

from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.consumers.descriptions import adoption_counts, is_unused

HERE = DurablePosition(2, ((3, 3),))


@pytest.mark.spec("O1294")
@pytest.mark.parametrize(
    ("floor", "deliveries", "delivered", "pending", "counts"),
    [(0, 0, 0, 0, (2, 0)), (2, 2, 2, 0, (1, 1)), (5, 5, 5, 0, (0, 3)), (0, 0, 10, 0, (0, 8)), (0, 2, 12, 2, (2, 8))],
)
def test_adoption_counts_allow_for_a_replicated_consumer_without_acks(floor, deliveries, delivered, pending, counts):
    consumer = {"config": {}, "ack_floor": {"stream_seq": floor}, "num_ack_pending": pending}
    consumer["delivered"] = {"consumer_seq": deliveries, "stream_seq": delivered}
    assert adoption_counts(consumer, HERE, 1) == counts


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"max_deliver": -1, "max_waiting": 512}, True),
        ({"max_deliver": 3}, False),
        ({"flow_control": True}, False),
        ({"max_deliver": 3, "metadata": {"stan_state": "finished"}}, True),
    ],
)
def test_consumer_with_settings_of_its_own_is_not_replaced_unasked(config, expected):
    assert is_unused({"config": config, "delivered": {"consumer_seq": 0}}, [""]) is expected
