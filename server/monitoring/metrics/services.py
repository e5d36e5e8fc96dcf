"""The Prometheus metric of each service's unfinished messages (O354). Pure."""

from typing import Final

from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from server.monitoring.unfinished import Services, doubt

from .exposition import Metric, MetricType, escaped

SAMPLE_US: Final = 2

# The label is not named `service`, because the Prometheus Operator gives every target a label with that name.
UNFINISHED: Final = Metric(
    MetricType.GAUGE,
    "stan_service_unfinished_messages",
    "Stored messages that the service (DURABLE or DURABLE:GROUP) has not acknowledged, whether sent or not."
    " Absent on a node that may be out of date.",
    ("channel", "durable"),
    "messages",
)


def service_metric_fragments(source: MonitoringSource) -> Fragments:
    state = source.state()
    if state is None or doubt(source):
        return
    services = Services(source, state)
    head = UNFINISHED.head()
    for channel in services.channel_names():
        counts = yield from services.count(channel)
        if source.state() is not state:  # a snapshot has replaced it, and its records are being freed
            return
        for name, count in counts.items():
            labels = f'channel="{escaped(channel)}",durable="{escaped(name)}"'
            yield Fragment(f"{head}{UNFINISHED.name}{{{labels}}} {count}\n", SAMPLE_US)
            head = ""
