"""The Prometheus metric of each service's unfinished messages (O354). Pure."""

from itertools import islice
from typing import Final

from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from server.monitoring.unfinished import Services, doubt

from .channels import SAMPLE_US, SLICE_SIZE
from .exposition import Metric, MetricType, escaped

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
        if not counts:
            continue
        prefix = f'{UNFINISHED.name}{{channel="{escaped(channel)}",durable="'
        items = iter(counts.items())
        for _ in range(0, len(counts), SLICE_SIZE):
            lines = [f'{prefix}{escaped(name)}"}} {count}\n' for name, count in islice(items, SLICE_SIZE)]
            yield Fragment(head + "".join(lines), len(lines) * SAMPLE_US)
            head = ""
