"""Serves the web console: a single HTML page with inline CSS and JavaScript that contacts only the monitoring port.

Channel and client names are untrusted input. The Content Security Policy therefore allows only this style sheet and
this script, by their hashes, and forbids turning strings into HTML.
"""

from base64 import b64encode
from hashlib import sha256
from pathlib import Path
from typing import Final

from server.monitoring.response import EndpointResponse

WEB_DIRECTORY: Final = Path(__file__).with_name("web")

SCRIPTS: Final = (
    "text.js",
    "time.js",
    "place.js",
    "keyboard.js",
    "scrolling.js",
    "chart.js",
    "table.js",
    "freshness.js",
    "polling.js",
    "leader.js",
    "live.js",
    "scan.js",
    "channels.js",
    "clients.js",
    "cluster.js",
    "disk.js",
    "problems.js",
    "overview.js",
    "payload.js",
    "search.js",
    "message-place.js",
    "messages.js",
    "watch.js",
    "details.js",
    "main.js",
)
"""The script files, in the order in which they are concatenated into one JavaScript module."""

CONTENT_TYPE: Final = "text/html; charset=utf-8"


class Console:
    """The console's HTML page and its response headers, assembled from the files in `WEB_DIRECTORY`."""

    def __init__(self) -> None:
        style = _read("console.css")
        script = "".join(map(_read, SCRIPTS))
        self.text = _read("console.html").replace("{style}", style).replace("{script}", script)
        policy = (
            f"default-src 'none'; script-src {_hash_source(script)}; style-src {_hash_source(style)}; "
            "connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
            "require-trusted-types-for 'script'; trusted-types 'none'"
        )
        self.etag = f'"{sha256(self.text.encode()).hexdigest()[:32]}"'
        self._headers = (
            ("Content-Security-Policy", policy),
            ("X-Content-Type-Options", "nosniff"),
            ("Referrer-Policy", "no-referrer"),
            ("Cache-Control", "no-cache"),  # browsers may cache the page but must revalidate it
            ("ETag", self.etag),
        )

    def respond(self, if_none_match: str) -> EndpointResponse:
        """Return the page, or 304 Not Modified if the request's If-None-Match header matches the entity tag."""
        if self.etag in if_none_match or if_none_match.strip() == "*":
            return EndpointResponse(304, CONTENT_TYPE, (), self._headers)
        return EndpointResponse(200, CONTENT_TYPE, (self.text,), self._headers)


def _read(name: str) -> str:
    return (WEB_DIRECTORY / name).read_text(encoding="utf-8")


def _hash_source(text: str) -> str:
    """Return the hash expression that allows an inline script or style with this content. Source: CSP 3, 2.3.1."""
    return f"'sha256-{b64encode(sha256(text.encode()).digest()).decode()}'"
