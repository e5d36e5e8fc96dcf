"""Reads the monitoring endpoints of one node over HTTP or HTTPS."""

import http.client
import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from typing import Annotated, Any, Final, NamedTuple
from urllib.parse import urlencode, urlsplit

import typer

from server.admin.arguments import addresses
from server.admin.output import fail
from server.config.nats_urls import redact_url
from server.errors import ServerError
from server.monitoring.routes import FALLBACK_HEADER
from stan_common.tls import system_context

TIMEOUT_S: Final = 5.0
"""Timeout in seconds for connecting, and for each read of the response."""

FORWARDED_TIMEOUT_S: Final = 15.0
"""The timeout of a request with `leader=1`. A follower waits up to 10 seconds for the leader's answer."""

PAGE_ENTRIES: Final = 1000

SERVER_PATH: Final = "/streaming/serverz"

NATS_GREETING: Final = "INFO {"

Entry = dict[str, Any]
"""A JSON object from a monitoring endpoint. Its fields are described in docs/reference/endpoints.md."""


_LABEL: Final = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')

Urls = Annotated[
    list[str],
    typer.Option(
        "--monitor",
        "--monitoring",
        "-m",
        metavar="URL[,URL]",
        envvar="STAN_MONITOR",
        help="Monitoring URLs of the nodes, separated by commas or spaces.",
    ),
]

DEFAULT_URLS = ["http://127.0.0.1:8222"]


class MetricSample(NamedTuple):
    """The value and labels of one Prometheus sample from `/metrics`. Label values are not unescaped."""

    value: float
    labels: Mapping[str, str]


class MonitorError(ServerError):
    """A monitoring endpoint could not be read. The message includes the node's URL and the reason."""


class UnknownNameError(MonitorError):
    """The requested client or channel does not exist."""


class Monitor:
    """An HTTP client for one node's monitoring port. Raises MonitorError unless `url` is a URL or `host:port`."""

    def __init__(self, url: str) -> None:
        has_scheme = "://" in url
        self.url = (url if has_scheme else f"http://{url}").rstrip("/")
        try:
            parts = urlsplit(self.url)
            host = parts.hostname
            self._port = parts.port
        except ValueError:
            host = None
            self._port = None
            parts = urlsplit("")
        is_web = parts.scheme in ("http", "https") and (has_scheme or self._port is not None)
        if not is_web or not host or "@" in url or parts.query or parts.fragment:
            raise MonitorError(
                f'monitoring URL "{redact_url(url)}" cannot be used,'
                " allowed: host:port, http://host:port or https://host:port"
            )
        self._host = host
        self._is_secure = parts.scheme == "https"
        self._prefix = parts.path
        self._fallback = ""

    def take_fallback(self) -> str:
        """Return a warning if the node has answered in place of its leader since the last call, or else ""."""
        reason = self._fallback
        self._fallback = ""
        return reason and f"{self.url} shows only what it knows itself, without the leader's rates: {reason}"

    def get_json(self, path: str, **parameters: str | int) -> Entry:
        """Return the JSON document at `path`. Raises MonitorError unless the status is 200."""
        status, text = self.fetch(path, **parameters)
        if status == HTTPStatus.NOT_FOUND and {"client", "channel"} & parameters.keys():
            raise UnknownNameError(text.strip())
        if status == HTTPStatus.NOT_FOUND and path == SERVER_PATH:  # for example, an external NATS server's port
            raise self._not_streaming()
        if status != HTTPStatus.OK:
            raise MonitorError(f"{self.url}{path}: {text[:200].strip()}")
        return self._document(text)

    def get_optional_json(self, path: str, *, attempts: int = 1, **parameters: str | int) -> Entry | None:
        """Return the JSON document at `path`, or None if the node's release has no such endpoint.

        While the status is 503, the request is sent up to `attempts` times.
        """
        for _ in range(attempts):
            status, text = self.fetch(path, **parameters)
            if status != HTTPStatus.SERVICE_UNAVAILABLE:
                break
        if status not in (HTTPStatus.OK, HTTPStatus.NOT_FOUND):
            raise MonitorError(f"{self.url}{path}: {text[:200].strip()}")
        return self._document(text) if status == HTTPStatus.OK else None

    def health(self) -> tuple[str, str]:
        """Return the node's health (`ready`, `degraded` or `not ready`), and the reason if it is not `ready`."""
        status, text = self.fetch("/healthz", kind="ready")
        error = str(self._document(text).get("error", ""))
        if status != HTTPStatus.OK:
            return "not ready", error or text
        return "degraded" if error else "ready", error

    def entries(
        self, path: str, field: str, *, has_subs: bool = True, offset: int = 0, limit: int = 0, **parameters: int
    ) -> Iterator[Entry]:
        """Yield the objects in the list `field` of a paginated endpoint. A `limit` of 0 means all.

        Objects may be missed if the list changes between two pages.
        """
        end = offset + limit if limit else None
        total = offset + 1
        while offset < (total if end is None else min(end, total)):
            size = PAGE_ENTRIES if end is None else min(PAGE_ENTRIES, end - offset)
            page = self.get_json(path, subs=int(has_subs), offset=offset, limit=size, **parameters)
            total = page["total"]
            yield from page.get(field) or ()
            offset += size

    def samples(self, names: Collection[str]) -> Mapping[str, MetricSample]:
        """Return those of the single-sample metrics `names` that exist. `/metrics` is long, so reading stops early."""
        by_name: dict[str, MetricSample] = {}
        with self._response("/metrics", {"subs": 0}) as response:
            while response.status == HTTPStatus.OK and len(by_name) < len(names) and (line := response.readline()):
                series, _, value = line.decode().rpartition(" ")
                name, _, labels = series.partition("{")
                if name in names:
                    by_name[name] = MetricSample(float(value), dict(_LABEL.findall(labels)))
        return by_name

    def series(self, name: str) -> list[MetricSample]:
        """Read all samples of one metric that has labels. Reading stops after the last of them."""
        samples: list[MetricSample] = []
        with self._response("/metrics", {"subs": 0}) as response:
            while response.status == HTTPStatus.OK and (line := response.readline().decode()):
                if line.startswith(f"{name}{{"):
                    labels, _, value = line.removeprefix(name).rpartition(" ")
                    samples.append(MetricSample(float(value), dict(_LABEL.findall(labels))))
                elif samples:
                    break
        return samples

    def fetch(self, path: str, **parameters: str | int) -> tuple[int, str]:
        """Return the HTTP status and body of a GET request. Raises MonitorError."""
        with self._response(path, parameters) as response:
            self._fallback = response.getheader(FALLBACK_HEADER, self._fallback)
            return response.status, response.read().decode(errors="replace")

    @contextmanager
    def _response(self, path: str, parameters: Mapping[str, str | int]) -> Iterator[http.client.HTTPResponse]:
        timeout_s = FORWARDED_TIMEOUT_S if parameters.get("leader") else TIMEOUT_S
        connection = (
            http.client.HTTPSConnection(self._host, self._port, timeout=timeout_s, context=system_context())
            if self._is_secure
            else http.client.HTTPConnection(self._host, self._port, timeout=timeout_s)
        )
        try:
            query = f"?{urlencode(parameters, errors='surrogateescape')}" if parameters else ""
            connection.request("GET", f"{self._prefix}{path}{query}")
            yield connection.getresponse()
        except (OSError, http.client.HTTPException, UnicodeError) as error:  # UnicodeError: invalid host name
            raise MonitorError(f"{self.url}: {_reason(error)}") from error
        finally:
            connection.close()

    def _document(self, text: str) -> Entry:
        try:
            document = json.loads(text)
        except ValueError:
            document = None
        if not isinstance(document, dict):
            raise self._not_streaming()
        return document

    def _not_streaming(self) -> MonitorError:
        return MonitorError(f"{self.url} is not the monitoring port of a streaming server")


def _reason(error: Exception) -> str:
    if isinstance(error, http.client.BadStatusLine) and str(error).startswith(NATS_GREETING):
        return "this is a NATS server's client port, monitoring is usually 8222"
    reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
    return f"{reason[:1].lower()}{reason[1:]}"


@contextmanager
def open_monitors(urls: list[str]) -> Iterator[list[Monitor]]:
    """Yield a client for each monitoring URL. A MonitorError within the block exits the command."""
    try:
        yield [Monitor(url) for text in urls for url in addresses(text)]
    except MonitorError as error:
        fail(str(error))
