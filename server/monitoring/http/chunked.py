"""Sends lazily generated responses so that neither a large body nor a slow client blocks the event loop (O311).

All responses together may spend at most `PRODUCE_NS` generating output in one loop iteration. A response smaller than
`CHUNK_BYTES` is sent at once, with a Content-Length. Larger responses use chunked encoding, and at most
`large_responses_max` of them are sent concurrently.
"""

import asyncio
from collections.abc import Callable, Generator, Iterator
from typing import Final

from aiohttp import HttpVersion10, HttpVersion11, hdrs, web

from server.clock import monotonic_ns
from server.monitoring.response import EndpointResponse, text_response

from .limits import CHUNK_BYTES, PRODUCE_NS, SERVER_NAME, HttpLimits

SUPPORTED_VERSIONS: Final = (HttpVersion10, HttpVersion11)

TOO_MANY: Final = "503 too many concurrent large responses, try again later"


class ResponseSender:
    """Generates and sends response bodies under a shared time budget. Each monitoring port has one instance."""

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        self._producer_lock = asyncio.Lock()
        """Lets only one HTTP response at a time generate its body, so that all share a time budget per iteration."""
        self._slots = asyncio.Semaphore(limits.large_responses_max)

    async def send_response(
        self, request: web.BaseRequest, create: Callable[[], EndpointResponse]
    ) -> web.StreamResponse:
        """Call `create` and send the response that it returns.

        Raises TimeoutError if sending takes longer than `response_s`, and ConnectionError if the client disconnects.
        """
        async with self._producer_lock:
            result = create()
            chunks = iter(result.body)
            await asyncio.sleep(0)
        try:
            first: list[str] = []
            size = 0
            while size < CHUNK_BYTES:  # a small response needs no slot, however many chunks it has
                produced = await self._produce(chunks, CHUNK_BYTES - size)
                if not produced:
                    return await send(request, result, "".join(first))
                first += produced
                size += sum(map(len, produced))
            return await self._send_large(request, result, first, chunks)
        finally:
            if isinstance(chunks, Generator):
                chunks.close()  # otherwise a traceback could keep the generator's records in memory

    async def compose(self, chunks: Iterator[str]) -> str:
        """Join the lazily generated `chunks` into one string, pausing regularly to let the event loop run."""
        produced: list[str] = []
        while more := await self._produce(chunks):
            produced += more
        return "".join(produced)

    async def _send_large(
        self, request: web.BaseRequest, result: EndpointResponse, first: list[str], chunks: Iterator[str]
    ) -> web.StreamResponse:
        try:
            async with asyncio.timeout(self._limits.response_wait_s):
                await self._slots.acquire()
        except TimeoutError:
            return await send_text(request, 503, TOO_MANY)
        try:
            async with asyncio.timeout(self._limits.response_s):
                return await self._write_chunks(request, result, first, chunks)
        finally:
            self._slots.release()

    async def _write_chunks(
        self, request: web.BaseRequest, result: EndpointResponse, first: list[str], chunks: Iterator[str]
    ) -> web.StreamResponse:
        response = web.StreamResponse(status=result.status, headers=response_headers(result))
        await response.prepare(request)
        if request.method != hdrs.METH_HEAD:
            produced = first
            while produced:
                await response.write("".join(produced).encode())
                produced = await self._produce(chunks)
        await response.write_eof()
        return response

    async def _produce(self, chunks: Iterator[str], wanted: int = CHUNK_BYTES) -> list[str]:
        """Generate more of a response body, until there are `wanted` characters or the time budget is used up.

        Returns the chunks, or an empty list at the end of the body.
        """
        produced: list[str] = []
        size = 0
        async with self._producer_lock:
            until_ns = monotonic_ns() + PRODUCE_NS
            for chunk in chunks:
                produced.append(chunk)
                size += len(chunk)
                if size >= wanted or monotonic_ns() >= until_ns:
                    break
            await asyncio.sleep(0)
        return produced


async def send(request: web.BaseRequest, result: EndpointResponse, text: str) -> web.StreamResponse:
    """Send a complete response with the status and headers of `result`, and `text` as its body.

    The connection is then closed if the request has a body, requests an upgrade or uses an unsupported HTTP version.
    """
    response = web.Response(status=result.status, headers=response_headers(result), body=text.encode())
    if request.body_exists or hdrs.UPGRADE in request.headers or request.version not in SUPPORTED_VERSIONS:
        response.force_close()
    await response.prepare(request)
    await response.write_eof()
    return response


async def send_text(
    request: web.BaseRequest, status: int, text: str, headers: tuple[tuple[str, str], ...] = ()
) -> web.StreamResponse:
    """Send a one-line plain-text response (O308)."""
    result = text_response(status, text, headers)
    return await send(request, result, "".join(result.body))


def response_headers(result: EndpointResponse) -> list[tuple[str, str]]:
    return [(hdrs.CONTENT_TYPE, result.content_type), *result.headers, (hdrs.SERVER, SERVER_NAME)]
