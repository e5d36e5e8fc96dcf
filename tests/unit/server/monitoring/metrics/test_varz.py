"""Covers server/monitoring/metrics/varz.py."""

import pytest

from server.monitoring.metrics.varz import VARZ, varz_lines
from tests.unit.server.monitoring.metrics_harness import read

KEYS = ("cpu", "mem", "in_bytes", "in_msgs", "out_bytes", "out_msgs", "connections", "subscriptions", "slow_consumers")
PAGE = {
    "server_id": "NCHILD",
    "server_name": "n",
    "version": "2.10.0",
    **{key: number for number, key in enumerate(KEYS, 1)},
    "cpu": 2.5,
    "routes": 17,
    "slow_consumer_stats": {"clients": 0},
}


def test_every_figure_is_shown_under_its_name():
    """Only the fields that dashboards use are exported, as gauges labelled with the NATS server's ID."""
    found = read(varz_lines(PAGE))
    assert list(found) == [f"gnatsd_varz_{key}" for key in KEYS]
    assert {family.kind for family in found.values()} == {"gauge"}
    assert {name: family.values("server_id") for name, family in found.items()} == {
        f"gnatsd_varz_{key}": {("NCHILD",): PAGE[key]} for key in KEYS
    }
    assert [metric.labels for metric in VARZ.values()] == [("server_id",)] * len(KEYS)


@pytest.mark.parametrize("value", ["7", None, True, [7], {"bytes": 7}])
def test_what_is_no_number_is_left_out(value):
    """The others are still shown."""
    assert list(VARZ) == list(KEYS)
    assert set(read(varz_lines(PAGE | {"mem": value}))) == {f"gnatsd_varz_{key}" for key in KEYS if key != "mem"}


def test_page_without_figures():
    """Nothing is made up."""
    assert varz_lines({}) == ""
    assert varz_lines({"server_id": "N", "in_bytes_total": 3}) == ""


def test_missing_id_is_an_empty_label():
    """As the exporter's labels are there on every sample."""
    assert read(varz_lines({"mem": 5}))["gnatsd_varz_mem"].values("server_id") == {("",): 5}


def test_id_is_escaped():
    """Whatever it is."""
    assert read(varz_lines({"mem": 5, "server_id": 'a"\n\\'}))["gnatsd_varz_mem"].labels() == {"server_id": 'a"\n\\'}
