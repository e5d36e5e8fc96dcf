"""Maps a request target to the component that handles it (O303-O305, O313). Pure.

`http_base_path` is a prefix for the embedded NATS server's endpoints only (O305). This server's endpoints are matched
against the decoded path, as in the original. Requests for the embedded NATS server (the child process) keep the path as
the client sent it.
"""

import posixpath
import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final
from urllib.parse import parse_qs, quote, unquote

STREAMING: Final = "/streaming"
CONSOLE: Final = "/streaming/console"
SEARCH: Final = "/streaming/console/search"
DETAILS: Final = "/streaming/console/details"
TRAFFIC: Final = "/streaming/console/traffic"
COPIES: Final = "/streaming/console/copies"
ADDRESS: Final = "/streaming/console/address"
"""The endpoint from which `stan-admin` learns the other addresses of a server that it has reached locally."""
DIRECTORY: Final = "/streaming/console/directory"
"""The endpoint that names the data directory, for `stan-admin backup`. Only the local socket has it."""
EVENTS: Final = "/streaming/events"
DISK: Final = "/streaming/diskz"
METRICS: Final = "/metrics"
HEALTH: Final = "/healthz"
KIND: Final = "kind"
"""The query parameter whose presence routes `/healthz` to this server instead of the embedded NATS server."""

FORWARDED: Final = ("/streaming/channelsz", "/streaming/clientsz", "/streaming/historyz", DETAILS, TRAFFIC, COPIES)
"""The endpoints that accept `leader=1`. None may return payloads, which only the node that was asked can permit."""

FALLBACK_HEADER: Final = "Stan-Fallback"
"""The response header that says why a node has answered a request with `leader=1` itself (O361)."""

SERVER_HEADER: Final = "Stan-Server-Id"
"""The response header that tells a client behind a load balancer which server has answered (O1127)."""

_TARGET: Final = re.compile(r"(?is)(?:[a-z][a-z0-9+.-]*:(?://[^/?]*)?|(?=/))(/[^?]*)?(?:\?(.*))?")
"""Captures the path and query of a request target: `/path?query`, or `http://host/path?query` as proxies send it."""

_PRINTABLE: Final = "".join(map(chr, range(0x21, 0x7F)))


class Responder(Enum):
    """The component that handles a request."""

    STREAMING = auto()
    CONSOLE = auto()
    SEARCH = auto()
    EVENTS = auto()
    DISK = auto()
    METRICS = auto()
    HEALTH = auto()
    CHILD = auto()
    REDIRECT = auto()
    """The path is not canonical. The route has the canonical path, percent-encoded (O313), or a relative one."""
    EXTERNAL = auto()
    """The path would belong to the NATS server, but that server is external and is not proxied (O304)."""


_EXACT_PATHS: Final = {
    CONSOLE: Responder.CONSOLE,
    SEARCH: Responder.SEARCH,
    EVENTS: Responder.EVENTS,
    DISK: Responder.DISK,
    METRICS: Responder.METRICS,
}


@dataclass(frozen=True, slots=True)
class Route:
    """A routed request. `path` is decoded unless the request is proxied or redirected; `query` never is."""

    responder: Responder
    path: str
    query: str


def normalize_base_path(base_path: str) -> str:
    """Return `http_base_path` in the form `/a/b`, or an empty string, regardless of extra or missing slashes."""
    segments = [segment for segment in base_path.split("/") if segment]
    return "".join(f"/{segment}" for segment in segments)


def route(target: str, *, base_path: str, has_child: bool) -> Route | None:
    """Return the route for the target of a request line, or None if it has no path. `base_path` must be normalized."""
    match = _TARGET.fullmatch(target)
    if match is None:
        return None
    raw_path = _percent_encode(match[1] or "")
    query = _percent_encode(match[2] or "")
    path = unquote(raw_path, errors="surrogateescape")
    canonical = _canonical(path)
    if canonical != path:
        return Route(Responder.REDIRECT, quote(canonical, safe="/$&+,:;=@", errors="surrogateescape"), query)
    if raw_path == CONSOLE + "/":
        # The page's links are relative to the path without the slash. A relative redirect keeps a proxy's prefix.
        return Route(Responder.REDIRECT, "../console", query)
    own = _own_responder(path, query, base_path=base_path, has_child=has_child)
    if own is not None:
        return Route(own, path, query)
    return Route(Responder.CHILD, raw_path, query)


def _canonical(path: str) -> str:
    """Remove repeated slashes and dot segments. The result has one leading slash, so it cannot name another host."""
    canonical = posixpath.normpath("/" + path.lstrip("/"))
    return canonical + "/" if path.endswith("/") and canonical != "/" else canonical


def _own_responder(path: str, query: str, *, base_path: str, has_child: bool) -> Responder | None:
    """Return the responder for a decoded `path`, or None if the request is proxied to the embedded NATS server."""
    if path in _EXACT_PATHS:
        return _EXACT_PATHS[path]
    if path == STREAMING or path.startswith(STREAMING + "/"):
        return Responder.STREAMING
    if path in (HEALTH, base_path + HEALTH) and (not has_child or KIND in parameters(query)):
        return Responder.HEALTH
    return None if has_child else Responder.EXTERNAL


def asks_leader(route: Route) -> bool:
    """Return whether a request is for the leader's response. JSONP is not forwarded, because browsers execute it."""
    if route.path not in FORWARDED:
        return False
    values = parameters(route.query)
    return values.get("leader") == "1" and "callback" not in values


def parameters(query: str) -> dict[str, str]:
    """Return the first value of each query parameter. A parameter without a value maps to an empty string."""
    return {name: values[0] for name, values in parse_qs(query, keep_blank_values=True).items()}


def _percent_encode(text: str) -> str:
    """Percent-encode the characters that are not allowed in a request line. Existing escapes are kept."""
    return quote(text.encode(errors="surrogateescape"), safe=_PRINTABLE)
