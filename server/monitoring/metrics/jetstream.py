"""Prometheus metrics of JetStream mirrors and sources. Pure."""

from collections.abc import Callable, Sequence
from typing import Final

from server.extensions.jetstream.status import MirrorOrSource
from server.monitoring.chunks import Fragment, Fragments
from server.protocol.copy_status import CopyStatus

from .exposition import Metric, MetricType, sample

_LABELS: Final = ("channel", "stream", "direction")

LAG: Final = Metric(
    MetricType.GAUGE,
    "stan_jetstream_lag_messages",
    "Messages that the mirror has not yet copied to its JetStream stream, or the source to its channel.",
    _LABELS,
    "messages",
)
UP: Final = Metric(
    MetricType.GAUGE,
    "stan_jetstream_up",
    "1 if the mirror or source is working, or 0 if it is not. The server log gives the reason.",
    _LABELS,
)
LOST: Final = Metric(
    MetricType.COUNTER,
    "stan_jetstream_lost_messages_total",
    "Messages that the mirror or source could not copy. The server log gives their sequences.",
    _LABELS,
    "messages",
)
_VALUES: Final[Sequence[tuple[Metric, Callable[[CopyStatus], int | None]]]] = (
    (LAG, lambda status: status.lag),
    (UP, lambda status: not status.trouble),
    (LOST, lambda status: status.lost),
)
METRICS: Final = tuple(metric for metric, _ in _VALUES)

_SAMPLE_US: Final = 3
"""Measured time to format one metric sample, in microseconds. It is used to decide when to yield to other work."""


def jetstream_fragments(members: Sequence[MirrorOrSource]) -> Fragments:
    """Generate the metrics of the given mirrors and sources, or nothing if there are none."""
    for metric, value_of in _VALUES if members else ():
        yield Fragment(metric.head(), 0)
        for link in members:
            status = link.copy_status()
            if (value := value_of(status)) is not None:
                yield Fragment(sample(metric, (status.channel, status.stream, status.direction), value), _SAMPLE_US)
