"""Chooses a cluster's newest backup from the records of its nodes, and from what they remember (O1455). Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

CLOCK_SKEW_MAX_S: Final = 3600
"""A backup whose time is further ahead was made with a wrong clock. The console and the alert use the same value."""


@dataclass(frozen=True)
class ClusterBackup:
    """A backup that the nodes of a cluster remember, and pass on in their reports."""

    cluster: str
    """The tag of the cluster's genesis. A restore changes it, because later backups have other data (O1456)."""
    node: str
    """The ID of the node that was backed up. Empty for a standalone server."""
    time_s: int


def is_in_future(time_s: int, now_s: float) -> bool:
    return time_s > now_s + CLOCK_SKEW_MAX_S


def newest_backup(times_s: Iterable[int | None], now_s: float) -> int | None:
    """Return the newest time. One in the future would hide the others, so it counts only if there is no other."""
    recorded = [time_s for time_s in times_s if time_s is not None]
    plausible = [time_s for time_s in recorded if not is_in_future(time_s, now_s)]
    return max(plausible or recorded, default=None)


def choose_backup(
    cluster: str, recorded_s: Mapping[str, int], remembered: Iterable[ClusterBackup], now_s: float
) -> ClusterBackup | None:
    """Return the newest backup of `cluster`, given the times that its nodes now have in their own records, by node ID.

    A node's own record replaces what is remembered about it, so that its next backup corrects a wrong time.
    """
    backups = [ClusterBackup(cluster, node, time_s) for node, time_s in recorded_s.items()]
    backups += (one for one in remembered if one.cluster == cluster and one.node not in recorded_s)
    newest_s = newest_backup((one.time_s for one in backups if one.time_s > 0), now_s)
    return min((one for one in backups if one.time_s == newest_s), key=lambda one: one.node, default=None)
