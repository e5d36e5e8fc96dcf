"""Decides from JetStream's descriptions whether the consumer of a moved durable misses messages (O1298). Pure."""

from collections.abc import Container

from server.config.units import quote
from server.extensions.jetstream.client.api import time_ns
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.consumers.descriptions import (
    FINISHED,
    STATE,
    Consumers,
    is_attached,
    metadata_of,
    next_of,
)
from server.extensions.jetstream.copying.stream_view import state_of
from store.entries.operations import MoveMark


def skipping_setting(consumer: Info, stream: Info, mark: MoveMark, subject: str) -> str:
    """Describe the setting that lets a consumer skip messages of its durable, or return "" if it has none.

    `subject` is that of the channel's messages in the stream, and may have wildcards.
    """
    config = consumer["config"]
    if not _receives(consumer, subject) and not receives_all(consumer, stream):
        return f"a filter that does not cover the subject {quote(subject)}"

    if config["ack_policy"] not in ("explicit", "all"):
        return f"the ack policy {quote(config['ack_policy'])}"

    policy = config.get("deliver_policy", "all")
    if policy == "all" or metadata_of(consumer, STATE) == FINISHED:
        return ""
    if time_ns(consumer["created"]) <= mark.stream_time_ns:  # the operator has adopted it with this start
        return ""
    if policy != "by_start_sequence":
        return f"the deliver policy {quote(policy)}"
    start, first = config["opt_start_seq"], max(mark.stream_seq, state_of(stream).removed_to + 1)
    return f"the start sequence {start} instead of {first}" if start > first else ""


def receives_all(consumer: Info, stream: Info) -> bool:
    return all(_receives(consumer, subject) for subject in stream["config"].get("subjects") or [">"])


def _receives(consumer: Info, subject: str) -> bool:
    config = consumer["config"]
    filters = config.get("filter_subjects") or [config.get("filter_subject") or ">"]
    return any(_covers(one, subject) for one in filters)


def _covers(pattern: str, subject: str) -> bool:
    """Return whether `pattern` matches everything that `subject` does. Both may have wildcards."""
    patterns, tokens = pattern.split("."), subject.split(".")
    for wanted, part in zip(patterns, tokens, strict=False):
        if wanted == ">":
            return True
        if part == ">" or wanted not in ("*", part):
            return False
    return len(patterns) == len(tokens)


def count_dropped(consumer: Info, previous: Info | None, stream: Info) -> int:
    """Return a lower bound on the messages that a stream has removed before their delivery to a consumer.

    `stream` must have been read before `consumer`. `previous` is the consumer's description at the last check.

    The consumer's position stays before the start of the stream only until its next delivery, and a purge advances it
    at once. After that, the loss shows as a position that has advanced by more than the number of deliveries.
    """
    # Nothing shows which subjects the removed messages had, and a stream's `subjects` need not cover all of them.
    has_other_subjects = any(map(stream["config"].get, ("sources", "mirror", "subject_transform")))
    if not (_receives(consumer, ">") if has_other_subjects else receives_all(consumer, stream)):
        return 0
    removed_to = state_of(stream).removed_to
    dropped = max(removed_to - _position(consumer), 0)
    if previous is None or previous["created"] != consumer["created"]:
        return dropped
    deliveries: int = consumer["delivered"]["consumer_seq"] - previous["delivered"]["consumer_seq"]
    if deliveries < 0:  # it was reset
        return dropped
    passed = _position(consumer) - _position(previous) - deliveries
    return dropped + max(min(passed, removed_to - _position(previous)), 0)


def has_backlog(consumer: Info) -> bool:
    """Return whether a consumer has unacknowledged messages. If it has none, its ack floor may still be far behind."""
    return bool(consumer["num_pending"] or consumer["num_ack_pending"])


def is_idle(consumer: Info, mark: MoveMark) -> bool:
    """Return whether a moved durable's consumer has a backlog, and has not advanced since the move (O1680).

    A new consumer's ack floor is 0 until its first message is acknowledged. An adopted one has had acks before.
    A redelivery shows that an application reads the consumer, even if its first message keeps failing.
    """
    if consumer["num_redelivered"]:
        return False
    floor = consumer["ack_floor"]
    return has_backlog(consumer) and (not floor["consumer_seq"] or floor["stream_seq"] + 1 == mark.stream_seq)


def newest_in_use(consumers: Consumers, moved: Container[str]) -> Info | None:
    """Return the newest durable consumer that an application has created and used, other than those in `moved`."""
    durables = (one for name, one in consumers.items() if one["config"].get("durable_name") and name not in moved)
    used = (one for one in durables if one["delivered"]["consumer_seq"] or is_attached(one))
    foreign = (one for one in used if not metadata_of(one, STATE))
    return max(foreign, key=lambda one: time_ns(one["created"]), default=None)


def first_needed(consumer: Info) -> int:
    """Return a lower bound on the sequences that a consumer has yet to acknowledge.

    The ack floor stays 0 until the first ack, even if the consumer has started at the stream's end.
    """
    return next_of(consumer) if consumer["num_ack_pending"] else _position(consumer) + 1


def slowest_needed(consumers: Consumers, moved: Container[str], removed_to: int) -> Info | None:
    """Return the durable consumer that needs the oldest message, or None if none has a backlog.

    A consumer that has missed messages up to `removed_to` counts as abandoned, unless its name is in `moved`.
    """
    durables = (one for one in consumers.values() if one["config"].get("durable_name") and has_backlog(one))
    needed = (one for one in durables if one["name"] in moved or _position(one) >= removed_to)
    return min(needed, key=first_needed, default=None)


def _position(consumer: Info) -> int:
    """Return the last stream sequence that the consumer has received or passed."""
    return int(max(consumer["delivered"]["stream_seq"], consumer["config"].get("opt_start_seq", 1) - 1))
