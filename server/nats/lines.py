"""Builds the NATS protocol lines that contain a subject, and rejects subjects that would break one (O763).

NATS has no escapes. A space or a line break in a subject would be read as another argument or another command, and NATS
closes a connection that sends too long a line. A *head* is the start of a line up to the sizes. Code that sends many
messages to one subject keeps the head, so that the subject is checked once.
"""

import logging
import secrets
from typing import Final

from server.clock import monotonic_ns
from server.errors import SubjectError
from stan_common.rate_limit import RateLimit

from . import reserved
from .subject_arguments import arguments, plain_sub_line

_QUEUE_BYTES: Final = 6
"""The random bytes in a generated NATS queue group name. It is short because messages between NATS servers carry it."""


logger = logging.getLogger(__name__)
_log_limit: Final = RateLimit(10_000_000_000)


def pub_head(subject: str | bytes, reply: str | bytes = b"") -> bytes:
    """Return `PUB subject [reply] `, to which the caller appends the size. Raises SubjectError."""
    return b"PUB " + arguments(subject, reply, numbers=1)


def hpub_head(subject: str | bytes, reply: str | bytes = b"") -> bytes:
    """Return `HPUB subject [reply] `, to which the caller appends the header and total sizes. Raises SubjectError."""
    return b"HPUB " + arguments(subject, reply, numbers=2)


def sub_line(subject: str, sid: int, *, only_new: bool = False) -> bytes:
    """Return the SUB lines that subscribe to `subject`. Raises SubjectError.

    An ordinary subscription can receive messages that were published before it existed, if they were already on a route
    to its NATS server for another subscriber. `only_new` prevents that by subscribing as the only member of a new queue
    group, because a routed message goes only to the queue groups that existed when it was published. Permissions may
    deny queue groups, so an ordinary SUB with the same ID follows. NATS ignores it if the first one succeeded.
    """
    queues = (secrets.token_urlsafe(_QUEUE_BYTES), "") if only_new else ("",)
    return b"".join(plain_sub_line(subject, sid, queue) for queue in queues)


def pub_head_or_log(subject: str | bytes, reply: str | bytes = b"") -> bytes:
    """Return `PUB subject [reply] `, or b"" if `subject` is empty or either subject is invalid.

    An invalid subject is logged. An empty one is not, since it belongs to a request that expects no reply (B18).
    """
    try:
        return pub_head(subject, reply) if subject else b""
    except SubjectError as error:
        if _log_limit.admit("", monotonic_ns()) is not None:
            logger.error("A message was not sent: %s", error)  # noqa: TRY400  a traceback adds nothing
        return b""


def inbox_head(inbox: str | bytes, reply: str | bytes = b"") -> bytes:
    """Like `pub_head_or_log`, for a subject that a client has supplied. The result is also b"" if that is reserved."""
    return b"" if reserved.refuses(inbox) else pub_head_or_log(inbox, reply)


def frame(head: bytes, payload: bytes) -> bytes:
    """Return the complete frame that publishes `payload`. `head` is `PUB subject [reply] `."""
    return b"%b%d\r\n%b\r\n" % (head, len(payload), payload)
