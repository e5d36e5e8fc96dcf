"""Lists the settings with which a stream or consumer guarantees less than its channel (O1640). Pure.

This is an allow-list: a setting that is not named here must be unset, so that one of a later NATS version is noticed.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple, Self

from server.config.models.channel_limits import EffectiveLimits
from server.errors import Cause, ServerError
from server.extensions.jetstream.client.replicas import Replicas
from server.extensions.jetstream.records.states import finished_settings
from server.extensions.port import BrokerPort
from store.machine.extension_state import values_of

type Config = Mapping[str, Any]


STREAM: Final = "the stream's"
CONSUMER: Final = "the consumer's"

_HARMLESS_IN_STREAM: Final = frozenset((
    "name", "description", "metadata", "subjects", "sources", "mirror", "subject_transform", "placement", "compression",
    "first_seq", "duplicate_window", "max_consumers", "max_msg_size", "allow_direct", "mirror_direct", "allow_atomic",
    "allow_batched", "deny_delete", "discard", "discard_new_per_subject",
))  # fmt: skip

_HARMLESS_IN_CONSUMER: Final = frozenset((
    "name", "description", "metadata", "deliver_policy", "opt_start_seq", "opt_start_time", "filter_subject",
    "filter_subjects", "deliver_subject", "deliver_group", "flow_control", "idle_heartbeat", "ack_wait", "backoff",
    "max_ack_pending", "max_waiting", "max_batch", "max_expires", "max_bytes", "replay_policy", "rate_limit_bps",
    "sample_freq", "pause_until", "priority_groups", "priority_policy", "priority_timeout",
))  # fmt: skip
"""`checks.skipping_setting` judges the start and the filter, which depend on the durable's position."""

_FIXED: Final = frozenset((
    "storage", "persist_mode", "sealed", "deny_purge", "allow_msg_ttl", "allow_msg_counter", "allow_msg_schedules",
    "durable_name", "ack_policy", "mem_storage",
))  # fmt: skip
"""The settings that JetStream does not let an edit undo. The retention policy `workqueue` is another."""


class Guarantees(NamedTuple):
    """What a channel guarantees."""

    limits: EffectiveLimits
    replicas: int
    is_on_disk: bool
    finished: Config
    """The settings that the operator has chosen with `finish`, which therefore do not count."""

    @classmethod
    def of(cls, port: BrokerPort, name: str) -> Self:
        options = port.options
        replicas = Replicas.of(options).wanted
        if options.jetstream.replicas is None:  # the default is only a maximum, which a smaller cluster cannot reach
            if options.cluster is None:
                replicas = 1
            elif options.cluster.peers:
                replicas = min(replicas, len({options.cluster.node_id, *options.cluster.peers}))
        finished = finished_settings(values_of(port.state, name))
        return cls(port.configured_limits(name), replicas, options.store != "MEMORY", finished)


def differences(guarantees: Guarantees, stream: Config, consumer: Config | None = None) -> list[str]:
    """Describe each setting that falls short of `guarantees`, with the value that it needs."""
    needs = _unknown(stream, _HARMLESS_IN_STREAM) | _retention_needs(guarantees, stream)
    needs["storage"] = _unless(stream["storage"] == "file", '"file"')
    replicas = f"{guarantees.replicas}, unless you set jetstream.replicas to what the NATS cluster can have"
    needs["num_replicas"] = _unless(stream["num_replicas"] >= guarantees.replicas, replicas)
    is_expiring = (stream.get("consumer_limits") or {}).get("inactive_threshold")
    needs["consumer_limits"] = _unless(not is_expiring, "no inactive_threshold")
    if not guarantees.is_on_disk:
        needs |= {"storage": "", "persist_mode": ""}
    found = list(_described(STREAM, stream, needs))
    if consumer is not None:
        found += _described(CONSUMER, consumer, _consumer_needs(guarantees, consumer))
    return found


def evictions(guarantees: Guarantees, stream: Config) -> list[str]:
    """Return those of the `differences` by which a running stream drops messages."""
    return list(_described(STREAM, stream, _retention_needs(guarantees, stream)))


def require_accepted(found: list[str], *refusals: str, accept_loss: bool) -> None:
    """Raise ServerError for the differences `found` and any other `refusals`, unless the operator accepts losses.

    One option accepts them all, so the error must name them all.
    """
    if found:
        refusals = (f"{explained(found)}. Change that, or pass --accept-loss", *refusals)
    if any(refusals) and not accept_loss:
        raise ServerError(". Also, ".join(filter(None, refusals)), Cause.POSSIBLE_LOSS)


def explained(found: list[str]) -> str:
    """Return one text for all of the `differences`, or "" if there are none."""
    return f"JetStream guarantees less than the channel: {'; '.join(found)}" if found else ""


# Each of the following returns what the settings need, by their keys. That is "" for a setting that is sufficient.


def _retention_needs(guarantees: Guarantees, stream: Config) -> dict[str, str]:
    limits = guarantees.limits
    refuses = stream["discard"] == "new"

    def limit_need(key: str, limit: int, *, is_refusing: bool) -> str:
        if stream.get(key, 0) <= 0 or is_refusing:
            return ""
        if limits.refuse_when_full or not limit:
            return "no limit, because it drops its oldest messages at this one"
        return _unless(stream[key] >= limit, f"at least {limit}, because it drops its oldest messages at this limit")

    refuses_per_subject = bool(stream.get("discard_new_per_subject"))
    needs = {
        "retention": _unless(stream["retention"] == "limits", '"limits"'),
        "max_age": limit_need("max_age", limits.max_age_ns, is_refusing=False),
        "max_msgs": limit_need("max_msgs", limits.max_msgs, is_refusing=refuses),
        "max_bytes": limit_need("max_bytes", limits.max_bytes, is_refusing=refuses),
        "max_msgs_per_subject": limit_need("max_msgs_per_subject", limits.max_msgs, is_refusing=refuses_per_subject),
    }
    chosen = {key for key, value in guarantees.finished.items() if stream.get(key) == value}
    if limits.refuse_when_full and not refuses:
        needs |= {key: f'discard "new" or {needs[key]}' for key in ("max_msgs", "max_bytes") if needs[key]}
        chosen.discard("max_bytes")  # it was chosen as a limit that refuses
    return needs | dict.fromkeys(chosen, "")


def _consumer_needs(guarantees: Guarantees, consumer: Config) -> dict[str, str]:
    attempts, wanted = consumer.get("max_deliver", -1), guarantees.limits.max_deliveries
    needs = _unknown(consumer, _HARMLESS_IN_CONSUMER) | {
        "durable_name": _unless(bool(consumer.get("durable_name")), "a name"),
        "ack_policy": _unless(consumer.get("ack_policy") in ("explicit", "all"), '"explicit"'),
        "num_replicas": _unless(
            not 0 < consumer.get("num_replicas", 0) < guarantees.replicas, str(guarantees.replicas)
        ),
        "max_deliver": _unless(attempts <= 0 or 0 < wanted <= attempts, str(wanted or -1)),
    }
    return needs if guarantees.is_on_disk else needs | {"mem_storage": ""}


def _unknown(config: Config, harmless: frozenset[str]) -> dict[str, str]:
    return {key: _unless(not value, "to be unset") for key, value in config.items() if key not in harmless}


def _unless(is_sufficient: bool, need: str) -> str:
    return "" if is_sufficient else need


def _described(owner: str, config: Config, needs: dict[str, str]) -> Iterator[str]:
    kind = "stream" if owner == STREAM else "consumer"
    for key, need in needs.items():
        if need:
            value = config.get(key)
            is_fixed = key in _FIXED or value == "workqueue"
            way_out = f"this takes a new {kind}" if is_fixed else f"nats {kind} edit"
            yield f"{owner} {key} is {json.dumps(value)}, but needs {need} ({way_out})"
