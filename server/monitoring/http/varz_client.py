"""Fetches `/varz` from the embedded NATS server, without interpreting its fields."""

import asyncio
import json
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

TIMEOUT_S: Final = 1.0
"""Timeout for the whole request, in seconds. It is short because the NATS server is local and `/metrics` is waiting."""

RESPONSE_MAX_BYTES: Final = 256 * 1024
"""Maximum size of an accepted response. A normal response has a few kilobytes."""


async def fetch_varz(host: str, port: int, base_path: str = "") -> Mapping[str, object] | None:
    """Return the parsed `/varz` document, or None if the request fails, times out or returns too much data.

    A `port` of 0 means that the NATS server is not running.
    """
    if not port:
        return None
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return _document(await _fetch(host, port, f"{quote(base_path)}/varz"))
    except OSError:
        return None


async def _fetch(host: str, port: int, path: str) -> bytes:
    """Return the raw HTTP response, truncated to `RESPONSE_MAX_BYTES + 1` so that an oversized one can be detected."""
    reader, writer = await asyncio.open_connection(host, port)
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
    except (ValueError, RecursionError):
        return None
    return document if isinstance(document, dict) else None
