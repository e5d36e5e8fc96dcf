"""Finds, creates, claims and sizes the streams to which channels are mirrored.

The metadata of a stream that this server created names its channel, and lists the limits that this server last set. A
limit that differs from that list was edited by the user, and is left alone. The metadata of every stream that a mirror
writes to names the cluster that owns it.

JetStream reserves a stream's `max_bytes` in full, and counts more bytes for a message than the channel does. A stream
therefore has none, and is purged instead, unless it must refuse publishes or its account requires a limit.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from server.config.channel_limits import EffectiveLimits
from server.config.units import format_duration, quote
from server.extensions.jetstream.client import core_subscribers, names
from server.extensions.jetstream.client.api import (
    STREAM_NOT_FOUND,
    JetStream,
    JetStreamError,
    if_found,
    stream_info,
)
from server.extensions.jetstream.client.replicas import REPLICAS_KEY, Replicas
from server.nats import reserved
from server.protocol.sublist import Sublist

logger = logging.getLogger(__name__)

type Info = dict[str, Any]
"""JetStream's description of a stream, with its `config` and `state`."""

CHANNEL_KEY: Final = "stan.channel"
CLUSTER_KEY: Final = "stan.cluster"
REQUIRED_KEY: Final = "stan.max_bytes_required"
"""The metadata key of a stream whose account requires `max_bytes`."""
DISCARD_KEY: Final = "stan.discard"
"""The metadata key for the discard policy that this server last set. Streams of 0.16.0 lack it, and got "old"."""
BATCHES_KEY: Final = "stan.allow_atomic"
"""The metadata key of a stream on which this server, and not the user, has set `allow_atomic`."""
_LIMIT_PREFIX: Final = "stan.max_"

BATCHES_SINCE: Final = (2, 12)
"""The first version of NATS that has atomic batches."""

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
NAME_IN_USE: Final = 10058
SUBJECTS_OVERLAP: Final = 10065
MAX_BYTES_REQUIRED: Final = 10113
MAX_BYTES_EXCEEDED: Final = 10122


@dataclass(frozen=True, slots=True)
class Destination:
    """The configured destination of a channel's messages."""

    cluster: str
    channel: str
    subject: str
    replicas: Replicas
    stream: str = ""
    """The stream's name, if the user has chosen one."""
    reserved: Collection[str] = ()
    """The stream names that the user has chosen for any channel."""
    checks_subject: bool = False
    """Whether no core NATS client may use the subject when the channel gets its first stream."""

    def candidates(self, bound: str) -> list[str]:
        """Return the possible names of the stream, in order of preference. `bound` is the name used so far, or ""."""
        if self.stream:
            return [self.stream]
        possible = dict.fromkeys((bound, *names.candidates(self.channel)))
        return [name for name in possible if name and (name == bound or name not in self.reserved)]

    def owns(self, config: Info, bound: str) -> bool:
        """Return whether an existing stream is this channel's. Raises JetStreamError if it is, but is unusable."""
        owner, cluster = channel_of(config), metadata_of(config).get(CLUSTER_KEY, self.cluster)
        has_subject = Sublist(config.get("subjects") or ()).entry_of(self.subject) is not None
        if cluster != self.cluster:
            if self.stream or has_subject:
                raise foreign_error(config, f"cluster {quote(cluster)}", self.cluster)
            return False
        if not self.stream and (owner != self.channel if owner else not (has_subject or config["name"] == bound)):
            return False
        if not has_subject:
            raise JetStreamError(
                f'the subjects of the stream do not include "{self.subject}", on which mirrored messages are published:'
                " restore the earlier jetstream.prefix, or add that subject to the stream (nats stream edit)"
            )
        if config.get("no_ack"):
            raise JetStreamError("the stream has no_ack set, so JetStream would not confirm the mirrored messages")
        return True


def foreign_error(config: Info, owner: str, cluster: str) -> JetStreamError:
    return JetStreamError(
        f"stream {quote(config['name'])} belongs to {owner}: set jetstream.prefix to mirror to a separate stream. "
        f"To take this one over, set {CLUSTER_KEY} to {quote(cluster)} in its metadata"
    )


def metadata_of(config: Info) -> dict[str, str]:
    return config.get("metadata") or {}


def nats_version(config: Info) -> tuple[int, ...]:
    """Return the major and minor version of the NATS server that described a stream, or () before NATS 2.11."""
    return tuple(int(part) for part in metadata_of(config).get("_nats.ver", "").split(".")[:2] if part.isdecimal())


def channel_of(config: Info) -> str:
    """Return the channel for whose mirror a server created a stream, or ""."""
    return metadata_of(config).get(CHANNEL_KEY, "")


async def claim(jetstream: JetStream, info: Info, cluster: str, *, releases_limits: bool) -> Info:
    """Record `cluster` as the owner of a stream, and return its description. Raises JetStreamError.

    With `releases_limits`, the stream is no longer mirrored, and this server never changes its limits again (O729).
    """
    config = info["config"]
    if metadata_of(config).get(CLUSTER_KEY, cluster) != cluster:
        return info
    if releases_limits:
        config = _released(config)
    return await _update(jetstream, info, _with_metadata(config, {CLUSTER_KEY: cluster}))


async def hand_over(jetstream: JetStream, info: Info, settings: Info) -> Info:
    """Give a stream `settings`, stop managing it, and return its description. Raises JetStreamError."""
    return await _update(jetstream, info, _without_metadata(_released(info["config"]), [REPLICAS_KEY]) | settings)


def is_released(config: Info) -> bool:
    """Return whether this server manages none of a stream's limits."""
    return not any(key.startswith(_LIMIT_PREFIX) for key in metadata_of(config))


def _released(config: Info) -> Info:
    limit_keys = [key for key in metadata_of(config) if key.startswith(_LIMIT_PREFIX)]
    return _without_batches(_without_metadata(config, [*limit_keys, DISCARD_KEY]))


async def allow_batches(jetstream: JetStream, info: Info) -> Info:
    """Let a stream accept atomic batches if it can, and return its description. Raises JetStreamError."""
    config = info["config"]
    can_batch = nats_version(config) >= BATCHES_SINCE and config.get("persist_mode") != "async"
    if config.get("allow_atomic") or not can_batch:
        return info
    return await _update(jetstream, info, _with_metadata(config, {BATCHES_KEY: "true"}) | {"allow_atomic": True})


async def forbid_batches(jetstream: JetStream, info: Info) -> Info:
    """Undo `allow_batches`, and return the stream's description. Raises JetStreamError.

    A stream that allows batches stages a forwarded copy of a mirrored message, and later drops it without an error.
    """
    return await _update(jetstream, info, _without_batches(info["config"]))


def _without_batches(config: Info) -> Info:
    if BATCHES_KEY not in metadata_of(config):
        return config
    return _without_metadata(config, [BATCHES_KEY]) | {"allow_atomic": False}


def _with_metadata(config: Info, values: dict[str, str]) -> Info:
    return config | {"metadata": metadata_of(config) | values}


def _without_metadata(config: Info, keys: Collection[str]) -> Info:
    return config | {"metadata": {key: value for key, value in metadata_of(config).items() if key not in keys}}


async def _update(jetstream: JetStream, info: Info, config: Info) -> Info:
    """Give a stream `config` unless it has that already, and return its description. Raises JetStreamError."""
    if config == info["config"]:
        return info
    updated = await jetstream.request(f"STREAM.UPDATE.{config['name']}", **config)
    return info | {"config": updated["config"]}


async def info_of(jetstream: JetStream, stream: str) -> Info | None:
    """Return the description of a stream, or None if it does not exist. Raises JetStreamError."""
    return await if_found(stream_info(jetstream, stream), STREAM_NOT_FOUND) or None


async def find_or_create(
    jetstream: JetStream, destination: Destination, bound: str, limits: EffectiveLimits, creating: set[str]
) -> Info:
    """Return the description of the channel's stream, which is created if necessary. Raises JetStreamError.

    `creating` holds the names of the streams that are being created. A NATS cluster may accept two concurrent requests
    for one name.
    """
    prefix = destination.subject.removesuffix(destination.channel).encode()
    # A mirror cannot write to a bucket, because JetStream refuses a stream whose subject overlaps with the bucket's.
    is_harmless = destination.subject.startswith(("$KV.", "$O.", "$OBJ."))
    if not (is_harmless or prefix.startswith(reserved.PREFIXES)) and reserved.refuses(destination.subject):
        raise JetStreamError(f'the subject "{destination.subject}" is reserved: set jetstream.prefix')
    candidates, free = destination.candidates(bound), []
    for name in candidates:
        if (info := await info_of(jetstream, name)) is None:
            free.append(name)
        elif destination.owns(info["config"], bound):
            return info
    for name in (candidate for candidate in free if candidate not in creating):
        creating.add(name)
        try:
            if destination.checks_subject and not bound:  # a deleted stream is refilled in any case
                await core_subscribers.require_none(jetstream.link, destination.subject)
            return await _create(jetstream, destination, name, limits)
        except JetStreamError as error:
            if error.code != NAME_IN_USE:
                raise
            if (info := await info_of(jetstream, name)) is not None and destination.owns(info["config"], bound):
                return info
        finally:
            creating.remove(name)
    raise JetStreamError(
        f"the stream names {', '.join(candidates)} are taken: choose another in the option jetstream.streams"
    )


async def _create(jetstream: JetStream, destination: Destination, name: str, limits: EffectiveLimits) -> Info:
    if destination.subject.startswith("_STAN.") and destination.subject.count(".") > 1:
        raise JetStreamError(
            f'a stream on the subject "{destination.subject}" could intercept client requests: set jetstream.prefix'
        )
    # The configuration has no `first_seq`, because NATS 2.10 would purge the stream at its next restart.
    config = {
        "name": name,
        "subjects": [destination.subject],
        "storage": "file",
        "retention": "limits",
        "discard": "old",
        "allow_direct": True,
        "metadata": {CLUSTER_KEY: destination.cluster, CHANNEL_KEY: destination.channel},
    }
    send = partial(destination.replicas.place, partial(jetstream.request, f"STREAM.CREATE.{name}"))
    try:
        info = await _put(send, _with_limits(config, _wanted(config, limits)), limits)
    except JetStreamError as error:
        if error.code == SUBJECTS_OVERLAP:
            others = (await jetstream.request("STREAM.NAMES", subject=destination.subject))["streams"] or ()
            text = f"{error}: {', '.join(map(quote, others))}" if others else str(error)
            advice = await _overlap_advice(jetstream, destination, others)
            raise JetStreamError(f"{text}. {advice}", error.code) from error
        raise _explained(error) from error
    logger.info('Created stream "%s" for channel "%s"', name, destination.channel)
    return info


async def _overlap_advice(jetstream: JetStream, destination: Destination, others: Sequence[str]) -> str:
    """Return the remedy for a mirror whose subject the streams `others` already have."""
    if others and others[0] not in destination.reserved:
        info = await info_of(jetstream, others[0])
        if info is not None and info["config"].get("subjects") == [destination.subject]:
            return "To mirror to that stream, name it in jetstream.streams. Otherwise set jetstream.prefix"
    return (
        "Each mirrored channel needs a stream of its own: set jetstream.prefix, which changes the subjects of all "
        f"mirrors, or change that stream's subjects to exclude {quote(destination.subject)}"
    )


async def _put(send: Callable[[Info], Awaitable[Info]], config: Info, limits: EffectiveLimits, least: int = 0) -> Info:
    """Send a stream's configuration. If its account requires `max_bytes`, repeat that with one of `least` or more."""
    try:
        return await send(config)
    except JetStreamError as error:
        if error.code != MAX_BYTES_REQUIRED or not (max_bytes := max(_required_bytes(limits), least, 0)):
            raise
        return await send(_with_limits(_with_metadata(config, {REQUIRED_KEY: "true"}), {"max_bytes": max_bytes}))


def _required_bytes(limits: EffectiveLimits) -> int:
    """Return `max_bytes` for an account that requires it. A work queue's suffices even for the smallest jobs."""
    count = limits.max_bytes // MESSAGE_MIN_BYTES if limits.is_work_queue else 0
    overhead = OVERHEAD_MAX_BYTES * min(count, limits.max_msgs or count)
    return limits.max_bytes + overhead


def _explained(error: JetStreamError) -> JetStreamError:
    too_large = "The stream needs a max_bytes, which JetStream reserves: lower the channel's max_bytes or max_msgs"
    advice = {
        MAX_BYTES_REQUIRED: "Set the channel's max_bytes",
        INSUFFICIENT_STORAGE: f"{too_large}, or raise JetStream's max_file",
        MAX_BYTES_EXCEEDED: f"{too_large}, or raise the account's limit per stream",
    }.get(error.code)
    if error.code == INVALID_CONFIGURATION and "overlap" in str(error):
        advice = "Set jetstream.prefix"
    return JetStreamError(f"{error}. {advice}" if advice else str(error), error.code)


def _wanted(config: Info, limits: EffectiveLimits, *, takes_publishes: bool = False) -> Info:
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


def _with_limits(config: Info, limits: Info) -> Info:
    applied = {f"stan.{key}": str(value) for key, value in limits.items()}
    result = _with_metadata(config, applied) | limits
    if 0 < result["max_age"] < result.get("duplicate_window", 0):  # which JetStream would refuse
        result["duplicate_window"] = result["max_age"]
    return result


def is_managed(config: Info, key: str) -> bool:
    """Return whether the limit or discard policy `key` of a stream has the value that this server last set."""
    if key == "discard":
        return not is_released(config) and metadata_of(config).get(DISCARD_KEY, "old") == config[key]
    return metadata_of(config).get(f"stan.{key}") == str(config[key])


def is_trimmed(config: Info, channel: str) -> bool:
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
    wanted = _wanted(config, limits, takes_publishes=takes_publishes)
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
    if changes.get("max_bytes", 0) > 0 and changes.get("discard") != "old":
        others = {key: value for key, value in changes.items() if key != "max_bytes"}
        info = await _set_limits(jetstream, info, limits, others)
        changes = {"max_bytes": changes["max_bytes"]}
    return await _set_limits(jetstream, info, limits, changes)


async def _set_limits(jetstream: JetStream, info: Info, limits: EffectiveLimits, changes: Info) -> Info:
    if not changes:
        return info
    config = info["config"]
    try:
        info = await _put(partial(_update, jetstream, info), _with_limits(config, changes), limits, config["max_bytes"])
    except JetStreamError as error:
        keys = " and ".join(sorted(changes))
        raise JetStreamError(f"cannot set {keys} of the stream: {_explained(error)}", error.code) from error
    values = info["config"] | {"max_age": format_duration(info["config"]["max_age"])}
    shown = ", ".join(f"{key} {values[key]}" for key in changes)
    logger.info('Set the limits of stream "%s": %s', config["name"], shown)
    return info
