"""Parses the control lines of a NATS server, and classifies its errors. Pure.

A *control line* is any line of the NATS protocol that does not begin a message.
"""

import json
import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

from server.errors import ProtocolError

PING: Final = b"PING\r\n"
PONG: Final = b"PONG\r\n"

HARMLESS_ERRORS: Final = (
    "permissions violation",
    "invalid subject",
    "invalid publish subject",
    "maximum subscriptions exceeded",
    "slow consumer",
)
"""Prefixes of the errors after which the NATS server keeps the connection open (O244). Any other error closes it."""

_QUOTED: Final = re.compile(r'"([^"]*)"')
_ENDS_WITH_QUEUE: Final = re.compile(r' using queue "[^"]*"$')
_ENDS_WITH_QUEUE_AND_SID: Final = re.compile(r' using queue "[^"]*" \(sid "([0-9]{1,20})"\)$')


class Verb(Enum):
    """The kinds of control line that a NATS server sends."""

    PING = auto()
    PONG = auto()
    OK = auto()
    INFO = auto()
    ERROR = auto()


@dataclass(frozen=True, slots=True)
class ErrorLine:
    """An `-ERR` line from the NATS server. `subject` is empty if the error does not name one."""

    text: str
    subject: str
    is_harmless: bool

    @property
    def kind(self) -> str:
        """The error text before its first quoted value, used to group similar errors for rate-limited logging."""
        return self.text.partition('"')[0]

    @property
    def denies_subscription(self) -> bool:
        """Whether NATS refused the subscription to `subject`, which then receives nothing until a retry is accepted.

        If `subject` is empty, the NATS server did not name the refused subscription.
        """
        return self.text.lower().startswith(
            ("permissions violation for subscription", "maximum subscriptions exceeded")
        )

    @property
    def denies_new_queue(self) -> bool:
        """Whether NATS refused a new queue subscription, as opposed to revoking an existing one."""
        return self.denies_subscription and _ENDS_WITH_QUEUE.search(self.text) is not None

    @property
    def revoked_queue_sid(self) -> int | None:
        """The ID of the queue subscription that NATS removed when it reloaded its permissions, or None."""
        match = _ENDS_WITH_QUEUE_AND_SID.search(self.text)
        return int(match[1]) if match is not None and self.denies_subscription else None

    @property
    def denies_publish(self) -> bool:
        return self.text.lower().startswith("permissions violation for publish")


def verb(line: bytes) -> Verb:
    """Return the kind of a control line, given without its CRLF. Raises ProtocolError if the kind is unknown."""
    match line.partition(b" ")[0].rstrip():
        case b"PING":
            return Verb.PING
        case b"PONG":
            return Verb.PONG
        case b"+OK":
            return Verb.OK
        case b"INFO":
            return Verb.INFO
        case b"-ERR":
            return Verb.ERROR
        case _:
            raise ProtocolError("unknown line", line=line)


def info(line: bytes) -> dict[str, Any]:
    """Return the JSON object of an `INFO {...}` line. Raises ProtocolError if there is none."""
    try:
        document = json.loads(line[len(b"INFO ") :])
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise ProtocolError("INFO line does not contain a JSON object", line=line)
    return document


def fault(line: bytes) -> ErrorLine:
    """Parse an `-ERR 'message'` line."""
    text = line[len(b"-ERR") :].decode(errors="backslashreplace").strip().strip("'")
    quoted = _QUOTED.search(text)
    return ErrorLine(
        text=text,
        subject=quoted[1] if quoted is not None else "",
        is_harmless=text.lower().startswith(HARMLESS_ERRORS),
    )
