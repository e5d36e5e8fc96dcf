"""A predicted reservation never exceeds what JetStream would charge."""

import pytest

from server.errors import ServerError
from server.extensions.jetstream.client.reservations import reservations


def usage(limit: int = -1, reserved: int = 0, per_stream: int = -1) -> dict:
    return {"reserved_storage": reserved, "limits": {"max_storage": limit, "storage_max_stream_bytes": per_stream}}


def predicted(account: dict, replicas: int = 1, version: str = "2.15.1", server: int | None = None) -> list:
    config = {"storage": "file", "max_bytes": 10, "num_replicas": replicas, "metadata": {"_nats.ver": version}}
    return [(one.free, one.needed) for one in reservations(account, config, 30, server)]


def test_each_known_limit_is_charged_for_the_growth():
    assert predicted(usage()) == []
    assert predicted(usage(100, reserved=40), server=70) == [(60, 20), (30, 20)]


def test_replicas_count_only_where_nats_counts_them():
    assert predicted(usage(100), replicas=3) == [(100, 80)]
    assert predicted(usage(100), replicas=3, version="2.14.0") == [(100, 20)]
    assert predicted(usage(0) | {"tiers": {"R1": usage(5), "R3": usage(100)}}, replicas=3) == [(100, 20)]


def test_overflowed_reservation_of_nats_2_10_is_ignored():
    assert predicted(usage(100, reserved=2**64 - 2), version="") == [(100, 20)]


def test_limit_per_stream_is_refused_with_its_value():
    assert predicted(usage(per_stream=30)) == []
    with pytest.raises(ServerError, match="at most 29 bytes per stream"):
        predicted(usage(per_stream=29))
