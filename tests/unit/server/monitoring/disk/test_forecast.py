"""The forecast of a volume, compared with a model that fills it second by second."""

import random

import pytest

from raft.space import SpaceLevel
from server.config.models.channel_limits import EffectiveLimits
from server.monitoring.disk.forecast import Demand, Outlook, SpaceLeft, ceiling, forecast, storage_cost
from server.monitoring.disk.growth import Trend
from server.storage.space.disk_watch import space_on
from store.files.volume import SIZELESS, Volume
from tests.unit.server.monitoring.disk_harness import MIB, GrowingNode

TOTAL = 512 * MIB
AGE_S = 10
"""For how long the model's channels have been receiving messages."""

Load = tuple[int, int, EffectiveLimits]
"""A channel's messages per second, their size, and its limits."""


def simulate(loads: list[Load], supply: SpaceLeft, cost: float, streams: int) -> tuple[int | None, int]:
    """Return the second in which the server's own rule refuses publishes, if any, and the free space that was used."""
    free, pages, second = supply.free_bytes, supply.free_page_bytes, 0
    counts = [rate * AGE_S for rate, _, _ in loads]
    while True:
        second, added = second + 1, 0
        for number, (rate, size, limits) in enumerate(loads):
            bounds = (limits.max_msgs, limits.max_bytes // size, limits.max_age_ns // 10**9 * rate)
            count = min(filter(None, (counts[number] + rate, *bounds)))
            added += round((count - counts[number]) * size * cost)
            counts[number] = count
        free, pages = free - streams - max(added - pages, 0), max(pages - added, 0)
        if supply.is_compacted and streams and free < supply.reserve_bytes:
            free, pages = free + pages, 0
        space = space_on(Volume(TOTAL, free), promised_bytes=0, reusable_bytes=pages, message_max_bytes=0)
        if space.level(SpaceLevel.OK) is not SpaceLevel.OK:
            return second, 0
        if not added and not streams:
            return None, supply.free_bytes - free


@pytest.mark.spec("O992")
def test_forecast_agrees_with_a_model() -> None:
    outlooks = set()
    for seed in range(120):
        pick = random.Random(seed).randint
        demand, loads = Demand(), []
        for _ in range(pick(1, 5)):
            rate, size = pick(100, 500), pick(1000, 3000)
            bounds = (pick(0, 1) * pick(AGE_S, 200) * unit for unit in (rate, rate * size, 10**9))
            loads.append((rate, size, limits := limits_of(*bounds)))
            trend = Trend(rate * size, rate * size, rate, AGE_S)
            demand.add(rate * size, ceiling(rate * size * AGE_S, rate * AGE_S, trend, limits).room_bytes)
        supply = SpaceLeft(pick(33, 300) * MIB, pick(0, 200) * MIB, Volume(TOTAL, 0).reserve_bytes, bool(pick(0, 1)))
        cost, streams = pick(10, 20) / 10, pick(0, 1) * pick(MIB // 2, 3 * MIB)
        found = forecast(supply, demand.on_disk(cost), streams)
        second, used = simulate(loads, supply, cost, streams)
        if second is None:
            assert (found.full_in_s, found.added_bytes) == (None, pytest.approx(used, abs=1000)), seed
        else:
            assert found.full_in_s == pytest.approx(second, abs=1, rel=0.03), seed
        outlooks.add(found.outlook)
    assert outlooks == {Outlook.FILLING, Outlook.LIMITED}


def limits_of(max_msgs: int = 0, max_bytes: int = 0, age_ns: int = 0) -> EffectiveLimits:
    return EffectiveLimits(max_subs=0, max_msgs=max_msgs, max_bytes=max_bytes, max_age_ns=age_ns, max_inactivity_ns=0)


def test_full_channel_grows_while_larger_messages_replace_smaller_ones() -> None:
    assert ceiling(1000, 100, Trend(40, 50, 1, None), limits_of(max_msgs=100)) == (4000, "max_msgs")


def test_channel_grows_after_a_burst_until_something_expires() -> None:
    limits = limits_of(age_ns=100 * 10**9)
    assert ceiling(MIB, 1000, Trend(10, 10, 1, 30), limits) == (700, "max_age")
    assert ceiling(MIB, 1000, Trend(10, 10, 1, None), limits) == (0, "max_age")


@pytest.mark.spec("O990", "O992")
def test_document_allows_for_overhead_free_pages_and_the_reserve() -> None:
    node = GrowingNode()
    node.run(3, orders=100)
    (volume,) = node.document(free_pages=100 * MIB, streams=50_000)["volumes"]
    parts = {name: size for name, size in volume["parts"].items() if size}
    assert parts == {"messages": 3_000_000, "store_overhead": 3_000_000, "free_pages": 100 * MIB, "journal": MIB}
    assert (volume["outlook"], volume["full_in_s"]) == ("filling", round(600 * MIB / 250_000))


@pytest.mark.spec("O992")
def test_limit_stops_the_growth() -> None:
    node = GrowingNode(max_msgs=5000)
    node.run(3, orders=100)
    assert node.document()["volumes"][0]["stops_at_bytes"] == 10_000_000 + MIB
    assert list(node.document()["channels"][0].values()) == ["orders", 3_000_000, 100_000, "max_msgs", 5_000_000, 20]
    node.run(2, orders=100)
    assert (node.document()["volumes"][0]["outlook"], node.rates()) == ("steady", {"orders": 0})


@pytest.mark.spec("O992")
def test_nothing_is_forecast_without_measurements() -> None:
    node = GrowingNode()
    documents = [node.document(), node.document(Volume(TOTAL, MIB))]
    node.run(2, orders=1)
    documents += [node.document(SIZELESS), node.document(streams=None)]
    assert [one["volumes"][0]["outlook"] for one in documents] == ["unknown", "full", "unknown", "unknown"]


@pytest.mark.spec("O1013")
def test_new_messages_cost_less_than_their_size_only_while_the_node_compresses():
    assert storage_cost(25 * MIB, 100 * MIB, compresses=True) == 0.25
    assert storage_cost(25 * MIB, 100 * MIB, compresses=False) == 1
