"""The invariants of the leader's channel registry, and of the limits in effect."""

from math import inf

from server.broker.channels import Channels
from server.broker.limits.in_effect import LimitsInEffect, LimitState
from server.broker.limits.protection import REMOVING_LIMITS
from server.config.models.channel_limits import EffectiveLimits


def check_channels(channels: Channels) -> None:
    names = channels.by_name.keys()
    assert len(channels.by_folded_name) == len(names), "the folded names differ from the names"
    for name, live in channels.by_name.items():
        assert channels.by_folded_name.get(name.lower()) == name, f"{name} lacks its folded name"
        assert live.channel_id < channels._next_id, f"the ID of {name} would be used again"
    assert names >= channels.frozen, "an unknown channel is frozen"
    assert names == channels.limits._limits.keys(), "the channels differ from those that have limits"
    _check_limits(channels.limits)


def _check_limits(limits: LimitsInEffect) -> None:
    disputed = {name for name in limits.overridden if limits.state_of(name) is LimitState.DISPUTED}
    assert limits._disputed == disputed, "the index of the disputed channels is wrong"
    for name in limits.endangered:
        assert limits.state_of(name) is LimitState.AWAITING_CONFIRMATION, f"{name} is endangered, but not protected"

    for name, override in limits._overrides.items():
        assert name in limits._limits, f"{name} is protected, but has no limits"
        assert override.state is not LimitState.OWN, f"{name} is protected, but has this node's limits"
        earlier = override.earlier
        is_queue = override.state is LimitState.AWAITING_CONFIRMATION
        assert isinstance(earlier, EffectiveLimits) == is_queue, f"{name} has the wrong kind of earlier limits"
        if is_queue:
            continue
        for key in REMOVING_LIMITS:
            source = earlier.by_leader if key.endswith("_ns") else earlier
            if source is not None:
                in_effect = getattr(limits.of(name), key) or inf
                assert in_effect >= (getattr(source, key) or inf), f"{key} of {name} is lowered without a quorum"
