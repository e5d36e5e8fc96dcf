"""Prometheus metrics of JetStream mirrors and sources. Pure."""

from collections.abc import Sequence
from typing import Final

from server.extensions.jetstream.status import MirrorOrSource
from server.monitoring.chunks import Fragment, Fragments

from .exposition import Metric, MetricType, sample

_LABELS: Final = ("channel", "stream", "direction")

LAG: Final = Metric(
    MetricType.GAUGE,
    "stan_jetstream_lag_messages",
    "Messages of the channel not yet mirrored to its JetStream stream.",
    _LABELS,
    "messages",
)
UP: Final = Metric(
    MetricType.GAUGE,
    "stan_jetstream_up",
    "1 if the mirror or source is working, or 0 if it is not. The server log gives the reason.",
    _LABELS,
)
METRICS: Final = (LAG, UP)

_SAMPLE_US: Final = 3
"""Measured time to format one metric sample, in microseconds. It is used to decide when to yield to other work."""


def jetstream_fragments(members: Sequence[MirrorOrSource]) -> Fragments:
    """Generate the lag and status metrics of the given mirrors and sources, or nothing if there are none."""
    for metric in METRICS if members else ():
        yield Fragment(metric.head(), 0)
        for link in members:
            status = link.copy_status()
            value = status.lag if metric is LAG else not status.trouble
            if value is not None:
                yield Fragment(sample(metric, (status.channel, status.stream, status.direction), value), _SAMPLE_US)
