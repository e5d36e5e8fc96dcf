"""Decides whether a connection uses NATS queue groups to exclude late copies of requests (B457, O766).

A NATS server matches each message once. A second copy can therefore only arrive through another NATS server, and a
connection that always returns to the same one needs no queue groups, unless another process takes over its work.
"""

import logging
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from server.config.nats_urls import QueueGroupMode

CLUSTER_NAME_SINCE: Final = (2, 2, 0)
"""The first NATS version that tells its clients that it is in a cluster."""

LEAF_BUG_SINCE: Final = (2, 2, 0)
LEAF_BUG_FIXED: Final = (2, 10, 25)
"""From `LEAF_BUG_SINCE` until this version, a leaf node checks "subject queue" against the subjects that its hub
allows. The check fails unless the allowed subject ends with a wildcard, and the hub never learns of the subscription.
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
        version = tuple(map(int, re.findall(r"\d{1,9}", str(info.get("version")))[:3]))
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
