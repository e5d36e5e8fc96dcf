"""The endpoint `/streaming/servicez`: the unfinished messages of one service, for autoscalers (O355). Pure.

The names can be given in the path, because KEDA drops the query when it polls every pod of a Kubernetes Service.
"""

import json
from http import HTTPStatus

from server.config.units import is_utf8
from server.monitoring.consumers import shortened
from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from server.monitoring.unfinished import Services, doubt

from .query import QueryError


def service_fragments(source: MonitoringSource, channel: str, service: str) -> Fragments:
    """Generate the document, or raise QueryError before any text. Finding a service can take several time slices."""
    subject = f"service {shortened(service)!r} of channel {shortened(channel)!r}"
    if not (channel and service and is_utf8(channel + service)):
        raise QueryError(HTTPStatus.BAD_REQUEST, f"invalid {subject}: expected /streaming/servicez/CHANNEL/SERVICE")
    state = source.state()
    reason = doubt(source)
    if reason or state is None:
        raise QueryError(HTTPStatus.SERVICE_UNAVAILABLE, f"cannot count the messages of {subject}: {reason}")
    services = Services(source, state)
    counts = yield from services.count(channel, service)
    if source.state() is not state:
        raise QueryError(HTTPStatus.SERVICE_UNAVAILABLE, f"a snapshot interrupted the count for {subject}: try again")
    if service not in counts:
        if not services.serves(channel):
            reason = "this server or cluster group does not serve the channel"
        elif channel in state.channels:
            reason = "expected the name of a durable or a name in keep_for, as DURABLE or DURABLE:GROUP"
        else:
            reason = "the channel does not exist"
        raise QueryError(HTTPStatus.NOT_FOUND, f"{subject} not found: {reason}")
    yield Fragment(json.dumps({"channel": channel, "service": service, "unfinished": counts[service]}), 0)
