"""Converts the NATS server's `/varz` document to metrics with the names of prometheus-nats-exporter. Pure."""

from collections.abc import Mapping
from typing import Final

from .exposition import Metric, MetricType, sample


def _gauge(key: str, help_text: str, unit: str) -> Metric:
    return Metric(MetricType.GAUGE, f"gnatsd_varz_{key}", help_text, ("server_id",), unit)


VARZ: Final = {
    key: _gauge(key, help_text, unit)
    for key, help_text, unit in (
        ("cpu", "CPU use of the NATS server, as a percentage of one core.", "percent"),
        ("mem", "Resident memory of the NATS server.", "bytes"),
        ("in_bytes", "Bytes that the NATS server has received.", "bytes"),
        ("in_msgs", "Messages that the NATS server has received.", "messages"),
        ("out_bytes", "Bytes that the NATS server has sent.", "bytes"),
        ("out_msgs", "Messages that the NATS server has sent.", "messages"),
        ("connections", "Open connections of the NATS server.", "connections"),
        ("subscriptions", "Subscriptions on the NATS server.", "subscriptions"),
        ("slow_consumers", "Connections that the NATS server has closed as slow consumers.", "connections"),
    )
}
"""The metrics by `/varz` key. Only those that dashboards use are included, and all are gauges, as in the exporter."""


def varz_lines(varz: Mapping[str, object]) -> str:
    """Format the metrics whose key has a numeric value in `varz`."""
    server_id = str(varz.get("server_id", ""))
    return "".join(
        f"{metric.head()}{sample(metric, (server_id,), value)}"
        for key, metric in VARZ.items()
        if isinstance(value := varz.get(key), int | float) and not isinstance(value, bool)
    )
