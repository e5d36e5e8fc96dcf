"""Decides whether a connection uses NATS queue groups to exclude late copies of requests (B457, O766).

A request that one leader has served may still be in transit between NATS servers, and reach the next leader too.
Subscribing in a new queue group prevents that, because the group receives only messages published after its creation.
This is unnecessary if the connection always uses the same NATS server and no other process takes over its work.
"""

import logging
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from server.config.nats_urls import QueueGroupMode

CLUSTER_NAME_SINCE: Final = (2, 2, 0)
"""The first NATS version that tells clients whether it is clustered. An older server is assumed to be."""

LEAF_BUG_SINCE: Final = (2, 2, 0)
LEAF_BUG_FIXED: Final = (2, 10, 25)
"""The NATS version that fixes a bug: a leaf node did not pass queue subscriptions to a hub that restricts subjects.

The leaf node matched "subject queue" against the allowed subjects, which failed unless they ended with a wildcard.
"""

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class QueueGroups:
    """Whether one connection subscribes through queue groups."""

    mode: QueueGroupMode
    """The value of `nats_queue_groups`. `auto` becomes `always` once a reconnect could reach another NATS server."""
    _has_warned: bool = False

    @property
    def are_used(self) -> bool:
        return self.mode == "always"

    def connected(self, info: Mapping[str, Any], *, url_count: int, is_embedded: bool) -> None:
        """Decide from a NATS server's INFO whether queue groups are needed. Call this before subscribing there."""
        version = version_of(info)
        # A leaf node that is not in a cluster reports its own name as that of its cluster.
        is_clustered = info.get("connect_urls") or info.get("cluster") not in (None, info.get("server_name"))
        if self.mode == "auto" and not is_embedded and (url_count > 1 or is_clustered or version < CLUSTER_NAME_SINCE):
            self.mode = "always"
        if self.are_used and LEAF_BUG_SINCE <= version < LEAF_BUG_FIXED and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "NATS %s does not pass queue subscriptions from a leaf node to a hub that restricts its subjects. "
                "If clients reach this server through a leaf node, upgrade NATS to 2.10.25 or later, "
                'or set nats_queue_groups: "never"',
                info["version"],
            )


def version_of(info: Mapping[str, Any]) -> tuple[int, ...]:
    """Return the version numbers in a NATS server's INFO."""
    return tuple(map(int, re.findall(r"\d{1,9}", str(info.get("version")))[:3]))
