"""Fetches the embedded NATS server's `/varz`, and converts it to the metrics of prometheus-nats-exporter."""

import asyncio
import json
import re
from collections.abc import Mapping
from ssl import SSLContext
from typing import Final
from urllib.parse import quote

from .exposition import Metric, MetricType, sample

TIMEOUT_S: Final = 1.0
"""Timeout for the whole request, in seconds. It is short because the NATS server is local and `/metrics` is waiting."""

RESPONSE_MAX_BYTES: Final = 256 * 1024
"""Maximum size of an accepted response. A normal response has a few kilobytes."""


def _gauge(key: str, help_text: str, unit: str) -> Metric:
    return Metric(MetricType.GAUGE, f"gnatsd_varz_{key}", help_text, ("server_id",), unit)


VARZ: Final = {
    key: _gauge(key, help_text, unit)
    for key, help_text, unit in (
        ("cpu", "CPU use of the server and its NATS server, as a percentage of one core.", "percent"),
        ("mem", "Resident memory of the server and its NATS server.", "bytes"),
        ("in_bytes", "Bytes that the NATS server has received.", "bytes"),
        ("in_msgs", "Messages that the NATS server has received.", "messages"),
        ("out_bytes", "Bytes that the NATS server has sent.", "bytes"),
        ("out_msgs", "Messages that the NATS server has sent.", "messages"),
        ("connections", "Open connections of the NATS server.", "connections"),
        ("max_connections", "Number of connections at which the NATS server refuses new ones.", "connections"),
        ("subscriptions", "Subscriptions on the NATS server.", "subscriptions"),
        ("slow_consumers", "Connections that the NATS server has closed as slow consumers.", "connections"),
    )
}
"""The metrics by `/varz` key. Only those that dashboards use are included, and all are gauges, as in the exporter."""


def varz_lines(varz: Mapping[str, object]) -> str:
    server_id = str(varz.get("server_id", ""))
    return "".join(
        f"{metric.head()}{sample(metric, (server_id,), value)}"
        for key, metric in VARZ.items()
        if isinstance(value := varz.get(key), int | float) and not isinstance(value, bool)
    )


def add_usage(body: bytes, usage: Mapping[str, float]) -> bytes:
    """Add `usage` to the fields of the same names in a `/varz` response, which may be JSON or JSONP."""
    for key, own in usage.items():
        if match := re.search(rb'"%b": ?(\d{1,20}(\.\d+)?)(?=[,\s}])' % key.encode(), body):
            body = b"%b%a%b" % (body[: match.start(1)], round(json.loads(match[1]) + own, 1), body[match.end(1) :])
    return body


async def fetch_varz(
    host: str, port: int, base_path: str = "", tls: SSLContext | None = None, **usage: float
) -> Mapping[str, object] | None:
    """Return the parsed `/varz`, or None if `port` is 0 (NATS is down), the request fails or the reply is too large."""
    if not port:
        return None
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return _document(add_usage(await _fetch(host, port, f"{quote(base_path)}/varz", tls), usage))
    except OSError:
        return None


async def _fetch(host: str, port: int, path: str, tls: SSLContext | None) -> bytes:
    """Return the raw HTTP response, truncated to `RESPONSE_MAX_BYTES + 1` so that an oversized one can be detected."""
    reader, writer = await asyncio.open_connection(host, port, ssl=tls)
    try:
        # With HTTP/1.0 the response is not chunked, and the server closes the connection after it.
        writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        response = bytearray()
        while len(response) <= RESPONSE_MAX_BYTES and (
            data := await reader.read(RESPONSE_MAX_BYTES + 1 - len(response))
        ):
            response += data
        return bytes(response)
    finally:
        writer.transport.abort()  # nothing is left to send, and close() could wait for the peer


def _document(response: bytes) -> Mapping[str, object] | None:
    head, _, body = response.partition(b"\r\n\r\n")
    if len(response) > RESPONSE_MAX_BYTES or head.split(b" ", 2)[1:2] != [b"200"]:
        return None
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        return None
    return document if isinstance(document, dict) else None
