"""Generates the reference of metrics from the table that defines `/metrics`."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from server.monitoring.metrics.exposition import CONTENT_TYPE, Metric
from server.monitoring.metrics.prometheus import METRICS, SUBSCRIPTIONS

from .markdown import FaultError, code, codes, head, table

NAME: Final = "metrics.md"


@dataclass(frozen=True, slots=True)
class Group:
    """One section of the page. A metric belongs to the section with the longest matching prefix."""

    title: str
    prefixes: tuple[str, ...]
    text: str


GROUPS: Final = (
    Group(
        "Exporter-compatible metrics: server",
        ("nss_server_",),
        "Names and types match `prometheus-nats-exporter` 0.16, which declares some metrics as counters even though "
        "they can decrease.",
    ),
    Group(
        "Exporter-compatible metrics: channels and subscriptions",
        ("nss_chan_",),
        "Each queue member is reported as a separate subscription.",
    ),
    Group(
        "Exporter-compatible metrics: NATS server",
        ("gnatsd_varz_",),
        "These are the metrics that dashboards use. They are reported only with the embedded NATS server.",
    ),
    Group("The node", ("stan_",), "Counters reset to 0 when the process starts."),
    Group(
        "Channels and subscriptions",
        ("stan_channel_", "stan_subscription_", "stan_service_"),
        "All nodes report the same values, except that only the leader has a current count of the messages that "
        "online subscriptions have lost. A queue group is reported as one subscription.",
    ),
    Group("Delivery", ("stan_delivery_",), "Only the leader or a standalone server reports these metrics."),
    Group("Replication", ("stan_raft_",), "A standalone server also reports these metrics, as a cluster of one node."),
    Group("Catching up", ("stan_catch_up_",), "A node reports these metrics only while it copies missing messages."),
    Group("Journal, store and disk", ("stan_journal_", "stan_store_", "stan_disk_"), ""),
    Group(
        "Connection to NATS",
        ("stan_nats_",),
        "The `stan_nats_server_` metrics are reported only with the embedded NATS server.",
    ),
    Group(
        "The process",
        ("process_",),
        "These metrics do not include the embedded NATS server. A metric is omitted if the operating system does not "
        "provide its value.",
    ),
)

_INTRODUCTION: Final = f"""\
`GET /metrics` on the [monitoring port](endpoints.md) returns the metrics as {code(CONTENT_TYPE)}.
Add `?{SUBSCRIPTIONS}=0` to omit the per-subscription metrics.

Names that begin with `nss_` or `gnatsd_` match those of the separate exporter that the original requires, so existing
dashboards and alerts keep working when Prometheus scrapes this endpoint instead. All other names begin with `stan_` or
`process_`.
"""


def page(metrics: Sequence[Metric] = METRICS) -> str:
    """Render the page. Raises FaultError if a metric matches no section, or a section is empty."""
    members: dict[str, list[Metric]] = {group.title: [] for group in GROUPS}
    faults = []
    for metric in metrics:
        fitting = [(prefix, group) for group in GROUPS for prefix in group.prefixes if metric.name.startswith(prefix)]
        if fitting:
            members[max(fitting, key=lambda pair: len(pair[0]))[1].title].append(metric)
        else:
            faults.append(f"metrics: {metric.name} belongs to no group")
    faults += [f"metrics: group {title!r} has no metrics" for title, found in members.items() if not found]
    if faults:
        raise FaultError(faults)
    sections = [_section(group, members[group.title]) for group in GROUPS]
    return "\n".join((head("Metrics", "METRICS in server/monitoring/metrics/prometheus.py"), _INTRODUCTION, *sections))


def _section(group: Group, metrics: Sequence[Metric]) -> str:
    rows = [(code(one.name), str(one.kind), codes(one.labels), one.unit, one.help) for one in metrics]
    text = f"{group.text}\n\n" if group.text else ""
    return f"## {group.title}\n\n{text}{table(('name', 'type', 'labels', 'unit', 'meaning'), rows)}"
