"""The measured growth of channels and streams."""

import pytest

from server.monitoring.disk.growth import StreamGrowth
from tests.unit.server.monitoring.disk_harness import MIB, GrowingNode


@pytest.mark.spec("O991")
def test_growth_is_unknown_at_first_and_then_covers_the_last_minute() -> None:
    node = GrowingNode()
    node.run(1, idle=9000, slow=1, fast=60)
    assert set(node.rates().values()) == {None}
    node.run(9, slow=1, fast=60)
    assert list(node.rates().items()) == [("fast", 60_000), ("slow", 1000), ("idle", 0)]
    node.run(5)
    assert node.rates()["fast"] == 10_000
    node.run(1)
    assert set(node.rates().values()) == {0}


@pytest.mark.spec("O991")
@pytest.mark.parametrize("limits", [{}, {"max_bytes": 900 * MIB}, {"remove_acked": True}, {"max_age_ns": 10**15}])
@pytest.mark.parametrize("kept", [0, 1000])
def test_purge_does_not_hide_the_growth(limits: dict[str, int], kept: int) -> None:
    node = GrowingNode(**limits)
    node.publish("orders", 500_000)
    node.run(3, orders=5)
    node.remove("orders", node.state.channels["orders"].count - kept)
    node.run(1, orders=5)
    assert node.rates() == {"orders": 5000}


@pytest.mark.spec("O991")
def test_recreated_channel_does_not_inherit_the_samples() -> None:
    node = GrowingNode()
    node.run(7, orders=5000)
    del node.state.channels["orders"]
    node.publish("orders", 60)
    assert node.rates() == {"orders": None}
    node.run(1)
    assert node.rates() == {"orders": 1000}


@pytest.mark.parametrize("acked", [4, 10, 15])
def test_work_queue_grows_by_what_is_not_acknowledged(acked: int) -> None:
    node = GrowingNode(remove_acked=True)
    node.publish("jobs", 10_000)
    for _ in range(4):
        node.remove("jobs", 10 * acked)
        node.run(1, jobs=10)
    assert node.rates() == {"jobs": (10 - acked) * 1000}


def test_many_channels_are_sampled_in_slices() -> None:
    node = GrowingNode()
    node.run(2, **{f"c{number}": number for number in range(1200)})
    assert len(list(node.growth.sample(30))) > 10
    assert list(node.rates()) == [f"c{number}" for number in range(1199, 199, -1)]


def test_streams_are_measured_again_after_a_purge() -> None:
    streams, rates = StreamGrowth(), []
    for now_s, size in enumerate((100, 102, 1, 4)):
        streams.sample(now_s, size * MIB)
        rates.append(streams.bytes_per_s)
    assert rates == [None, 2 * MIB, None, 3 * MIB]
