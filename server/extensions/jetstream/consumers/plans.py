"""Decides the name and the configuration of the JetStream consumer that replaces a durable (O740 to O743). Pure.

This replacement is called a *move*. The consumer's metadata records the durable, its position, and whether the consumer
is *finished*, that is, has all the durable's acks. Any leader can therefore repeat a move that was interrupted before
it marked the durable.
"""

from collections.abc import Collection
from dataclasses import asdict, dataclass
from typing import Any, Final, Literal, NamedTuple

from server.config.channel_limits import EffectiveLimits
from server.config.units import quote
from server.errors import ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client import names
from server.protocol.names import is_inbox
from store.machine.state import QueueGroup, Subscription

Config = dict[str, Any]
"""A consumer's configuration, with the keys of the JetStream API."""

Consumers = dict[str, dict[str, Any]]
"""JetStream's description of each consumer of a stream, by name."""

DURABLE_ID: Final = "stan_durable_id"
"""The metadata key for the ID that the durable had when the consumer was created."""

POSITION: Final = "stan_position"
STATE: Final = "stan_state"
FINISHED: Final = "finished"

PAUSED_UNTIL: Final = "2200-01-01T00:00:07Z"
"""The end of the pause of a consumer that awaits its reset. Unlike the metadata, this mark survives a declaration."""

CONSUMER_PLACEHOLDER: Final = "{consumer}"

# The defaults of the STAN clients, for a queue group whose stored record does not describe its last member.
DEFAULT_ACK_WAIT_S: Final = 30
DEFAULT_MAX_IN_FLIGHT: Final = 1024

_DELIBERATE_SETTINGS: Final = (
    "backoff",
    "idle_heartbeat",
    "flow_control",
    "headers_only",
    "rate_limit_bps",
    "pause_until",
)
"""The settings that no client sets by default, and that a replacement would lose."""


@dataclass(frozen=True, slots=True)
class DurableIdentity:
    """The identity of a durable. Either `client` or `queue_group` is empty."""

    cluster: str
    channel: str
    client: str
    durable: str
    queue_group: str

    @classmethod
    def of(cls, cluster: str, channel: str, durable: Subscription | QueueGroup) -> DurableIdentity:
        client, queue_group = ("", durable.name) if isinstance(durable, QueueGroup) else (durable.client_id, "")
        return cls(cluster, channel, client, durable.durable_name, queue_group)

    @classmethod
    def read(cls, consumer: dict[str, Any]) -> DurableIdentity | None:
        """Return the durable for which a consumer was created, or None if its metadata names none."""
        values = (metadata_of(consumer, f"stan_{key}") for key in cls.__match_args__)
        return cls(*values) if metadata_of(consumer, STATE) else None

    def consumer_names(self) -> tuple[str, ...]:
        """Return the names that the durable's consumer may have. The last is unique to the durable."""
        name = "-".join(filter(None, (self.durable, self.queue_group)))
        return names.candidates(name, self.client, self.queue_group)

    def default_name(self) -> str:
        """Return the name that a new consumer gets. NATS 2.10 ignores the acks of one that has `%` in its name."""
        return next(name for name in self.consumer_names() if "%" not in name)


def metadata_of(consumer: dict[str, Any], key: str) -> str:
    return str((consumer["config"].get("metadata") or {}).get(key, ""))


def next_of(consumer: dict[str, Any]) -> int:
    """Return the stream sequence at which an existing consumer resumes."""
    # A replicated consumer has the ack floor 0 until its first ack, wherever it starts.
    start = consumer["delivered"]["stream_seq"] + 1 if consumer["delivered"].get("consumer_seq") == 0 else 1
    return int(max(start, consumer["config"].get("opt_start_seq", 1), consumer["ack_floor"]["stream_seq"] + 1))


def adoption_counts(consumer: dict[str, Any], position: DurablePosition, stream_first: int) -> tuple[int, int]:
    """Return upper bounds on the messages that a consumer repeats, and skips, for a durable at `position`."""
    earliest = latest = max(next_of(consumer), stream_first)
    if not consumer["ack_floor"]["stream_seq"]:  # only its pending messages show where it has started
        latest = max(latest, consumer["delivered"]["stream_seq"] + 1 - consumer["num_ack_pending"])
    end = max(position.last_acked + 1, earliest)
    return end - earliest - position.starting_at(earliest).unacked_before(end), position.unacked_before(latest)


def is_attached(consumer: dict[str, Any]) -> bool:
    """Return whether an application is waiting for a consumer's messages."""
    return bool(consumer.get("push_bound") or consumer.get("num_waiting"))


def is_unused(consumer: dict[str, Any], filters: Collection[str]) -> bool:
    """Return whether a consumer can be replaced unnoticed. It must have one of `filters`, in which "" is none."""
    config = consumer["config"]
    has_filter = config.get("filter_subject", "") in filters and "filter_subjects" not in config
    has_own_settings = any(map(config.get, _DELIBERATE_SETTINGS)) or config.get("max_deliver", -1) > 0
    if has_own_settings and not metadata_of(consumer, STATE):
        return False
    return has_filter and not (is_attached(consumer) or consumer["delivered"]["consumer_seq"])


def is_continued(consumer: dict[str, Any], durable: Subscription | QueueGroup) -> bool:
    """Return whether a durable has processed all that it has passed since `consumer` was created for it."""
    durable_id = durable.group_id if isinstance(durable, QueueGroup) else durable.subscription_id
    return not durable.lost and metadata_of(consumer, DURABLE_ID) == str(durable_id)


def is_finished(consumer: dict[str, Any]) -> bool:
    """Return False for a consumer that an interrupted move has left behind, even if an application has declared it."""
    return metadata_of(consumer, STATE) in ("", FINISHED) and consumer["config"].get("pause_until") != PAUSED_UNTIL


def furthest_behind(consumers: Consumers, origin: DurableIdentity) -> dict[str, Any] | None:
    """Return that one of the durable's finished consumers which has the lowest position."""
    finished = {key: info for key, info in consumers.items() if is_finished(info)}
    own = [info for info in finished.values() if DurableIdentity.read(info) == origin]
    # An application that declares its consumer erases the metadata.
    named = [finished[key] for key in origin.consumer_names() if key in finished]
    declared = [info for info in named if DurableIdentity.read(info) is None]
    return min(own or declared, key=next_of, default=None)


def is_declarable(config: Config) -> bool:
    """Return whether an application can declare the consumer with JetStream's default deliver policy."""
    return config.get("deliver_policy") == "all"


Action = Literal["create", "adopt", "replace"]


class ConsumerChoice(NamedTuple):
    """The name of a durable's consumer, and how the move obtains that consumer."""

    name: str
    action: Action
    leftovers: list[str]
    """The consumers that interrupted moves of the durable have left unfinished."""


def choose(
    origin: DurableIdentity,
    position: DurablePosition,
    existing: Consumers,
    taken: Collection[str],
    *,
    wanted: str | None,
    on_conflict: Action | None,
) -> ConsumerChoice:
    """Choose the consumer for an unmarked durable, given the stream's consumers and the names `taken` by marks.

    `wanted` is the name that the operator gave, and `on_conflict` what to do with an existing consumer that is not
    known to be at `position`. The default is to replace it, which the caller must check. Raises ServerError.
    """
    own = [name for name, info in existing.items() if DurableIdentity.read(info) == origin and name not in taken]
    leftovers = [name for name in own if not is_finished(existing[name])]
    finished = [name for name in own if name not in leftovers and wanted in (None, name)]
    for name in finished:
        if metadata_of(existing[name], POSITION) == position.fingerprint():
            return ConsumerChoice(name, on_conflict or "adopt", leftovers)

    name = finished[0] if finished else wanted or origin.default_name()
    if name in taken:
        raise ServerError(f"consumer {quote(name)} belongs to another durable: pass --consumer with a new name")
    if name not in existing or name in leftovers:
        return ConsumerChoice(name, "create", leftovers)

    if on_conflict != "replace" and not is_finished(existing[name]):
        raise ServerError(
            f"consumer {quote(name)} was left unfinished by an interrupted move: stop its application, and pass"
            " --replace"
        )
    if on_conflict is None and DurableIdentity.read(existing[name]) not in (None, origin):
        raise ServerError(
            f"consumer {quote(name)} exists, but was created for another durable: pass --consumer with a new name,"
            " or --replace to delete it"
        )
    return ConsumerChoice(name, on_conflict or "replace", leftovers)


def finished_metadata(origin: DurableIdentity, durable_id: int, position: DurablePosition | None) -> dict[str, str]:
    identity = {f"stan_{key}": value for key, value in asdict(origin).items()}
    return identity | {
        DURABLE_ID: str(durable_id),
        POSITION: position.fingerprint() if position else "",
        STATE: FINISHED,
    }


def start_settings(name: str, position: DurablePosition) -> Config:
    """Return the settings of a durable consumer that starts at the first unacknowledged message of `position`."""
    start = {"deliver_policy": "by_start_sequence", "opt_start_seq": position.first}
    return {"durable_name": name, "ack_policy": "explicit", **start}


def delivery_settings(
    durable: Subscription | QueueGroup, limits: EffectiveLimits, max_ack_pending: int | None, *, is_prepared: bool
) -> tuple[Config, list[str]]:
    """Return the consumer settings that correspond to a durable's, and notes on where the two differ.

    `is_prepared` means that out-of-order acks must be copied, which uses one delivery attempt of each pending message.
    """
    notes = []
    last = durable.last_member if isinstance(durable, QueueGroup) else durable
    if max_ack_pending is None:
        peak = durable.peak_in_flight if isinstance(durable, QueueGroup) else 0
        max_ack_pending = max(peak, last.max_in_flight) or DEFAULT_MAX_IN_FLIGHT
        if isinstance(durable, QueueGroup) and not peak:
            notes.append(
                f"max_ack_pending is {max_ack_pending}, because only one queue member is on record."
                " It limits all workers together: for several, pass --max-ack-pending"
            )
    if limits.single_active and isinstance(durable, QueueGroup):
        notes.append("the consumer has no single active member: to keep the order, pass --max-ack-pending 1")
    max_deliver = limits.max_deliveries or -1
    if limits.max_deliveries and limits.dead_letters:
        max_deliver = -1
        notes.append(
            "JetStream has no dead letters, so the consumer redelivers a failing message without limit instead of"
            " making it a dead letter. That message counts against max_ack_pending, and a work queue keeps all later"
            " jobs until it is full. Let the application store and terminate such messages, or drop them with"
            " `nats consumer edit --max-deliver`"
        )
    elif is_prepared and max_deliver == 1:
        max_deliver = 2
        notes.append("max_deliver is 2 instead of 1, because the move uses one attempt of each pending message")
    elif is_prepared and max_deliver > 1:
        notes.append("the move uses one of the max_deliver attempts of each pending message")
    ack_wait_ns = (last.ack_wait_s or DEFAULT_ACK_WAIT_S) * 1_000_000_000
    settings: Config = {"ack_wait": ack_wait_ns, "max_ack_pending": max_ack_pending, "max_deliver": max_deliver}
    if limits.redelivery_backoff_ns:
        # JetStream's list begins with the ack wait, and must not be longer than max_deliver.
        settings["backoff"] = [ack_wait_ns, *limits.redelivery_backoff_ns][: max_deliver if max_deliver > 0 else None]
    return settings, notes


def push_settings(origin: DurableIdentity, name: str, template: str, group: str | None = None) -> dict[str, str]:
    """Return the settings that make consumer `name` push to the subject that `template` gives. Raises ServerError."""
    subject = template.replace(CONSUMER_PLACEHOLDER, name)
    if not is_inbox(subject) or subject.startswith(("$", "_STAN.")):
        raise ServerError(
            f"deliver subject cannot be {quote(subject)}, allowed: a subject without whitespace, wildcards or empty"
            " tokens that does not begin with $ or _STAN."
        )
    if group is not None:
        if not is_inbox(queue := group.replace(CONSUMER_PLACEHOLDER, name)):
            raise ServerError(f"deliver group cannot be {quote(queue)}, allowed: a name without spaces or wildcards")
        return {"deliver_subject": subject, "deliver_group": queue}
    if not origin.queue_group:
        return {"deliver_subject": subject}
    queue = origin.queue_group if is_inbox(origin.queue_group) else names.candidates(origin.queue_group)[-1]
    return {"deliver_subject": subject, "deliver_group": queue}
