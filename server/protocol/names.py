"""Validates the names that clients choose, and derives JetStream names from them. Pure.

The rules are B60 (client ID), B61 and B62 (channel), B41 and B85 (an inbox must be a NATS subject that can be published
to) and B66 (lengths).
"""

import re
from typing import Final

NAME_MAX_BYTES: Final = 255
"""Maximum length of a channel, durable or queue group name, in bytes of UTF-8 (B62, B66)."""

SUBJECT_MAX_BYTES: Final = 1024
"""The maximum length of an inbox, in bytes. Two subjects of this length fit NATS's 4096-byte control line."""

ID_MAX_BYTES: Final = 1024
"""The maximum length of a new client ID, connection ID or guid, which the server keeps in memory (B60)."""

JETSTREAM_NAME_ALLOWED: Final = f"1 to {NAME_MAX_BYTES} bytes without whitespace or any of . * > / \\"

_JETSTREAM_REFUSED = re.compile(r"[ \t\r\n\f\0.*>/\\\ud800-\udfff]")
_CLIENT_ID = re.compile(r"[A-Za-z0-9_-]+", re.ASCII)
_CHANNEL_REFUSED = re.compile(r"[/*>\x00-\x20\x7f-\x9f\ud800-\udfff]|\s")
_INBOX = re.compile(r"[^\s.*>\x00-\x20\x7f\ud800-\udfff]+(?:\.[^\s.*>\x00-\x20\x7f\ud800-\udfff]+)*")
"""Matches a literal NATS subject. Surrogates are excluded: they represent invalid UTF-8 on a command line."""


def is_client_id(name: str) -> bool:
    """Return whether `name` consists of one or more of the characters `a-z A-Z 0-9 _ -` (B60)."""
    return _CLIENT_ID.fullmatch(name) is not None  # unlike `$`, `fullmatch` rejects a trailing newline


def is_channel(name: str) -> bool:
    """Return whether `name` is a literal channel name (B61) of at most 255 bytes (B62)."""
    if not name or name[0] == "." or name[-1] == "." or ".." in name:
        return False
    if _CHANNEL_REFUSED.search(name) is not None:
        return False
    return len(name.encode()) <= NAME_MAX_BYTES


def is_inbox(subject: str) -> bool:
    """Return whether `subject` can be published to: it has no whitespace, wildcard or empty token (B41, B85)."""
    return _INBOX.fullmatch(subject) is not None and len(subject.encode()) <= SUBJECT_MAX_BYTES


def is_jetstream_name(name: str) -> bool:
    return _JETSTREAM_REFUSED.search(name) is None and 0 < len(name.encode()) <= NAME_MAX_BYTES


def fits(name: str) -> bool:
    """Return whether a durable or queue group name is short enough to be stored (B66)."""
    return len(name.encode()) <= NAME_MAX_BYTES


def length_note(name: str, kind: str = "it") -> str:
    """Return the text to append to an error if `name` is too long, and otherwise an empty string."""
    size_bytes = len(name.encode(errors="replace"))
    if size_bytes <= NAME_MAX_BYTES:
        return ""
    return f": {kind} has {size_bytes} bytes, and the maximum is {NAME_MAX_BYTES}"


def with_hyphens(name: str) -> str:
    """Replace the dots of a channel's or durable's name, which JetStream does not allow in its names."""
    return name.replace(".", "-")


def joined_name(durable: str, queue_group: str) -> str:
    """Return the text from which the names of a durable's JetStream consumer are derived."""
    return "-".join(filter(None, (durable, queue_group)))


def default_consumer_name(durable: str, queue_group: str) -> str:
    """Return the name that a durable's JetStream consumer gets by default, provided that JetStream allows it."""
    return with_hyphens(joined_name(durable, queue_group))
