"""Sends lazily generated responses so that neither a large body nor a slow client blocks the event loop (O311).

All responses together may spend at most `PRODUCE_NS` generating output in one loop iteration. A response smaller than
`CHUNK_BYTES` is sent at once, with a Content-Length. Larger responses use chunked encoding, and at most
`large_responses_max` of them are sent concurrently.
"""

import asyncio
from collections.abc import Callable, Generator, Iterator
from typing import Final

from server.clock import monotonic_ns
from server.monitoring.response import EndpointResponse

from .exchange import HttpExchange, response_headers
from .limits import CHUNK_BYTES, PRODUCE_NS, HttpLimits

TOO_MANY: Final = "503 too many concurrent large responses, try again later"


class ResponseSender:
    """Generates and sends response bodies under a shared time budget. Each monitoring port has one instance."""

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        self._producer_lock = asyncio.Lock()
        """Lets only one HTTP response at a time generate its body, so that all share a time budget per iteration."""
        self._slots = asyncio.Semaphore(limits.large_responses_max)

    async def send_response(self, exchange: HttpExchange, create: Callable[[], EndpointResponse]) -> None:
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
                    return await exchange.send(result, "".join(first))
                first += produced
                size += sum(map(len, produced))
            return await self._send_large(exchange, result, first, chunks)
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
        self, exchange: HttpExchange, result: EndpointResponse, first: list[str], chunks: Iterator[str]
    ) -> None:
        try:
            async with asyncio.timeout(self._limits.response_wait_s):
                await self._slots.acquire()
        except TimeoutError:
            return await exchange.send_text(503, TOO_MANY)
        try:
            async with asyncio.timeout(self._limits.response_s):
                await exchange.start(result.status, response_headers(result))
                produced = first
                while produced and exchange.wants_body:
                    await exchange.write("".join(produced).encode())
                    produced = await self._produce(chunks)
                return await exchange.finish()
        finally:
            self._slots.release()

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
