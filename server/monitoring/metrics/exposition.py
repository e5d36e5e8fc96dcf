"""Writes metrics in the Prometheus text exposition format, version 0.0.4. Pure.

All samples of a metric must directly follow its `HELP` and `TYPE` lines.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

_ESCAPES: Final = {ord("\\"): r"\\", ord('"'): r"\"", ord("\n"): r"\n"}


class MetricType(StrEnum):
    """The metric types that appear in `TYPE` lines."""

    COUNTER = "counter"
    GAUGE = "gauge"
    SUMMARY = "summary"
    """A summary without quantiles, which has only the `_sum` and `_count` samples."""


@dataclass(frozen=True, slots=True)
class Metric:
    """The definition of a metric, used both for `/metrics` and for the generated reference."""

    kind: MetricType
    name: str
    help: str
    """The description for the `HELP` line. It must not contain line breaks or backslashes."""
    labels: tuple[str, ...] = ()
    unit: str = ""
    """The unit of the value; empty for flags, Raft terms, indexes and similar values."""

    def head(self) -> str:
        return f"# HELP {self.name} {self.help}\n# TYPE {self.name} {self.kind}\n"


@dataclass(frozen=True, slots=True)
class MetricReader[Stats]:
    """A single-sample metric, and the function that reads its value from a statistics object."""

    metric: Metric
    read: Callable[[Stats], float]


def format_metrics[Stats](readers: Iterable[MetricReader[Stats]], stats: Stats, *label_values: str) -> str:
    """Read each metric from `stats` and format it with its header. All samples get the same label values."""
    return "".join(
        f"{reader.metric.head()}{sample(reader.metric, label_values, reader.read(stats))}" for reader in readers
    )


def sample(metric: Metric, label_values: Sequence[str], value: float) -> str:
    return f"{metric.name}{labels_text(metric.labels, label_values)} {number(value)}\n"


def labels_text(names: Sequence[str], values: Sequence[str]) -> str:
    if not names:
        return ""
    pairs = ",".join(f'{name}="{escaped(value)}"' for name, value in zip(names, values, strict=True))
    return f"{{{pairs}}}"


def sample_prefix(metric: Metric, values: Sequence[str]) -> str:
    """Return the common start of a metric's sample lines, so that it is formatted only once.

    It has the metric's name, the leading labels with `values`, and the next label up to its opening quote.
    """
    known = "".join(
        f'{name}="{escaped(value)}",' for name, value in zip(metric.labels[: len(values)], values, strict=True)
    )
    return f'{metric.name}{{{known}{metric.labels[len(values)]}="'


def escaped(text: str) -> str:
    return text.translate(_ESCAPES) if "\\" in text or '"' in text or "\n" in text else text


def number(value: float) -> str:
    """Format a sample value. Booleans become 0 and 1."""
    return repr(int(value) if isinstance(value, bool) else value)
