"""Decides which subjects the server never sends to on a client's behalf (O249).

NATS checks a publisher's permission for the subject of a message, but not for its reply subject, nor for an inbox in
its payload. Without this rule, any client could make the server publish to the cluster's subjects for it.

The rule lists what is refused, because inboxes can have any prefix. It covers all cluster IDs, because servers may
share a NATS user.
"""

import logging
import re
from typing import Final

from server.clock import monotonic_ns
from server.errors import LINE_SHOWN_MAX
from stan_common.rate_limit import RateLimit

PREFIXES: Final = (
    *(b"_STAN.%b." % token for token in (b"discover", b"pub", b"sub", b"unsub", b"subclose", b"close")),
    *(b"_STAN.%b." % token for token in (b"raft", b"data", b"ft", b"part")),
    *(b"$%b." % token for token in (b"SYS", b"JS", b"JSC", b"NRG", b"KV", b"O", b"OBJ", b"MQTT")),
)

_GATEWAY_ROUTE: Final = re.compile(rb"\A(?:\$GR\.[^.]*\.|_GR_\.[^.]*\.[^.]*\.)+")
"""The prefix with which gateways route a reply. They deliver the message to the rest of the subject."""

logger = logging.getLogger(__name__)
_log_limit: Final = RateLimit(10_000_000_000)
_configured: Final[set[bytes]] = set()


def reserve_discovery(connect_subject: str) -> None:
    """Reserve a subject for connect requests and its pings, whose prefix is configurable, for the whole process."""
    _configured.add(connect_subject.encode())
    _configured.add(f"{connect_subject}.pings".encode())


def refuses(subject: str | bytes) -> bool:
    """Return whether `subject`, which a client or a request has supplied, is reserved. If so, log that."""
    encoded = subject.encode(errors="surrogatepass") if isinstance(subject, str) else subject
    if encoded.startswith((b"$GR.", b"_GR_.")):
        encoded = _GATEWAY_ROUTE.sub(b"", encoded)
    if not encoded.startswith(PREFIXES) and encoded not in _configured:
        return False
    suppressed = _log_limit.admit("", monotonic_ns())
    if suppressed is not None:
        logger.warning(
            "Refused to send to %r on a client's behalf: the subject is reserved for streaming servers or NATS. "
            "Clients must use inboxes such as _INBOX.>%s",
            encoded[:LINE_SHOWN_MAX].decode(errors="replace"),
            f" ({suppressed} similar ones not shown)" if suppressed else "",
        )
    return True
