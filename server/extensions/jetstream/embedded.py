"""What a mirror can learn from the embedded NATS server that the JetStream API does not tell it."""

import asyncio
import json
import logging
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from server.config.units import quote
from server.extensions.jetstream.api import REQUEST_TIMEOUT_S, JetStream, JetStreamError
from server.nats.lines import hpub_head
from server.nats.link import Link, new_inbox

logger = logging.getLogger(__name__)

TRACES_SINCE: Final = (2, 11)
"""The first version of NATS that traces messages. An older one would deliver a trace-only message."""

_CLIENT: Final = 0
"""The `kind` of an application's connection in a trace. Routes, leaf nodes and streams have others."""


@dataclass(frozen=True, slots=True)
class Embedded:
    """The embedded NATS server, if it has the mirrors' streams."""

    directory: Callable[[], Path | None]
    """Returns JetStream's current `store_dir`, or None if the streams are removed when the server exits."""

    async def require_unused(self, jetstream: JetStream, subject: str) -> None:
        """Raise JetStreamError if a client of this NATS server subscribes to exactly `subject` (O1303).

        A stream on that subject would store the messages of core NATS applications, and reply to their requests.
        """
        if jetstream.link.connection.version < TRACES_SINCE:
            logger.warning(
                "NATS before 2.11 cannot show whether core NATS clients use %s. If they do, set jetstream.prefix",
                quote(subject),
            )
            return
        try:
            subscriptions = await _receiving_subscriptions(jetstream.link, subject)
        except TimeoutError:
            raise JetStreamError(
                f"cannot check whether core NATS clients subscribe to {quote(subject)}, because NATS does not answer a"
                " trace: let this server publish to that subject and to _INBOX.>, or set jetstream.prefix"
            ) from None

        if subject in subscriptions:
            raise JetStreamError(
                f"a core NATS client subscribes to {quote(subject)}, and a stream on that subject would capture its"
                ' messages and requests: set jetstream.prefix, for example to "js.", or to "" to share the subject'
            )


async def _receiving_subscriptions(link: Link, subject: str) -> set[str]:
    """Return the subjects of the subscriptions on the link's NATS server that would get a message to `subject`.

    NATS reports the path of a trace-only message, but does not deliver it. Raises TimeoutError.
    """
    reports = asyncio.Queue[bytes]()
    inbox = new_inbox()
    header = f"NATS/1.0\r\nNats-Trace-Dest: {inbox}\r\nNats-Trace-Only: true\r\n\r\n".encode()
    sid = link.listen(inbox, lambda report, _reply: reports.put_nowait(report))
    try:
        link.write((b"%b%d %d\r\n%b\r\n" % (hpub_head(subject), len(header), len(header), header),))
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            while True:
                ingress, *events = json.loads(await reports.get())["events"]
                if ingress["kind"] == _CLIENT:  # the other reports are those of further NATS servers
                    return {event["sub"] for event in events if "sub" in event and "acc" not in event}
    finally:
        link.unsubscribe(sid)
