"""Handles requests for the endpoints under `/streaming` (O305-O308, O315, O316). Pure.

Requests are validated here, before the response starts. The body is then generated lazily while it is being sent.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import tzinfo
from enum import StrEnum
from http import HTTPStatus
from typing import Final, assert_never

from server.monitoring.console.statistics import RateHistory
from server.monitoring.node_status import ServerState
from server.monitoring.response import CHUNK_US, EndpointResponse, Fragment, Fragments, into_chunks, text_response
from server.monitoring.routes import SERVER_HEADER
from server.monitoring.source import MonitoringSource
from server.monitoring.status.activities import UNCHECKED
from server.monitoring.status.view import StatusView
from store.machine.state import State

from .channelsz import channel_fragments, channel_list_fragments
from .clientsz import client_fragments, client_list_fragments
from .query import Query, QueryError, read_query
from .serverz import server_fragments
from .servicez import service_fragments
from .storez import store_fragments

ROOT: Final = "/streaming"
SERVICE: Final = f"{ROOT}/servicez"
NOT_FOUND: Final = "404 page not found"
"""The exact response body for an unknown path. Source: O305."""

NAME_SHOWN_MAX: Final = 256
"""The length at which a "not found" error truncates the requested client ID or channel name, which is untrusted."""

ROOT_PAGE: Final = """<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<title>Streaming server</title>
</head>
<body>
<h1>Streaming server</h1>
<ul>
<li><a href="streaming/serverz">server</a></li>
<li><a href="streaming/storez">store</a></li>
<li><a href="streaming/clientsz">clients</a></li>
<li><a href="streaming/channelsz">channels</a></li>
<li><a href="#help">help</a></li>
</ul>
<h2 id="help">Help</h2>
<p>Each endpoint returns a JSON document. The clients and channels endpoints accept these parameters:</p>
<dl>
<dt>offset, limit</dt><dd>the number of entries to skip, and the maximum number to return (default 1024)</dd>
<dt>subs=1</dt><dd>include subscriptions</dd>
<dt>client, channel</dt><dd>return only the client with this ID, or the channel with this name</dd>
</dl>
<p>The <a href="streaming/console">console</a> shows this information live.</p>
<p>With callback=NAME, an endpoint returns JSONP: a script that calls the function NAME.</p>
</body>
</html>
"""
"""The index at `/streaming`, which links to the endpoints and describes their parameters (O315)."""


class JsonEndpoint(StrEnum):
    """The JSON endpoints under `/streaming`."""

    SERVER = "serverz"
    STORE = "storez"
    CLIENTS = "clientsz"
    CHANNELS = "channelsz"
    STATUS = "statusz"
    HISTORY = "historyz"


class NotFoundError(QueryError):
    """The requested client or channel does not exist (404), or the state is still being recovered (503).

    The name in the message is truncated, and its unprintable characters are replaced.
    """

    def __init__(self, kind: str, name: str, *, is_recovered: bool) -> None:
        shown = "".join(char if char.isprintable() else "\ufffd" for char in name[:NAME_SHOWN_MAX])
        if len(name) > NAME_SHOWN_MAX:
            shown += "..."
        if is_recovered:
            super().__init__(HTTPStatus.NOT_FOUND, f"{kind} {shown} not found")
        else:  # a 404 would suggest that it has been deleted
            super().__init__(
                HTTPStatus.SERVICE_UNAVAILABLE, f"{kind} {shown} not known yet: the state is being recovered"
            )


@dataclass(frozen=True, slots=True)
class StreamingEndpoints:
    """The `/streaming` endpoints of one node."""

    source: MonitoringSource
    descriptors: Callable[[], tuple[int, int]]
    """Returns the number of open file descriptors and their limit; 0 if unknown (O317)."""
    zone: tzinfo | None = None
    """Time zone of the timestamps in responses; None selects the local zone."""
    status: StatusView = field(kw_only=True)
    history: RateHistory = field(kw_only=True)

    def respond(self, path: str, query: str) -> EndpointResponse | None:
        """Return the response for a decoded path and an undecoded query, or None for a path outside `/streaming`."""
        if path == ROOT:
            return EndpointResponse(HTTPStatus.OK, "text/html; charset=utf-8", [ROOT_PAGE])
        if not path.startswith(f"{ROOT}/"):
            return None
        name = path.removeprefix(f"{ROOT}/")
        if name == "isFTActive":
            is_active = self.source.status().state is ServerState.FT_ACTIVE
            return EndpointResponse(
                HTTPStatus.OK if is_active else HTTPStatus.NO_CONTENT, "text/plain; charset=utf-8", []
            )
        is_service = path == SERVICE or path.startswith(f"{SERVICE}/")
        if not is_service and name not in set(JsonEndpoint):
            return text_response(HTTPStatus.NOT_FOUND, NOT_FOUND)
        try:
            parsed = read_query(query)
            fragments = self._service(path, parsed) if is_service else self._fragments(JsonEndpoint(name), parsed)
        except QueryError as error:
            return text_response(error.status, str(error))

        response = _json_response(fragments, "" if is_service else parsed.callback)
        if name in (JsonEndpoint.STATUS, JsonEndpoint.HISTORY):
            return replace(response, headers=(*response.headers, (SERVER_HEADER, self.source.status().server_id)))
        return response

    def _service(self, path: str, query: Query) -> Fragments:
        channel, _, service = path.removeprefix(SERVICE).removeprefix("/").partition("/")
        return service_fragments(self.source, channel or query.channel, service or query.service)

    def _fragments(self, endpoint: JsonEndpoint, query: Query) -> Fragments:
        """Return the body of a JSON endpoint. Raises NotFoundError if the requested client or channel is unknown."""
        # Before recovery, the endpoints report an empty state (O310).
        state = self.source.state() or State()
        match endpoint:
            case JsonEndpoint.SERVER:
                self._check_takeover()
                return server_fragments(self.source, state, self.descriptors(), self.zone)
            case JsonEndpoint.STORE:
                return store_fragments(self.source, state, self.zone)
            case JsonEndpoint.CLIENTS:
                if not query.client:
                    return client_list_fragments(self.source, state, query, self.zone)
                client = state.clients.get(query.client)
                if client is None:
                    raise NotFoundError("Client", query.client, is_recovered=self._is_recovered())
                return client_fragments(self.source, state, client, has_subs=query.has_subs, has_rates=query.has_rates)
            case JsonEndpoint.CHANNELS:
                activities = self.status.activities() if query.has_progress else UNCHECKED
                if not query.channel:
                    return channel_list_fragments(self.source, state, query, self.zone, activities)
                channel = state.channels.get(query.channel)
                if channel is None:
                    raise NotFoundError("Channel", query.channel, is_recovered=self._is_recovered())
                return channel_fragments(self.source, state, channel, query, activities)
            case JsonEndpoint.STATUS | JsonEndpoint.HISTORY:
                return self._console_fragments(endpoint)
            case _:
                assert_never(endpoint)

    def _check_takeover(self) -> None:
        """Fail the former chart's readiness probe, so that a rollout stops at a node that cannot import (O811)."""
        if self.source.state() is None and (obstacle := self.source.status().takeover_obstacle):
            raise QueryError(HTTPStatus.SERVICE_UNAVAILABLE, obstacle)

    def _console_fragments(self, endpoint: JsonEndpoint) -> Fragments:
        if endpoint is JsonEndpoint.STATUS:
            document = yield from self.status.document()
        else:
            document = self.history.document()
        yield Fragment(json.dumps(document, separators=(",", ":")), CHUNK_US)

    def _is_recovered(self) -> bool:
        """Return whether the node has applied its log since startup, so that no channel or client is still missing."""
        return self.source.state() is not None and self.source.internals().is_caught_up


def _json_response(fragments: Fragments, callback: str) -> EndpointResponse:
    """Return a JSON response that any origin may read (O306), or a JSONP response if `callback` is set (O307)."""
    if callback:
        return EndpointResponse(HTTPStatus.OK, "application/javascript", into_chunks(_wrap_jsonp(callback, fragments)))
    return EndpointResponse(
        HTTPStatus.OK, "application/json", into_chunks(fragments), (("Access-Control-Allow-Origin", "*"),)
    )


def _wrap_jsonp(callback: str, fragments: Fragments) -> Iterator[Fragment]:
    yield Fragment(f"{callback}(", 0)
    yield from fragments
    yield Fragment(")", 0)
