"""Generates the reference of the monitoring endpoints from their routes and from real responses."""

import ast
import inspect
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from http import HTTPStatus
from itertools import groupby
from textwrap import dedent
from typing import Final

from server.monitoring import routes
from server.monitoring.console.page import Console
from server.monitoring.endpoints import health, query
from server.monitoring.endpoints.streaming import JsonEndpoint
from server.monitoring.http import events
from server.monitoring.http.limits import HttpLimits
from server.monitoring.metrics.exposition import CONTENT_TYPE
from server.monitoring.metrics.prometheus import SUBSCRIPTIONS
from server.monitoring.node_status import LAG_MAX_ENTRIES, NodeStatus
from server.monitoring.response import EndpointResponse
from tests.support.monitoring.source import STANDALONE, MonitoringSource

from .disk_fields import DISK_DOCUMENTS
from .document_fields import DOCUMENTS, Described, busy_source, fields_of, pages_of
from .markdown import FaultError, check_described, code, codes, head, table
from .source import texts_in

NAME: Final = "endpoints.md"

_ANYWHERE: Final = "callback"

_INTRODUCTION: Final = """\
Open the monitoring port with `-m PORT`, or with `-ms PORT` for HTTPS, which uses the certificate from `--tlscert`. The
configuration keys are [`http` and `https`](configuration.md#nats-keys-that-act-on-this-server). The endpoints ignore
the body of a request. They have no authentication, so restrict access at the network level.
"""

_NATS_PATHS: Final = (
    "/", "/varz", "/connz", "/routez", "/gatewayz", "/leafz", "/subsz", "/accountz", "/accstatz", "/jsz", "/healthz",
    "/stacksz", "/ipqueuesz",
)  # fmt: skip

_STREAMING_NOTES: Final = f"""\
All other paths are proxied to the embedded NATS server, whose documentation describes them:
{codes(_NATS_PATHS)}.

`http_base_path` applies to the NATS server's endpoints, but not to `/streaming` or `/metrics`. With an external NATS
server (`-ns`), the NATS endpoints show no activity, and this server answers `/healthz` even without `kind`.
"""

_PARAMETERS: Final = f"""\
## Parameters

If a parameter is repeated, its first value is used. A request may have at most {query.PAIRS_MAX} parameters.
"""

_HEALTH: Final = f"""\
## Health

| request | status 200 means |
|---|---|
| `kind=live` | No error has occurred that requires a restart. |
| `kind=ready` | The node is live, has recovered its state, is connected to NATS, and has at most \
{LAG_MAX_ENTRIES} committed log entries left to apply. A standalone server is also serving clients. \
A cluster node is also a member, and has kept up with a leader until at most five election timeouts ago. |
| `kind=ready&leader=1` | The node is ready, and is either in contact with a leader or a leader confirmed by a quorum. |

Followers are ready too. [Probes](../operate/monitor.md#probes) says what to do when a check fails.
"""

_ANSWERS: Final = """\
## Responses

An error response is one line of text. The following table shows sample requests and their responses.
"""

_FIELDS: Final = """\
## Response fields

Fields appear in the order listed, and are always present unless they are marked as optional.
Times are in RFC 3339 format, in the machine's time zone, with up to nine fractional
digits.
"""

_BOUNDS: Final = """\
## Limits of the monitoring port

These limits keep HTTP clients from overloading the server. Times are in seconds.
"""

_INTERNAL_BOUNDS: Final = frozenset({"evict_after_s", "accept_pause_s", "linger_s", "event_s", "stop_s"})
"""The page omits these fields of `HttpLimits`, because a client need not adapt to them."""


@dataclass(frozen=True, slots=True)
class Path:
    """An endpoint of this server. `names` lists its parameters, and `sample` is a query that it answers."""

    path: str
    names: Sequence[str]
    meaning: str
    sample: str = ""


PATHS: Final = (
    Path(routes.STREAMING, (), "links to the endpoints below"),
    Path("/streaming/serverz", (_ANYWHERE,), "the server, its state and its totals"),
    Path("/streaming/storez", (_ANYWHERE,), "limits and contents of the store"),
    Path(
        "/streaming/clientsz",
        ("offset", "limit", "subs", "rates", "sort", "client", "leader", _ANYWHERE),
        "connected clients",
    ),
    Path(
        "/streaming/channelsz",
        ("offset", "limit", "subs", "progress", "limits", "channel", "leader", _ANYWHERE),
        "channels",
    ),
    Path(
        "/streaming/statusz", (_ANYWHERE,), "[current problems](../operate/monitor.md#problems), nodes, mirrors, moves"
    ),
    Path("/streaming/historyz", ("leader", _ANYWHERE), "the rates of this node in the last hour"),
    Path(routes.DISK, ("limit", "channel"), "[this node's disk use, growth and forecast](../operate/disk-space.md)"),
    Path(
        "/streaming/servicez",
        ("channel", "service"),
        "[a service's unfinished messages](../operate/autoscaling.md); also as `/streaming/servicez/CHANNEL/SERVICE`",
    ),
    Path("/streaming/isFTActive", (), "200 on the active server of an FT group, otherwise 204"),
    Path(routes.CONSOLE, (), "the web console: [monitor.md](../operate/monitor.md#the-console)"),
    Path(routes.EVENTS, (), "server-sent events with JSON data, one per second, until the client disconnects"),
    Path(routes.METRICS, (SUBSCRIPTIONS,), "metrics for Prometheus: [metrics.md](metrics.md)"),
    Path(
        routes.HEALTH,
        (routes.KIND, "leader"),
        "liveness or readiness of this node. Without `kind`, the NATS server answers",
        "kind=ready",
    ),
)

PARAMETERS: Final = (
    ("offset", "integer", "0", "number of entries to skip; a negative value counts as 0"),
    ("limit", "integer", str(query.LIMIT_DEFAULT), "maximum number of entries; 0 or less selects the default"),
    ("subs", "0 or 1", "0; 1 for `/metrics`", "include subscriptions"),
    ("progress", "0 or 1", "0", "include each subscription's state, rates, `no_progress_s` and `retry_in_s`"),
    ("limits", "0 or 1", "0", "include the limits in effect for each channel, if the response is the leader's"),
    ("rates", "0 or 1", "0", "include each client's publish rates and totals, if this node is serving clients"),
    (
        "sort",
        " or ".join(query.SortKey),
        "",
        "with `rates=1`, sort by this rate or total, and include recently closed clients",
    ),
    ("client", "string", "", "return only the client with this ID"),
    ("channel", "string", "", "return only the channel with this name"),
    ("service", "string", "", "`DURABLE` or `DURABLE:GROUP`"),
    (
        "callback",
        "string",
        "",
        f"JSONP function name: the response is a script that calls it. {query.CALLBACK_ALLOWED}".replace(
            "_ . $ [ ]", "`_ . $ [ ]`"
        ),
    ),
    (
        "kind",
        " or ".join(map(str, health.ProbeKind)),
        str(health.ProbeKind.READY),
        "the check that `/healthz` performs",
    ),
    (
        "leader",
        "0 or 1",
        "0",
        (
            "return [the leader's response](monitoring.md#one-address-is-enough), except with `callback`. "
            "For `/healthz`, `ready` also requires a known leader"
        ),
    ),
)
"""The name, type, default and description of each query parameter."""


def page(documents: Iterable[Described] = (*DOCUMENTS, *DISK_DOCUMENTS), paths: Sequence[Path] = PATHS) -> str:
    """Render the page. Raises FaultError if the paths, parameters or fields do not match their descriptions."""
    expected = [f"{routes.STREAMING}/{name}" for name in JsonEndpoint]
    check_described("JSON endpoints", expected, [one.path for one in paths if _ANYWHERE in one.names])
    check_described("parameters", {name for one in paths for name in one.names}, [row[0] for row in PARAMETERS])
    sections = _field_sections(documents)
    return "\n".join(
        (
            head("Monitoring endpoints", "server/monitoring/"),
            _INTRODUCTION,
            f"## Paths\n\n{_paths(paths)}",
            _STREAMING_NOTES,
            _PARAMETERS,
            table(("name", "type", "default", "meaning"), [(code(name), *rest) for name, *rest in PARAMETERS]),
            _HEALTH,
            _ANSWERS,
            _samples(),
            "These errors can occur on any path. Each body begins with the status code:\n",
            _refusals(),
            _FIELDS,
            *sections,
            _BOUNDS,
            _bounds(),
        )
    )


def _paths(paths: Sequence[Path]) -> str:
    rows: list[tuple[str, ...]] = []
    for one in paths:
        content_type = _CONTENT_TYPES.get(one.path) or _ask(one.path, one.sample).content_type
        rows.append((code(one.path), codes(one.names), _statuses(one.path), code(content_type), one.meaning))
    return table(("path", "parameters", "statuses", "content type", "content"), rows)


_CONTENT_TYPES: Final = {routes.METRICS: CONTENT_TYPE, routes.DISK: "application/json"}

_STATUSES: Final = {
    routes.METRICS: "200",
    routes.CONSOLE: "200, 304",
    routes.EVENTS: "200, 503",
    routes.DISK: "200, 400, 503",
    "/streaming/isFTActive": "200, 204",
    "/streaming/servicez": "200, 400, 404, 503",
}
"""Status codes of the endpoints that cannot be exercised here with only a path and a query."""


def _statuses(path: str) -> str:
    """Return the status codes that this path gives for the queries in `_REQUESTS`."""
    if path in _STATUSES:
        return _STATUSES[path]
    found = {int(_ask(path, request.query, request.source).status) for request in _REQUESTS}
    return ", ".join(map(str, sorted(found)))


def _ask(path: str, asked: str, source: Callable[[], MonitoringSource] = busy_source) -> EndpointResponse:
    """Return the server's response to a request."""
    if path == routes.HEALTH:
        return health.respond(asked, source().status())
    if path == routes.EVENTS:
        return events.HEAD
    answer = Console().respond("") if path == routes.CONSOLE else pages_of(source()).respond(path, asked)
    if answer is None:
        raise FaultError([f"endpoints: no handler for {path}"])
    return answer


@dataclass(frozen=True, slots=True)
class Request:
    """A sample request whose response the page shows."""

    path: str
    query: str = ""
    note: str = ""
    source: Callable[[], MonitoringSource] = busy_source

    @property
    def shown(self) -> str:
        """The request as it appears in the table."""
        is_long = len(self.query) >= query.PAIRS_MAX
        target = f"{self.path}?{self.query}" if self.query and not is_long else self.path
        return f"{code(target)}{f', {self.note}' if self.note else ''}"


def _source(status: NodeStatus) -> Callable[[], MonitoringSource]:
    """Return a factory for a node that has no recovered state and reports the given health."""
    return partial(MonitoringSource, None, process=status)


_REQUESTS: Final = (
    Request("/streaming/serverz"),
    Request("/streaming/serverz", "callback=f"),
    Request("/streaming/serverz", "callback=f("),
    Request("/streaming/clientsz", "client=nobody"),
    Request("/streaming/channelsz", "channel=none"),
    Request("/streaming/channelsz", "channel=none", "during recovery", _source(STANDALONE)),
    Request("/streaming/clientsz", "client=nobody", "during recovery", _source(STANDALONE)),
    Request("/streaming/channelsz", "&" * query.PAIRS_MAX, "too many parameters"),
    Request("/streaming/unknown"),
    Request("/streaming/isFTActive"),
    Request("/healthz", "kind=live"),
    Request("/healthz", "kind=live", "after a fatal error", _source(replace(STANDALONE, is_failed=True))),
    Request("/healthz", "kind=ready", "during recovery", _source(replace(STANDALONE, is_recovered=False))),
    Request("/healthz", "kind=other"),
)


def _samples() -> str:
    """Render the sample requests with their actual responses."""
    rows = []
    for request in _REQUESTS:
        answer = _ask(request.path, request.query, request.source)
        is_document = request.path != routes.HEALTH and answer.status == HTTPStatus.OK
        body = "the document" if is_document else code("".join(answer.body).strip())
        headers = codes(f"{name}: {value}" for name, value in answer.headers)
        rows.append((request.shown, str(int(answer.status)), code(answer.content_type), headers, body))
    return table(("request", "status", "content type", "headers", "body"), rows)


def _refusals() -> str:
    """Render every string in the monitoring code that begins with an HTTP error status."""
    found = {text for text in texts_in("server/monitoring") if re.match(r"[45]\d\d \w", text)}
    bodies = [f"{text}…" if text.endswith(" ") else text for text in sorted(found)]
    return "".join(f"- {code(body)}\n" for body in bodies)


_REPEATED_FIELDS_MIN: Final = 3
"""This many consecutive fields that an earlier section describes become one row, which links to that section."""


def _field_sections(documents: Iterable[Described]) -> list[str]:
    first_titles: dict[tuple[str, str, str], str] = {}
    sections = []
    for described in documents:
        fields = [
            (code(name), one.type if one.is_constant else f"{one.type}, optional", described.meanings[name])
            for name, one in fields_of(described).items()
        ]
        for field in fields:
            first_titles.setdefault(field, described.title)
        rows = []
        for title, group in groupby(fields, lambda field: first_titles[field]):
            run = list(group)
            if title == described.title or len(run) < _REPEATED_FIELDS_MIN:
                rows += run
            else:
                anchor = re.sub(r"[^\w ]", "", title.lower()).replace(" ", "-")
                rows.append((", ".join(field[0] for field in run), "", f"see [{title}](#{anchor})"))
        text = f"{described.text}\n\n" if described.text else ""
        sections.append(f"### {described.title}\n\n{text}{table(('field', 'type', 'meaning'), rows)}")
    return sections


def _bounds() -> str:
    meanings = _docstrings(HttpLimits)
    values: Mapping[str, object] = asdict(HttpLimits())
    check_described("bounds", values, meanings)
    rows = [
        (code(name), f"{values[name]:.10g}", text) for name, text in meanings.items() if name not in _INTERNAL_BOUNDS
    ]
    return table(("limit", "value", "meaning"), rows)


def _docstrings(owner: type) -> dict[str, str]:
    """Return the docstring of each field of a class."""
    (node,) = ast.parse(dedent(inspect.getsource(owner))).body
    assert isinstance(node, ast.ClassDef)
    found = {}
    for one, below in zip(node.body, node.body[1:], strict=False):
        match one, below:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str() as text)):
                found[name] = " ".join(text.split())
    return found
