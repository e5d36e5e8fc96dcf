"""Combines a channel's recorded settings with those of a leader that may be out of date (B478). Pure.

A node with an outdated configuration can win an election, and must not delete what the previous leader kept. Each
leader therefore stores a work queue's settings in a *record*. The next one uses a *combination* of two *sides*: its
`own` settings and the `earlier` ones from the record. *Unfinished jobs* are the messages that a durable still needs,
and *history* is the rest. A limit of 0 means unlimited.
"""

import json
import math
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from server.config.models.channel_limits import EffectiveLimits
from server.config.models.model import StoreLimits
from store.entries.operations import LeaderLimits, Limits
from store.machine.extension_state import VALUE_MAX_BYTES
from store.machine.state import Channel

REMOVING_LIMITS: Final = ("max_msgs", "max_bytes", "max_age_ns", "max_inactivity_ns")

SETTINGS_KEY: Final = "queue.settings"
"""The extension state key of a JSON array with the `_FIELDS` in effect. Later releases may append to it.

A combination appends `keeps_for_all`, and an array with the values of `_REVERSIBLE` that the next leader starts from.
A stored array may lack both.
"""

OMITTED_NAMES: Final = "(too many names to record)"
"""Replaces a `keep_for` that does not fit into the record. The next leader waits for it, and so keeps every job."""

KEEP_HISTORY_NS: Final = 10**18
"""The `min_age` that suspends `remove_acked`, while the channel already keeps its jobs like any work queue."""

DEFAULT_LIMITS: Final = Limits(StoreLimits().max_msgs, StoreLimits().max_bytes, 0, LeaderLimits(0, 0, 0))
"""What counts as the earlier limits of a new channel. The leader knows only checksums of the other members' limits."""

_FIELDS: Final = (
    "max_msgs", "max_bytes", "max_age_ns", "max_inactivity_ns", "remove_acked", "min_age_ns", "refuse_when_full",
    "single_active", "max_deliveries", "dead_letters", "keep_for",
)  # fmt: skip
_REVERSIBLE: Final = ("max_msgs", "max_bytes", "remove_acked", "min_age_ns", "max_deliveries")
"""The fields that `_reverted` can set back to the value of one side."""


@lru_cache
def encode(limits: EffectiveLimits, earlier: EffectiveLimits | None = None) -> bytes:
    """Return the record of the settings in effect. If they are a combination, `earlier` is its recorded side."""
    if not limits.is_work_queue:
        return b""
    if earlier is None:
        return _dump(limits)

    passed_on = _reverted(limits, earlier)
    value = _dump(limits, passed_on)
    if len(value) <= VALUE_MAX_BYTES:
        return value
    return _dump(replace(limits, keep_for=(OMITTED_NAMES,), keeps_for_all=True), passed_on)


def _dump(limits: EffectiveLimits, passed_on: EffectiveLimits | None = None) -> bytes:
    values = [getattr(limits, name) for name in _FIELDS]
    if passed_on is not None:
        values += [limits.keeps_for_all, [getattr(passed_on, name) for name in _REVERSIBLE]]
    return json.dumps(values, ensure_ascii=False).encode()


def recorded_fields(channel: Channel) -> dict[str, Any]:
    """Return the values in the channel's record by name. The result is empty if it has no record."""
    values = json.loads(channel.extension_state.get(SETTINGS_KEY, b"[]"))
    return dict(zip((*_FIELDS, "keeps_for_all", "passed_on"), values, strict=False))


def earlier_settings(channel: Channel) -> EffectiveLimits | None:
    """Return the settings that a new leader combines with its own, or None if the channel has no record."""
    fields = recorded_fields(channel)
    if not fields:
        return None
    passed_on = fields.pop("passed_on", ())
    fields.update(zip(_REVERSIBLE, passed_on, strict=False))
    fields["keep_for"] = tuple(fields["keep_for"])
    return EffectiveLimits(max_subs=0, **fields)


def is_unrecorded_and_unlimited(channel: Channel) -> bool:
    """Return whether the channel has no record, and no stored limit that removes messages.

    It may then be a queue with `refuse_when_full`, which is stored without limits, whose leader could not record that.
    """
    stored = channel.limits
    ages = stored.by_leader
    if ages is None or SETTINGS_KEY in channel.extension_state:
        return False
    return not (stored.max_msgs or stored.max_bytes or ages.max_age_ns or ages.max_inactivity_ns)


@lru_cache
def without_removing_limits(limits: EffectiveLimits) -> EffectiveLimits:
    """Return `limits` without those that remove messages. With `refuse_when_full` they drop no job, and so remain."""
    if limits.refuse_when_full:
        return limits
    return replace(limits, max_msgs=0, max_bytes=0, max_age_ns=0, max_inactivity_ns=0)


@lru_cache
def no_tighter_than(own: EffectiveLimits, stored: Limits) -> EffectiveLimits:
    """Return `own`, loosened so that it removes nothing that a plain channel keeps under its `stored` limits."""
    ages = stored.by_leader or own
    return replace(
        own,
        max_msgs=_larger(own.max_msgs, stored.max_msgs),
        max_bytes=_larger(own.max_bytes, stored.max_bytes),
        max_age_ns=_larger(own.max_age_ns, ages.max_age_ns),
        max_inactivity_ns=_larger(own.max_inactivity_ns, ages.max_inactivity_ns),
        min_age_ns=KEEP_HISTORY_NS if own.remove_acked else own.min_age_ns,
    )


@lru_cache
def combine(own: EffectiveLimits, earlier: EffectiveLimits) -> EffectiveLimits:
    """Return settings that keep what either side keeps, and that have a limit if both sides have one.

    The result equals `own` if the work queue `earlier` adds nothing to it.
    """
    own_names = own.keep_for if own.is_work_queue else ()
    names = own_names + tuple(name for name in earlier.keep_for if name not in own_names)
    removes = own.remove_acked and earlier.remove_acked
    refuses = own.refuse_when_full or earlier.refuse_when_full
    combined = replace(
        own,
        max_msgs=_larger(own.max_msgs, earlier.max_msgs),
        max_bytes=_larger(own.max_bytes, earlier.max_bytes),
        max_age_ns=_larger(own.max_age_ns, earlier.max_age_ns),
        max_inactivity_ns=_larger(own.max_inactivity_ns, earlier.max_inactivity_ns),
        max_deliveries=own.max_deliveries if own.dead_letters else _larger(own.max_deliveries, earlier.max_deliveries),
        dead_letters=own.dead_letters or earlier.dead_letters,
        remove_acked=removes,
        min_age_ns=max(own.min_age_ns, earlier.min_age_ns) if removes else own.min_age_ns,
        refuse_when_full=refuses,
        single_active=own.single_active or earlier.single_active,
        keep_for=names,
        keeps_for_all=bool(names) and (_serves_all(own) or _serves_all(earlier)),
        stays_work_queue=not (removes or refuses),
    )

    if own.refuse_when_full != earlier.refuse_when_full and combined.dead_letters:
        # A job that the refusing side would give up must not fill the queue.
        refusing = own if own.refuse_when_full else earlier
        stricter = min(combined, refusing, key=_attempts)
        combined = replace(combined, max_deliveries=stricter.max_deliveries)

    if _is_limited(own) and _is_limited(earlier) and not _is_limited(combined):
        # The limits are of different kinds, such as a count and an age, so either could drop a job that the other
        # keeps. To stay bounded, the queue refuses publishes instead.
        sized = earlier if earlier.max_msgs or earlier.max_bytes else own
        return replace(
            combined,
            max_msgs=sized.max_msgs,
            max_bytes=sized.max_bytes,
            max_inactivity_ns=0,
            refuse_when_full=True,
            stays_work_queue=False,
        )
    return combined


@lru_cache
def without_history(own: EffectiveLimits, combined: EffectiveLimits) -> EffectiveLimits:
    """Return a combination that keeps both sides' unfinished jobs, but only the finished ones that `own` keeps."""
    return _reverted(combined, own) if own.is_work_queue else combined


def tightened(current: EffectiveLimits, wanted: EffectiveLimits) -> list[str]:
    """Return the names of the limits with which `wanted` can remove unfinished jobs that `current` keeps."""
    if wanted.refuse_when_full or not current.is_work_queue:
        return []
    return [
        key
        for key in REMOVING_LIMITS
        if getattr(wanted, key) and (current.refuse_when_full or not 0 < getattr(current, key) <= getattr(wanted, key))
    ]


def keeps_every_job(own: EffectiveLimits, combined: EffectiveLimits) -> bool:
    """Return whether replacing a combination with its side `own` neither loses nor reorders an unfinished job."""
    return own.is_work_queue and _reverted(combined, own) == own


def _reverted(combined: EffectiveLimits, side: EffectiveLimits) -> EffectiveLimits:
    """Return a combination with the values of one `side` wherever no unfinished job depends on the difference.

    Without this, one term of an outdated leader would turn off `remove_acked` and backpressure for its successors too.
    """
    limits = replace(combined, remove_acked=side.remove_acked, min_age_ns=side.min_age_ns, stays_work_queue=False)
    # Fewer attempts lose no job if it becomes a dead letter, nor does a smaller queue if it refuses publishes.
    if side.dead_letters and _attempts(side) < _attempts(limits):
        limits = replace(limits, max_deliveries=side.max_deliveries)
    if side.refuse_when_full:
        limits = replace(limits, max_msgs=side.max_msgs, max_bytes=side.max_bytes)
    return limits


def _is_limited(limits: EffectiveLimits) -> bool:
    return bool(limits.max_msgs or limits.max_bytes or limits.max_age_ns)


def _serves_all(limits: EffectiveLimits) -> bool:
    """Return whether the queue keeps jobs for every durable name, rather than only for those in `keep_for`."""
    return limits.is_work_queue and (limits.keeps_for_all or not limits.keep_for)


def _attempts(limits: EffectiveLimits) -> float:
    return limits.max_deliveries or math.inf


def _larger(first: int, second: int) -> int:
    """Return the larger of two limits, where 0 means unlimited."""
    return max(first, second) if first and second else 0
