"""Checks a server's messages against the publishes that were acknowledged. This module is pure."""

import zlib
from collections.abc import Mapping, Sequence
from typing import Final

from tests.support.checkers.ledger import Ledger

KEPT: Final = {"few": 7}
"""The `max_msgs` of the channels that have this limit in a setup with limits."""

IDLE: Final = "idle"
"""The channel that `max_inactivity` may delete at any time. The checker does not cover it."""

FULL: Final = "full"
"""The channel with a small `max_subs`. The checker does not cover it, because it may have no room for a reader."""


def label(data: bytes) -> str:
    """Return a short text that identifies a payload."""
    return f"{data.partition(b' ')[0].decode(errors='replace')}/{zlib.crc32(data):08x}"


def violations(
    acknowledged: Mapping[str, Sequence[str]], served: Mapping[str, Mapping[int, str]], *, has_limits: bool
) -> list[str]:
    """Compare the labels that were acknowledged, in order, with those that are served, by sequence.

    Publishes are sent one at a time and all get a reply, so the n-th acknowledged message of a channel has sequence n.
    """
    found = []
    for channel in sorted({*acknowledged, *served} - {IDLE, FULL}):
        kept = KEPT.get(channel, 0) if has_limits else 0
        expected = list(enumerate(acknowledged.get(channel, ()), 1))[-kept:]
        ledger = Ledger(dict.fromkeys(expected), set(expected))
        actual = set(served.get(channel, {}).items())
        lost = sorted(ledger.lost(actual))
        invented = sorted(ledger.invented(actual))
        if lost or invented:
            found.append(f"{channel}: acknowledged but missing: {lost}; served but not expected: {invented}")
    return found
