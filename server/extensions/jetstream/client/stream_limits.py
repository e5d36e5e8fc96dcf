"""Derives the limits of a stream from those of its channel, and applies them.

The stream's metadata lists the limits that this server last set. A limit that differs from that list was edited by the
user, and is left alone.

JetStream reserves a stream's `max_bytes` in full, and counts more bytes for a message than the channel does. A stream
therefore has none, and is purged instead, unless it must refuse publishes or its account requires a limit.
"""

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from server.config.models.channel_limits import EffectiveLimits
from server.config.units import format_duration
from server.extensions.jetstream.client.api import (
    JetStream,
    JetStreamError,
)
from server.extensions.jetstream.client.streams import (
    DISCARD_KEY,
    Info,
    channel_of,
    is_released,
    metadata_of,
    nats_version,
    update,
    with_metadata,
)

logger = logging.getLogger(__name__)

REQUIRED_KEY: Final = "stan.max_bytes_required"
"""The metadata key of a stream whose account requires `max_bytes`."""

EARLY_MAX_BYTES: Final = 64 * 1024 * 1024
"""The largest `max_bytes` that a refusing stream reserves at once, because a burst could exceed it between checks."""

MESSAGE_MIN_BYTES: Final = 16
"""The least that a channel counts for a message."""
OVERHEAD_MAX_BYTES: Final = 300
"""An upper estimate of the bytes that a stream counts for a mirrored message in addition to the channel's."""

MAX_AGE_MIN_NS: Final = 100_000_000
"""The smallest `max_age` that JetStream accepts."""

# JetStream's error codes.
INSUFFICIENT_STORAGE: Final = 10047
INVALID_CONFIGURATION: Final = 10052
MAX_BYTES_REQUIRED: Final = 10113
MAX_BYTES_EXCEEDED: Final = 10122
RESERVATION_REFUSED: Final = (INSUFFICIENT_STORAGE, MAX_BYTES_EXCEEDED)


def wanted_limits(config: Info, limits: EffectiveLimits, *, takes_publishes: bool = False) -> Info:
    """Return the limits for a stream with `config`. `takes_publishes` means that it has replaced its channel."""
    max_bytes = -1
    if REQUIRED_KEY in metadata_of(config):
        max_bytes = max(config["max_bytes"], _required_bytes(limits))
    if not limits.refuse_when_full:
        max_age = limits.max_age_ns and max(limits.max_age_ns, MAX_AGE_MIN_NS)
        return {"discard": "old", "max_msgs": limits.max_msgs or -1, "max_bytes": max_bytes, "max_age": max_age}

    if takes_publishes and (config["discard"] == "new" or is_managed(config, "discard")):
        max_bytes = limits.max_bytes or max_bytes
        return {"discard": "new", "max_msgs": limits.max_msgs or -1, "max_bytes": max_bytes, "max_age": 0}
    # A limit would evict jobs that the channel still has, or refuse those that it has accepted.
    return {"discard": "old", "max_msgs": -1, "max_bytes": max_bytes, "max_age": 0}


def _required_bytes(limits: EffectiveLimits) -> int:
    """Return `max_bytes` for an account that requires it: enough for a channel full of the smallest messages."""
    count = limits.max_bytes // MESSAGE_MIN_BYTES
    overhead = OVERHEAD_MAX_BYTES * min(count, limits.max_msgs or count)
    return limits.max_bytes + overhead


def with_limits(config: Info, limits: Info) -> Info:
    applied = {f"stan.{key}": str(value) for key, value in limits.items()}
    result = with_metadata(config, applied) | limits
    if 0 < result["max_age"] < result.get("duplicate_window", 0):  # which JetStream would refuse
        result["duplicate_window"] = result["max_age"]
    return result


def is_managed(config: Info, key: str) -> bool:
    """Return whether the limit or discard policy `key` of a stream has the value that this server last set."""
    if key == "discard":
        return not is_released(config) and metadata_of(config).get(DISCARD_KEY, "old") == config[key]
    return metadata_of(config).get(f"stan.{key}") == str(config[key])


def is_purged(config: Info, channel: str) -> bool:
    """Return False for a stream that is not the channel's own, or that has been handed over to the operator."""
    if channel_of(config) != channel or config["retention"] != "limits":
        return False
    would_stay_full = config["discard"] == "new" and is_managed(config, "discard")
    return would_stay_full or is_managed(config, "max_bytes")


def has_channel_limits(config: Info) -> bool:
    """Return whether this server derives all limits of a stream from those of its channel."""
    return all(key in config and is_managed(config, key) for key in ("max_msgs", "max_bytes", "max_age"))


def growth_of(info: Info, kept_bytes: int, count: int, record_bytes: int) -> int:
    """Estimate the bytes by which `count` more records enlarge a stream's files. It is 0 if that is unknown."""
    config, state = info["config"], info["state"]
    is_compressed = config.get("compression", "none") != "none"
    if config["storage"] != "file" or config["retention"] != "limits" or is_compressed:
        return 0
    if config["max_msgs"] > 0:
        count = min(count, config["max_msgs"] - state["messages"])

    limit = kept_bytes if is_managed(config, "max_bytes") else config["max_bytes"]
    growth: int = count * record_bytes
    if limit > 0:
        growth = min(growth, limit - state["bytes"])
    return max(growth, 0)


def limit_changes(info: Info, limits: EffectiveLimits, *, takes_publishes: bool = False) -> Info:
    """Return the managed settings of a stream that differ from what its channel's limits call for."""
    config = info["config"]
    wanted = wanted_limits(config, limits, takes_publishes=takes_publishes)
    changes = {key: value for key, value in wanted.items() if value != config[key] and is_managed(config, key)}
    # Without `max_bytes`, a refusing stream only accepts more. A large limit can wait until the stream is half full.
    if config["max_bytes"] <= 0 and changes.get("max_bytes", 0) > max(EARLY_MAX_BYTES, 2 * info["state"]["bytes"]):
        del changes["max_bytes"]
    # An existing stream may have `first_seq`, with which NATS 2.10 (no `_nats.ver`) purges it when it restarts.
    if "first_seq" in config and info["state"]["first_seq"] <= config["first_seq"] and not nats_version(config):
        changes["first_seq"] = 0
    return changes


def raised_limits(info: Info, limits: EffectiveLimits, *, takes_publishes: bool = False) -> Info:
    """Return the `limit_changes` without those that lower a limit at which the stream evicts messages."""
    config, changes = info["config"], limit_changes(info, limits, takes_publishes=takes_publishes)
    if limits.refuse_when_full:  # the stream then has no limits, or refuses at them
        return changes
    return {key: value for key, value in changes.items() if key == "discard" or value <= 0 or 0 < config[key] < value}


def lowered_limits(info: Info, limits: EffectiveLimits) -> list[str]:
    """Return the names of the limits that a mirror would lower."""
    return [key for key in limit_changes(info, limits) if key not in raised_limits(info, limits)]


async def apply_limits(jetstream: JetStream, info: Info, limits: EffectiveLimits, changes: Info) -> Info:
    """Make `changes` to the limits of a stream, and return its description. Raises JetStreamError."""
    # JetStream may be unable to reserve a size, which must not hold up the other changes. But a stream that stops
    # refusing needs its new size at once, because it would evict at the old one.
    if "max_bytes" in changes and changes.get("discard") != "old":
        others = {key: value for key, value in changes.items() if key != "max_bytes"}
        info = await _set_limits(jetstream, info, limits, others)
        changes = {"max_bytes": changes["max_bytes"]}
    return await _set_limits(jetstream, info, limits, changes)


async def _set_limits(jetstream: JetStream, info: Info, limits: EffectiveLimits, changes: Info) -> Info:
    if not changes:
        return info
    config = info["config"]
    try:
        info = await put_config(
            partial(update, jetstream, info), with_limits(config, changes), limits, config["max_bytes"]
        )
    except JetStreamError as error:
        keys = " and ".join(sorted(changes))
        raise JetStreamError(f"cannot set {keys} of the stream: {with_advice(error)}", error.code) from error
    values = info["config"] | {"max_age": format_duration(info["config"]["max_age"])}
    shown = ", ".join(f"{key} {values[key]}" for key in changes)
    logger.info('Set the limits of stream "%s": %s', config["name"], shown)
    return info


async def put_config(
    send: Callable[[Info], Awaitable[Info]], config: Info, limits: EffectiveLimits, least: int = 0
) -> Info:
    """Send a stream's configuration. If its account requires `max_bytes`, repeat that with one of `least` or more."""
    try:
        return await send(config)
    except JetStreamError as error:
        if error.code != MAX_BYTES_REQUIRED or not (max_bytes := max(_required_bytes(limits), least, 0)):
            raise
        return await send(with_limits(with_metadata(config, {REQUIRED_KEY: "true"}), {"max_bytes": max_bytes}))


def with_advice(error: JetStreamError) -> JetStreamError:
    too_large = "The stream needs a max_bytes, which JetStream reserves: lower the channel's max_bytes or max_msgs"
    advice = {
        MAX_BYTES_REQUIRED: "Set the channel's max_bytes",
        INSUFFICIENT_STORAGE: f"{too_large}, or raise JetStream's max_file",
        MAX_BYTES_EXCEEDED: f"{too_large}, or raise the account's limit per stream",
    }.get(error.code)
    if error.code == INVALID_CONFIGURATION and "overlap" in str(error):
        advice = "Set jetstream.prefix"
    return JetStreamError(f"{error}. {advice}" if advice else str(error), error.code)
