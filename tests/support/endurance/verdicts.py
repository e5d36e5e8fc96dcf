"""The failure conditions of the endurance run. Each check returns a text for every violation. Pure.

The history checker keeps a record of every message. An hour has tens of millions, so this one keeps ranges instead.

Together with the waits and commands of `run.py`, these checks fail a run:

- At any time, if a reader gets a message twice without the redelivered flag, or stan.go gets an altered one. Also if a
  node, its NATS server or a client exits by itself, or a node logs a traceback, a fatal error or a stuck delivery.
- After an event, if publishing does not resume, an operator's command has no effect, a replay lacks a message, a
  rebooted node does not catch up by copying, or `stan-admin verify` rejects a backup.
- After a cycle, if a reader lacks an acknowledged message, `stan-admin status` lists an unexpected problem, or a store
  fits in memory. One durable is offline during most faults.
- At the end, if `stan-admin verify` rejects a node's data, the node that is never killed has not completed a scrub, a
  scrub has found damage or has stalled, or memory in use, descriptors or disk use keep growing.
"""

import itertools
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any, Final

from server.broker.delivery.watchdog import STUCK_TEXT
from store.lmdb.reading.scrub import ScrubPosition
from tests.support.checkers.ledger import Ledger, Numbers
from tests.support.servers.processes import Run

FATAL_LINE: Final = re.compile(rf"Traceback|\[FTL\]|^panic: |{STUCK_TEXT}")

EXPECTED_PROBLEM: Final = ("channel_full", "bulk")
"""The saturating publisher may fill its channel, and `status` rightly remembers that after the recovery."""

TOLERANCES: Final = {
    "used memory MiB": 12,
    "NATS memory MiB": 24,
    "descriptors": 1,
    "NATS descriptors": 5,
    "disk MiB": 24,
}
"""The rise from one quarter of a run to the next that is still noise.

A journal segment has 24 MiB, and up to ten clients move between the NATS servers.
"""

SAMPLES_MIN: Final = 12
"""The number of samples that a verdict on growth needs, which is three for each quarter."""

STORE_TO_MEMORY_MIN: Final = 3


class Checker:
    """What the clients have observed. `readers` names those who are owed each channel. A queue group is one reader."""

    def __init__(self, readers: Mapping[str, Sequence[str]]) -> None:
        self._readers = readers
        self._seen = defaultdict[tuple[str, str, str], Numbers](Numbers)

    def record(self, event: str, channel: str, reader: str, numbers: range) -> list[str]:
        """Record that messages were `acked` to their publisher, arrived `unmarked` or were `finished` by a reader.

        Returns the violations of R13 and R16: a message arrives without the redelivered flag at most once.
        """
        seen = self._seen[event, channel, reader]
        again, _ = seen.split(numbers)
        seen.add(numbers)
        if event == "unmarked" and again:
            return [f"unmarked duplicate: {reader} received {Numbers(again)} of {channel} again"]
        return []

    def acked(self) -> dict[str, int]:
        return {channel: len(self._seen["acked", channel, ""]) for channel in self._readers}

    def losses(self) -> list[str]:
        """Report the acked messages that a reader has not finished (R1, R10)."""
        found = []
        for channel, readers in self._readers.items():
            ledger = Ledger(owed=self._seen["acked", channel, ""])
            for reader in readers:
                lost = ledger.lost(self._seen["finished", channel, reader])
                if lost:
                    found.append(f"loss: {reader} lacks {len(lost)} messages ({lost}) of {channel}")
        return found


def exits(name: str, runs: Iterable[Run]) -> list[str]:
    unexpected = [run for run in runs if run.status is not None and not run.is_expected_end]
    return [f"exit: {name} exited by itself with status {run.status}" for run in unexpected]


def fatal_lines(name: str, lines: Iterable[str]) -> list[str]:
    return [f"log of {name}: {line}" for line in lines if FATAL_LINE.search(line)]


def whole_snapshots(name: str, lines: Iterable[str]) -> list[str]:
    return [f"whole snapshot: {name} logged {line}" for line in lines if "snapshot transfer started" in line]


def fits_in_memory(name: str, sample: Mapping[str, int], limit_mib: int) -> list[str]:
    """Report a store that is too small for the run's purpose, or that is cached outside its node's memory limit."""
    stored, cached = sample["stored MiB"], sample["cached MiB"]
    if stored >= STORE_TO_MEMORY_MIN * limit_mib and cached <= limit_mib:
        return []
    return [f"warm store: {name} stores {stored} MiB and has {cached} MiB cached, with a limit of {limit_mib} MiB"]


def problems(status: Sequence[Mapping[str, Any]]) -> list[str]:
    """Report how the output of `stan-admin status --json` differs from that of three healthy nodes."""
    roles = sorted(str(node["role"]) for node in status)
    found = [] if roles == ["follower", "follower", "leader"] else [f"status: the roles are {roles}"]
    for node in status:
        texts = [] if node["health"] == "ready" else [node["health"]]
        listed = [one for one in node["problems"] or () if (one["kind"], one["channel"]) != EXPECTED_PROBLEM]
        texts += [f"{one['kind']}: {one['place']}: {one['text']}" for one in listed]
        if node.get("scrub_findings"):
            texts.append("a scrub has found damage")
        found += [f"status of {node['node_id']}: {text}" for text in texts]
    return found


@dataclass(frozen=True, slots=True)
class ScrubState:
    """What a node has saved about its scrubs. `position` is None between passes."""

    position: ScrubPosition | None = None
    finished_ns: int = 0
    findings: int = 0


def scrub_faults(name: str, at_start: ScrubState, now: ScrubState) -> list[str]:
    """Report a scrub that has found damage, or is unfinished and has not advanced since the node's last start."""
    if now.findings:
        return [f"scrub: {name} has found {now.findings} damaged places"]
    if now.finished_ns > at_start.finished_ns or (now.finished_ns and now.position is None):
        return []
    if now.position in (None, ScrubPosition(), at_start.position):
        return [f"scrub: {name} has not advanced since its last start, and is at {now.position}"]
    return []


def growth(name: str, samples: Sequence[float], tolerance: float) -> list[str] | None:
    """Report a quantity that keeps growing. Returns None if there are too few samples to judge.

    The first quarter is ignored, because caches and channels fill during it. The minimum and the median must then both
    rise from each quarter to the next, which neither a peak nor a single step achieves.
    """
    count = len(samples)
    if count < SAMPLES_MIN:
        return None
    quarters = [samples[count * index // 4 : count * (index + 1) // 4] for index in (1, 2, 3)]
    rises = [level(late) - level(early) for early, late in itertools.pairwise(quarters) for level in (min, median)]
    if min(rises) <= tolerance:
        return []
    return [f"growth: {name} rose from " + " to ".join(f"{median(quarter):g}" for quarter in quarters)]
