"""Applies the `callback` parameter to `/healthz` and to the placeholders for an external NATS server (O307). Pure."""

from server.monitoring.response import EndpointResponse, text_response

from .query import QueryError, read_query


def with_callback(result: EndpointResponse, query: str) -> EndpointResponse:
    """Return `result` as JSONP if it is JSON and `query` names a callback. Its status does not change."""
    if result.content_type != "application/json":
        return result
    try:
        callback = read_query(query).callback
    except QueryError as error:
        return text_response(error.status, str(error))
    if not callback:
        return result
    return EndpointResponse(result.status, "application/javascript", [f"{callback}(", *result.body, ")"])
