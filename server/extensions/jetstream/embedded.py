"""What a mirror can learn from the embedded NATS server that the JetStream API does not tell it."""

import asyncio
import json
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final
from urllib.parse import quote as quote_path
from urllib.parse import urlencode

from server.config.units import quote
from server.extensions.jetstream.api import REQUEST_TIMEOUT_S, JetStream, JetStreamError
from server.nats.embedded.command import LOOPBACK
from server.nats.link import new_inbox

LISTED_MAX: Final = 1_000_000
"""The page size for `/subsz`. One page must suffice, because the order of subscriptions differs between requests."""


@dataclass(frozen=True, slots=True)
class Embedded:
    """The embedded NATS server, if it has the mirrors' streams. A reload or its restart can change both results."""

    directory: Callable[[], Path | None]
    """Returns JetStream's `store_dir`, or None if the streams are removed when the server exits."""
    monitoring_port: Callable[[], int]
    """Returns the monitoring port on loopback, or 0 while the NATS server is not running."""
    base_path: str

    async def require_unused(self, jetstream: JetStream, subject: str) -> None:
        """Raise JetStreamError if a client of this NATS server subscribes to exactly `subject` (O1303).

        A stream on that subject would store the messages of core NATS applications, and reply to their requests.
        """
        accounts = await self._subscribing_accounts(subject)
        if not accounts:
            return

        # Only the mirror's own account matters. A subscription of ours reveals its name.
        inbox = new_inbox()
        sid = jetstream.link.listen_to_reads(inbox, lambda _received: None)
        try:
            # The reply also proves that NATS has processed the subscription.
            if (await jetstream.request("STREAM.NAMES", subject=subject))["streams"]:
                return  # the subscriber may be that stream, which JetStream reports as an overlap
            own = await self._subscribing_accounts(inbox)
        finally:
            jetstream.link.unsubscribe(sid)

        if not own or own & accounts:
            raise JetStreamError(
                f"a core NATS client subscribes to {quote(subject)}, and a stream on that subject would capture its"
                ' messages and requests: set jetstream.prefix, for example to "js.", or to "" to share the subject'
            )

    async def _subscribing_accounts(self, subject: str) -> set[str]:
        query = urlencode({"subs": 1, "test": subject, "limit": LISTED_MAX})
        target = f"{quote_path(self.base_path)}/subsz?{query}"
        try:
            listing = json.loads(await asyncio.to_thread(_get, self.monitoring_port(), target))
        except (OSError, HTTPException, ValueError) as error:
            raise JetStreamError(
                f"cannot check whether core NATS clients subscribe to {quote(subject)} ({error}): "
                "setting jetstream.prefix skips this check"
            ) from error
        # `test` also selects the subscriptions whose wildcards match.
        return {one.get("account", "") for one in listing.get("subscriptions_list", ()) if one["subject"] == subject}


def _get(port: int, target: str) -> bytes:
    if not port:
        raise ConnectionError("the NATS server is not running")
    with closing(HTTPConnection(LOOPBACK, port, timeout=REQUEST_TIMEOUT_S)) as connection:
        connection.request("GET", target)
        return connection.getresponse().read()
