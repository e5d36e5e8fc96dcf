"""Finds core NATS subscribers of a mirror's subject with a trace-only message, which NATS does not deliver (O1303).

A stream on that subject would store the messages of core NATS applications, and reply to their requests. A trace
needs no monitoring port, and also reaches external servers.
"""

import asyncio
import json
import logging
from contextlib import suppress
from typing import Any, Final

from server.config.units import quote
from server.extensions.jetstream.client.api import NOT_CONNECTED, REQUEST_TIMEOUT_S, JetStreamError
from server.nats.lines import hpub_head
from server.nats.link import Link, new_inbox

logger = logging.getLogger(__name__)

TRACES_SINCE: Final = (2, 11)
"""The first version of NATS that traces messages. An older one would deliver a trace-only message."""

_CLIENT: Final = 0
"""The `kind` of an application's connection in a trace. Routes, leaf nodes and streams have others."""

_REMEDY: Final = 'set jetstream.prefix, for example to "js.", or to "" to share the subject'

type Report = dict[str, Any]
"""One NATS server's part of a trace. Its first event is the message's arrival, and `hops` counts its forwardings."""


async def require_none(link: Link, subject: str) -> None:
    """Raise JetStreamError if a client subscribes to exactly `subject`, or if the link's server refuses to tell."""
    if link.connection.version < TRACES_SINCE:
        _warn("NATS before 2.11 cannot", subject)
        return

    reports = await _trace(link, subject)
    events = [event for report in reports for event in report["events"]]
    if any(event.get("sub") == subject and event.keys().isdisjoint(("acc", "error")) for event in events):
        raise JetStreamError(
            f"a core NATS client subscribes to {quote(subject)}, and a stream on that subject would capture its"
            f" messages and requests: {_REMEDY}"
        )
    if not any(_is_first(report) and "error" not in report["events"][0] for report in reports):
        raise JetStreamError(
            f"cannot check whether core NATS clients subscribe to {quote(subject)}, because NATS does not answer a"
            f" trace: let this server publish to that subject and to _INBOX.>, or {_REMEDY}"
        )

    # NATS does not forward a trace-only message to a server that would deliver it, and reports an error instead.
    if not _is_complete(reports) or any("error" in event and event.get("kind") != _CLIENT for event in events):
        _warn("Another NATS server does not", subject)


def _warn(who_fails: str, subject: str) -> None:
    logger.warning(
        "%s show whether core NATS clients use %s. If they do, set jetstream.prefix", who_fails, quote(subject)
    )


def _is_first(report: Report) -> bool:
    return bool(report["events"][0]["kind"] == _CLIENT)


def _is_complete(reports: list[Report]) -> bool:
    return any(map(_is_first, reports)) and len(reports) > sum(report.get("hops", 0) for report in reports)


async def _trace(link: Link, subject: str) -> list[Report]:
    """Return the reports of the NATS servers that a message to `subject` would reach, as far as they answer in time."""
    reports: list[Report] = []
    arrived = asyncio.Queue[bytes]()
    inbox = new_inbox()
    header = f"NATS/1.0\r\nNats-Trace-Dest: {inbox}\r\nNats-Trace-Only: true\r\n\r\n".encode()
    sid = link.listen(inbox, lambda report, _reply: arrived.put_nowait(report))
    try:
        if not link.write((b"%b%d %d\r\n%b\r\n" % (hpub_head(subject), len(header), len(header), header),)):
            raise JetStreamError(NOT_CONNECTED)
        with suppress(TimeoutError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                while not _is_complete(reports):
                    reports.append(json.loads(await arrived.get()))
    finally:
        link.unsubscribe(sid)
    return reports
