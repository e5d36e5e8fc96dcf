"""Runs two loads alternately, in pairs, and reports each pair's ratios, so that background activity cancels out.

The ratio of a single pair still contains the noise of a few seconds, so the row lists every ratio. `nats_ratios` are
the ratios of the NATS server's CPU time: if both sides give it the same work, their spread shows the noise.
"""

import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from benchmarks.uniform_loads import Load, Row, Target, run_load
from tests.support.load_programs import settle

CHANNEL_INACTIVITY_S: Final = 1
"""An unused channel is deleted after this many seconds, so that the store files grow no more than the journals.

In a virtual machine, writing to memory that is new to the guest, or that it has returned to the host, was measured to
cost eight times the CPU per byte. A growing file is written to such memory.
"""

RECYCLING: Final = ("-mi", f"{CHANNEL_INACTIVITY_S}s")
"""Options of servers that delete the channels of earlier runs."""

FIGURES: Final = (
    *(
        "messages_per_s",
        "our_us_per_message",
        "nats_us_per_message",
        "total_us_per_message",
        "our_to_nats_cpu",
        "our_cores",
    ),
    *("all_us_per_message", "all_cores", "messages_per_cpu_s", "follower_to_leader_cpu", "generator_cores"),
)
"""The fields for which a row reports medians, if the runs have them."""

RATIOS: Final = {
    "rate_ratios": "messages_per_s",
    "cpu_ratios": "our_us_per_message",
    "nats_ratios": "nats_us_per_message",
    "total_ratios": "total_us_per_message",
}


@dataclass(frozen=True, slots=True)
class Side:
    """One side of a comparison: a load on a server. It uses `channel` if given, otherwise a new channel per run.

    `share` is the fraction of the pair's messages that this side gets. With equal counts, a slow side would take too
    long and a fast side would finish too soon to be measured.
    """

    name: str
    target: Target
    load: Load
    channel: str = ""
    share: float = 1.0


def compare(name: str, base: Side, other: Side, *, count: int, pairs: int, tag: str, is_recycling: bool = False) -> Row:
    """Return one row with the results of `other` and its ratios to `base`. The order within a pair alternates.

    With `is_recycling`, both servers have the options RECYCLING, and have deleted the last channel before each run.
    """
    runs: dict[str, list[Row]] = {base.name: [], other.name: []}
    for number in range(pairs):
        for side in (base, other) if number % 2 == 0 else (other, base):
            if is_recycling:
                time.sleep(CHANNEL_INACTIVITY_S)
                settle(*base.target.pids, *other.target.pids)
            channel = side.channel or f"{tag}.{side.name}.{number}"
            runs[side.name].append(run_load(side.target, side.load, channel, int(count * side.share)))
    return {"row": name, "base": base.name, "other": other.name, **ratios(runs[base.name], runs[other.name])}


def ratios(base: Sequence[Row], other: Sequence[Row]) -> Row:
    """Medians of `other` and of `base`, and the ratios of each pair of runs, other to base."""
    row: Row = {
        "messages": sum(run["messages"] for run in other),
        "redelivered": sum(run["redelivered"] for run in [*base, *other]),
        "errors": [run["errors"] for run in [*base, *other] if run["errors"]],
        "failed": sum(run["failed"] for run in [*base, *other]),
    }
    for prefix, runs in (("", other), ("base_", base)):
        row |= {f"{prefix}{key}": statistics.median(run[key] for run in runs) for key in FIGURES if key in runs[0]}
    for number, figures in enumerate(
        zip(*(sorted(run.get("followers_us_per_message", ())) for run in other), strict=True)
    ):
        row[f"follower{number + 1}_us_per_message"] = statistics.median(figures)
    for key, figure in RATIOS.items():
        if figure in base[0] and figure in other[0]:
            row[key] = [second[figure] / first[figure] for first, second in zip(base, other, strict=True)]
    return row
