"""Serves the console's list of all mirrors and sources. An event has only the worst of them (O1691). Pure."""

import json
from http import HTTPStatus
from typing import Final

from server.monitoring.console.details import HEADERS
from server.monitoring.response import EndpointResponse, Fragment, Fragments, into_chunks
from server.monitoring.source import MonitoringSource
from server.monitoring.status.facts import copy_document

ROW_US: Final = 40
"""The approximate CPU time of examining and formatting one mirror or source, in microseconds."""


def respond(source: MonitoringSource) -> EndpointResponse:
    """Return a JSON array, which is empty unless this node is the leader."""
    return EndpointResponse(HTTPStatus.OK, "application/json", into_chunks(_fragments(source)), HEADERS)


def _fragments(source: MonitoringSource) -> Fragments:
    yield Fragment("[", 0)
    for index, copy in enumerate(source.mirrors_and_sources()):
        separator = "," if index else ""
        yield Fragment(separator + json.dumps(copy_document(copy.bridge_status())), ROW_US)
    yield Fragment("]", 0)
