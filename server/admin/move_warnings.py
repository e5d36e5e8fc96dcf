"""Warns that a channel move tightens a limit, or changes when, or where, messages become dead letters (O799).

The recipient applies its own configuration. Such a move is not refused, because an entry for the channel can be added
to the recipient's list only after the move.
"""

import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from server.admin.data_requests import DataLink
from server.admin.output import clean
from server.config.units import format_duration, quote
from server.errors import ServerError
from server.protocol.data_api import UnknownRequestError
from server.protocol.data_requests import DeadLetterSettings, ReadDeadLetterSettings
from server.protocol.names import NAME_MAX_BYTES
from server.protocol.subjects import OUTBOX_PREFIX

REPLY_TIMEOUT_S: Final = 15.0
"""Seconds to wait for the recipient's settings."""

LIMITS: Final = {
    "max_msgs": "older messages are removed sooner",
    "max_bytes": "older messages are removed sooner",
    "max_age_ns": "messages expire sooner",
    "max_inactivity_ns": "once it is idle for that long, it is deleted with its messages and durables",
    "max_subs": "further subscriptions are refused",
}
"""The effect of lowering each limit, by its field in `DeadLetterSettings`."""


def differences(name: str, group: str, before: DeadLetterSettings, after: DeadLetterSettings) -> Iterator[str]:
    """Describe how the settings that `group` has for the channel, `after`, differ from those of the donor."""
    subject, channel = f"group {quote(group)} has", f"for channel {quote(name)}"
    for field, effect in LIMITS.items():
        new, old, show = getattr(after, field), getattr(before, field), format_duration if "_ns" in field else str
        if new and (not old or new < old):
            limit = f"{field.removesuffix('_ns')} {show(new)}"
            yield f"{subject} {limit} {channel}, instead of {show(old) if old else 'no limit'}: {effect}"
    if {before.has_stream, after.has_stream} == {True, None}:
        yield f"a leader is too old to compare the streams {channel}: check that both groups use the same JetStream"
    if after.max_deliveries != before.max_deliveries:
        effect = "" if after.max_deliveries else ": messages are redelivered until they are acknowledged"
        yield f"{subject} max_deliveries {after.max_deliveries} {channel}, instead of {before.max_deliveries}{effect}"
    if after.max_deliveries and after.dead_letters != before.dead_letters:
        effect = "" if after.dead_letters else ": messages that reach max_deliveries are dropped"
        own, former = quote(after.dead_letters), quote(before.dead_letters)
        yield f"{subject} dead_letters {own} {channel}, instead of {former}{effect}"
    if after.max_deliveries and len(f"{OUTBOX_PREFIX}{group}.{after.dead_letters}".encode()) > NAME_MAX_BYTES:
        yield (
            f"group {quote(group)} can store dead letters {channel} only if it also owns {quote(after.dead_letters)}, "
            f"because the name of an outbox for that channel would exceed {NAME_MAX_BYTES} bytes"
        )


async def warn(data: DataLink, name: str, group: str, before: DeadLetterSettings) -> None:
    """Print the differences between `before` and the settings of `group`, which must exist."""
    try:
        after = await data.request_named(ReadDeadLetterSettings(name=name, server=group), REPLY_TIMEOUT_S)
        texts = list(differences(name, group, before, after))
    except ServerError as error:  # this must not turn a completed move into a failure
        texts = [f"the limits and dead-letter settings for channel {quote(name)} were not compared: {error}"]
    for text in texts:
        print(f"stan-admin: warning: {clean(text)}", file=sys.stderr)


async def warn_of_plan(data: DataLink, names: Iterable[str], group: str) -> None:
    """Print the warnings that moving the channels to `group`, which must exist, would cause. Raises ServerError."""
    for name in names:
        with suppress(UnknownRequestError):
            await warn(data, name, group, await data.request(ReadDeadLetterSettings(name=name, channel=name)))
