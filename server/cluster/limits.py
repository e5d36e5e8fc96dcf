"""Detects nodes whose configured store limits differ from the leader's. Only the leader's take effect. Pure.

The Raft log records only the limits of earlier leaders, so each node reports a digest of the limits that it would apply
as leader.
"""

import json
import zlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from raft.membership import Member
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.config.units import quote
lazy from raft.peers.frame import NodeInfo

ALWAYS_IN_DIGEST: Final = frozenset(
    ("max_channels", "max_subs", "max_msgs", "max_bytes", "max_age_ns", "max_inactivity_ns")
)
"""The limits that are part of the digest even if they have their default values.

Other limits are included only if they are set. The previous release computes the same digest, and compares it.
"""


def digest_of(limits: StoreLimits) -> int:
    """Return a checksum of the limits. It does not depend on their order in the configuration, and is never 0."""
    values = {
        **_digest_fields(limits),
        "channels": {name: _digest_fields(channel) for name, channel in limits.channels.items()},
    }
    return zlib.crc32(json.dumps(values, sort_keys=True).encode()) or 1


def _digest_fields(limits: StoreLimits | ChannelLimits) -> dict[str, object]:
    chosen = limits.model_dump(exclude_defaults=True)
    return {name: value for name, value in limits.model_dump().items() if name in ALWAYS_IN_DIGEST or name in chosen}


def are_confirmed(own_digest: int, others: Sequence[int | None], *, was_reloaded: bool) -> bool:
    """Return whether the leader's limits replace the recorded settings of work queues (B478).

    `others` has the digest of each other member, or None if it is unreachable. After a reload in the leader's own term,
    the running members suffice. They must be a quorum, because an isolated leader cannot tell which ones are running.
    """
    agreeing = others.count(own_digest)
    unreachable = others.count(None)
    if agreeing + unreachable < len(others):
        return False
    return not unreachable or (was_reloaded and 1 + agreeing > unreachable)


def have_quorum(own_digest: int, others: Sequence[int | None]) -> bool:
    """Return whether a quorum of the members has the leader's limits, so that it may tighten a channel's (O984)."""
    return 2 * (others.count(own_digest) + 1) > len(others) + 1


def are_disputed(own_digest: int, others: Sequence[NodeInfo | None]) -> bool:
    """Return whether a running member may have a work queue that the leader's configuration lacks (B478).

    Without a quorum, the leader cannot rule that out. A queue that a quorum has configured is therefore never missed.
    """
    running = [info for info in others if info is not None]
    has_quorum = 2 * (len(running) + 1) > len(others) + 1
    return not has_quorum or any(info.settings_digest != own_digest and not info.yields_settings for info in running)


def limits_mismatch_warning(
    own_digest: int, members: Iterable[Member], peer_infos: Mapping[Member, NodeInfo]
) -> str | None:
    """Return the warning that a new leader logs if reachable members have different limits, or None if none has."""
    values = {member.node_id: peer_infos[member].settings_digest for member in members if member in peer_infos}
    others = sorted(node_id for node_id, digest in values.items() if digest not in (0, own_digest))
    if not others:
        return None
    return (
        f"this leader's limits differ from those of {', '.join(map(quote, others))}: is its configuration up to date? "
        "Its lower limits apply once a quorum has them, or when it is reloaded"
    )
