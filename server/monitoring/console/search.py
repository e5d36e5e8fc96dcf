"""Serves the steps of the console's search in payloads (O994).

The searched bytes arrive in a header, which a browser does not let another site set. In the URL, they would let that
site guess at payloads by timing the responses, and would appear in the logs of proxies.
"""

import asyncio
import json
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from google.protobuf.message import DecodeError

from server.clock import monotonic_ns
from server.monitoring import routes
from server.monitoring.console.details import HEADERS, PAGE_MESSAGES, PAYLOAD_MAX_BYTES, Document, message_document
from server.monitoring.console.matching import DisplayedText
from server.monitoring.response import EndpointResponse
from server.monitoring.source import MonitoringSource
from server.protocol.data_api import SEARCH_MAX_BYTES
from server.protocol.stan_pb2 import MsgProto
from store.entries.message import seq as seq_of
from store.errors import StoreError
from store.persistence.search import PayloadQuery, SearchStep

TIMEOUT_S: Final = 20.0
"""The time limit of a request, including the wait for other searches. It is below the console's own timeout."""


class Searches:
    """Runs one step at a time, so that many browsers cost other clients no more than one does."""

    def __init__(self, source: MonitoringSource) -> None:
        self._source = source
        self._lock = asyncio.Lock()

    async def respond(self, query: str, text_hex: str) -> EndpointResponse:
        """Search `channel` from `seq` to `to` for `count` matches. A failure is reported in the document's `error`."""
        try:
            async with asyncio.timeout(TIMEOUT_S), self._lock:
                document = await self._step(routes.parameters(query), text_hex)
        except TimeoutError, StoreError:  # its text can name files or database statements
            document = {"error": "The store does not respond, or is busy with other searches."}
        return EndpointResponse(HTTPStatus.OK, "application/json", [json.dumps(document)], HEADERS)

    async def _step(self, query: Mapping[str, str], text_hex: str) -> Document:
        if not self._source.options().console_payloads:
            return {"error": "Searching needs the server's setting console_payloads."}
        store = self._source.store()
        if store is None or (channel := store.state.channels.get(query.get("channel", ""))) is None:
            return {"error": "This node has no such channel."}
        try:
            text = bytes.fromhex(text_hex)
            first, end = int(query.get("seq", 0)), int(query.get("to", channel.deliverable_seq))
            count = min(int(query.get("count", PAGE_MESSAGES)), PAGE_MESSAGES)
        except ValueError:
            return {"error": "The header Stan-Search must be hexadecimal, and seq, to and count must be numbers."}
        if not 0 < len(text) <= SEARCH_MAX_BYTES:
            return {"error": f"The text to find has {len(text)} bytes, but must have 1 to {SEARCH_MAX_BYTES}."}
        if store.state.is_incomplete or end > channel.deliverable_seq:
            return {"error": "This node does not have all of these messages. Search on the leader's console."}
        seqs = range(max(first, channel.first_seq), end + 1)
        pattern = DisplayedText(text.decode(errors="replace"))
        step = SearchStep(store.reads, channel, PayloadQuery(pattern, seqs, count, PAGE_MESSAGES * PAYLOAD_MAX_BYTES))
        await _run(step)
        messages = []
        unreadable = [] if step.damage is None else [(step.first, step.next - 1)]
        for match in step.matches:
            try:
                messages.append(message_document(self._source, channel, MsgProto.FromString(match)))
            except DecodeError:  # an imported reply subject may not be UTF-8 (B29)
                unreadable.append((seq_of(match), seq_of(match)))
        return {"first": step.first, "next": step.next, "end": end, "messages": messages, "unreadable": unreadable}


async def _run(step: SearchStep) -> None:
    for load in step.run(monotonic_ns):
        if load is None:
            await asyncio.sleep(0)
        else:
            loaded = asyncio.Event()
            load.when_done(loaded.set)
            await loaded.wait()
