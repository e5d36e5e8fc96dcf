"""Finds the stream to which a channel is mirrored, or creates it."""

import logging
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from server.config.models.channel_limits import EffectiveLimits
from server.config.units import quote
from server.extensions.jetstream.client import core_subscribers, names
from server.extensions.jetstream.client.api import (
    JetStream,
    JetStreamError,
)
from server.extensions.jetstream.client.replicas import Replicas
from server.extensions.jetstream.client.stream_limits import put_config, wanted_limits, with_advice, with_limits
from server.extensions.jetstream.client.streams import (
    CHANNEL_KEY,
    CLUSTER_KEY,
    Info,
    channel_of,
    info_of,
    metadata_of,
)
from server.nats import reserved
from server.protocol.sublist import Sublist

logger = logging.getLogger(__name__)

# JetStream's error codes.
NAME_IN_USE: Final = 10058
SUBJECTS_OVERLAP: Final = 10065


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
        info = await put_config(send, with_limits(config, wanted_limits(config, limits)), limits)
    except JetStreamError as error:
        if error.code == SUBJECTS_OVERLAP:
            others = (await jetstream.request("STREAM.NAMES", subject=destination.subject))["streams"] or ()
            text = f"{error}: {', '.join(map(quote, others))}" if others else str(error)
            advice = await _overlap_advice(jetstream, destination, others)
            raise JetStreamError(f"{text}. {advice}", error.code) from error
        raise with_advice(error) from error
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
