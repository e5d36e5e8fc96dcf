"""Builds the *notes*: the lines with which every node logs a removal that is not routine (O933 to O937). Pure.

The leader attaches a note to the operation that removes something, or to the first one if there are several steps. A
node logs the note when it has applied that operation. Scripts match these texts, so fields may only be added.
"""

from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

from server.broker.limits import protection
from server.config.models.channel_limits import EffectiveLimits
from server.config.units import quote
from server.protocol.data_api import Requester
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from store.entries.operations import Limits
from store.machine.state import Channel, Consumer, QueueGroup

NAME_MAX_CHARS: Final = 255
"""The longest name that a note has in full. Every channel name fits, but client IDs have no length limit."""

Cause = Requester | str
"""The operator who asked for a removal, or the name of the setting or event that caused it."""


def describe(channel: Channel, action: str, cause: Cause, **details: int | str) -> str:
    """Return a note. Details that are empty strings are left out."""
    fields = [f"channel={quoted_name(channel.name)}", f"action={action}"]
    for key, value in details.items():
        if value != "":
            shown = quoted_name(value) if isinstance(value, str) else value
            fields.append(f"{key}={shown}")

    if isinstance(cause, Requester):
        fields += ["reason=operator", f"by={quoted_name(cause.name)}", f"via={cause.via}"]
    else:
        fields.append(f"reason={cause}")
    return " ".join(fields)


def quoted_name(name: str) -> str:
    """Quote a name for a log line, and shorten it if it is very long."""
    return quote(name if len(name) <= NAME_MAX_CHARS else f"{name[:NAME_MAX_CHARS]}...")


def of_deletion(channel: Channel, last_seq: int, cause: Cause) -> str:
    """Describe the deletion of a channel. `last_seq` includes the messages that are not applied yet."""
    span = {"first": channel.first_seq, "last": last_seq} if channel.first_seq <= last_seq else {}
    return describe(channel, "delete", cause, **span)


def is_of_inactivity(note: str) -> bool:
    """Return whether `note` describes the deletion of a channel by `max_inactivity`."""
    return note.endswith(" reason=max_inactivity")


def of_consumer(channel: Channel, record: Consumer, action: str, cause: Cause, **details: int | str) -> str:
    """Describe an action on a subscription or a queue group."""
    owner = {"group": record.name} if isinstance(record, QueueGroup) else {"client": record.client_id}
    return describe(channel, action, cause, durable=record.durable_name, **owner, **details)


def of_pause(channel: Channel, service: str, requester: Requester, *, is_paused: bool) -> str:
    """Describe a pause or a resume, which removes nothing but is logged on every node too (O1721)."""
    return describe(channel, "pause" if is_paused else "resume", requester, durable=service)


def is_of_pause(note: str) -> bool:
    """Return whether `note` describes a pause or a resume."""
    _, _, rest = note.partition(" ")  # a channel's name has no space
    return rest.startswith(("action=pause ", "action=resume "))


def of_limits(channel: Channel, limits: Limits) -> str:
    """Describe what new `limits` remove from a channel, or return "" if they remove nothing.

    The last sequence that `max_bytes` removes is not known without reading the messages, so the note has their size.
    """
    if channel.count <= 1 or channel.name.startswith(INTERNAL_CHANNEL_PREFIX):
        return ""

    reasons = []
    details = {"first": channel.first_seq}
    if 0 < limits.max_msgs < channel.count:
        reasons.append("max_msgs")
        details["last"] = channel.last_seq - limits.max_msgs
    size = channel.total_bytes + limits.message_overhead * channel.count
    if 0 < limits.max_bytes < size:
        reasons.append("max_bytes")
        details["bytes"] = size - limits.max_bytes
    return describe(channel, "trim", ",".join(reasons), **details) if reasons else ""


@dataclass(slots=True)
class ChangedSettings:
    """Remembers the channel settings that were tightened, until they first remove a message (O936).

    The leader enforces these settings with the same operations as routine expiry, and only the first gets a note.
    """

    _changes: dict[tuple[int, bool], tuple[str, int]] = field(default_factory=dict)
    """The setting and the channel's last sequence at its change, by channel ID and whether it is `max_age`."""

    def add(self, channel: Channel, setting: str) -> None:
        if channel.count and not channel.name.startswith(INTERNAL_CHANNEL_PREFIX):
            is_expiry = setting == "max_age"
            self._changes[channel.channel_id, is_expiry] = (setting, channel.last_seq)

    def _drop_change(self, channel: Channel, *, is_expiry: bool) -> None:
        self._changes.pop((channel.channel_id, is_expiry), None)

    def compare(self, channel: Channel, old: EffectiveLimits, new: EffectiveLimits) -> None:
        """Remember the settings that keep fewer messages under `new` than under `old`.

        An earlier change is forgotten if `max_age`, `min_age` or `remove_acked` is relaxed, but not if a size limit is.
        """
        # A limit of 0 is unlimited.
        if (new.max_age_ns or inf) < (old.max_age_ns or inf):
            self.add(channel, "max_age")
        elif new.max_age_ns != old.max_age_ns:
            self._drop_change(channel, is_expiry=True)

        old_history_ns = _history_ns(old)
        new_history_ns = _history_ns(new)
        if new_history_ns > old_history_ns:
            self._drop_change(channel, is_expiry=False)
        if new_history_ns < old_history_ns:
            self.add(channel, "remove_acked" if old_history_ns == inf else "min_age")
        elif new.refuse_when_full and new_history_ns:
            # The limits of such a channel remove only acknowledged messages, so they matter only if it keeps some.
            if _is_lowered_below(channel.count, old.max_msgs, new.max_msgs):
                self.add(channel, "max_msgs")
            elif _is_lowered_below(channel.counted_bytes, old.max_bytes, new.max_bytes):
                self.add(channel, "max_bytes")

    def compare_with_record(self, channel: Channel, new: EffectiveLimits) -> None:
        """Compare a new leader's settings with those that the previous leader has recorded in the channel."""
        stored = channel.limits
        # `by_leader` has the limits that only the leader enforces. Older data lacks it, which counts as no change.
        old_max_age_ns = (stored.by_leader or new).max_age_ns
        # Of the settings that `compare` remembers, only `max_age` concerns an ordinary channel.
        if new.is_work_queue or new.max_age_ns != old_max_age_ns:
            # A work queue's recorded settings take precedence. Without them, the channel was an ordinary one.
            plain = {"max_msgs": stored.max_msgs, "max_bytes": stored.max_bytes, "remove_acked": False, "min_age_ns": 0}
            recorded = protection.recorded_fields(channel)
            old_settings = {key: recorded.get(key, default) for key, default in plain.items()}
            old = replace(new, max_age_ns=old_max_age_ns, **old_settings)
            self.compare(channel, old, new)

    def take(self, channel: Channel, first_seq: int, *, is_expiry: bool = False) -> str:
        """Return the note for the removal of the messages below `first_seq`, or "" if that is routine."""
        setting, last_seq = self._changes.pop((channel.channel_id, is_expiry), ("", 0))
        if last_seq < channel.first_seq:
            return ""  # nothing has changed, or no message from before the change is left

        # A work queue finds the excess over `max_bytes` step by step, so `first_seq` may not be the end.
        last = "" if setting == "max_bytes" else first_seq - 1
        return describe(channel, "trim", setting, first=channel.first_seq, last=last)

    def forget(self, channel_id: int) -> None:
        for is_expiry in (False, True):
            self._changes.pop((channel_id, is_expiry), None)


def _is_lowered_below(stored: int, old_limit: int, new_limit: int) -> bool:
    """Return whether a limit was lowered to less than what the channel stores. A limit of 0 is unlimited."""
    is_lowered = (new_limit or inf) < (old_limit or inf)
    return is_lowered and new_limit < stored


def _history_ns(limits: EffectiveLimits) -> float:
    """Return the age up to which a channel keeps its acknowledged messages."""
    if limits.remove_acked and limits.min_age_ns < protection.KEEP_HISTORY_NS:
        return limits.min_age_ns
    return inf
