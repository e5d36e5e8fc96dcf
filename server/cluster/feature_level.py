"""Decides which log operations a leader may propose, so that it never writes one that stops a member (O690-O695). Pure.

Each operation requires a feature level, and each node announces the highest level that it can apply. Rules:

- A level comes into effect when every member is reachable and announces it, as does every other reachable node, which
  may be joining. An earlier announcement does not count, because a node that is down may come back rolled back.
- Nothing is written when a level comes into effect, so until its first use it is withdrawn as soon as a node is down or
  rolled back. This differs from etcd, which records its cluster version at once, and so ends the chance to roll back.
- A level that was used stays in effect. From then on, a node that announces a lower one is treated as unreachable.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from raft.membership import Member
from server.config.units import quote
from store.entries.operations import FEATURE_LEVEL, UNRECORDED_LEVEL

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class FeatureLevel:
    """One node's view of the feature level of its cluster."""

    applied: Callable[[], int]
    """Returns the highest level whose use the replicated state records, or 0."""
    announced: Callable[[], Mapping[Member, int]] = dict
    """Returns the level of every other member and reachable node. It is 0 for one that is down or announces none."""
    is_cluster_group: bool = False
    _claimed: int = 0
    """The highest level that this leader has decided to use. The operation may not be applied yet."""
    _logged: str = ""

    @property
    def used(self) -> int:
        """The level that every node must announce, because an operation has needed it, or 0."""
        level = max(self.applied(), self._claimed)
        return level if level > UNRECORDED_LEVEL else 0  # the releases up to that level announce none

    @property
    def in_effect(self) -> int:
        """The highest level of the operations that may be proposed now."""
        return max(self._certain, min((FEATURE_LEVEL, *self.announced().values())))

    @property
    def _certain(self) -> int:
        """The level of every node that can receive entries, whatever it announces.

        The hellos of levels 1 and 2 are identical, but level 1 does not know the subjects of a cluster group.
        """
        return max(self.used, 2 if self.is_cluster_group else 1)

    def awaited(self, level: int = FEATURE_LEVEL) -> list[str]:
        """Return the IDs of the nodes that keep `level` from coming into effect."""
        if level <= self._certain:
            return []
        return sorted({member.node_id for member, announced in self.announced().items() if announced < level})

    def accepts(self, announced: int) -> bool:
        """Return whether a node that announces this level, or 0 for none, may take part in the cluster."""
        return announced >= self.used

    def claim(self, level: int) -> str:
        """Keep `level` in effect for an operation that the leader will propose, and return "".

        If the level is not in effect, return a text that says what it is waiting for.
        """
        if level == 1:
            return ""  # every node has this level, and every entry with messages claims it
        awaited = self.awaited(level)
        if not awaited:
            self._claimed = max(self._claimed, level)
            return ""
        nodes = ", ".join(map(quote, awaited))
        text = f"feature level {level} is not in effect: waiting for {nodes} to be upgraded and reachable"
        if text != self._logged:
            self._logged = text
            logger.info("%s", text)  # not a warning: mirrors ask during every upgrade, and work without it
        return text

    def end_leadership(self) -> None:
        """Drop the claims. The operations that are committed will raise the level of the replicated state."""
        self._claimed = 0
