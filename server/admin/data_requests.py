"""Sends data API requests, which read or change stored data, to a cluster's leader or a standalone server."""

import asyncio
import getpass
import json
import socket
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from server.admin.cluster_requests import connected, request_once
from server.admin.connection_options import ClusterAddress
from server.admin.output import fail
from server.admin.retries import REQUEST_TIMEOUT_S, AttemptFailedError, Effect, Retries
from server.errors import NatsUnavailableError, ServerError
from server.extensions.data_api.subjects import subject
from server.nats.link import Link
from server.protocol import responses

Result = TypeVar("Result")

POLL_TIMEOUT_S: Final = 1.0
"""Timeout in seconds of a request that the caller repeats in a polling loop."""

IDEMPOTENT: Final = frozenset(
    (
        "change.channels.delete",
        "change.channels.purge",
        "change.dead_letters.replay",
        "change.durables.remove",
        "change.durables.reset",
    )
)
"""The data API change requests that are safe to retry.

They name their object by a unique ID, or remove the messages that they process, so a repeat has no further effect.

Other changes are not safe to retry: messages would be copied twice, a closed client may have reconnected, and a
JetStream consumer may already be in use.
"""


class DataLink:
    """A client for one cluster's data API. A request that is refused or not answered raises ServerError."""

    def __init__(self, link: Link, cluster_id: str) -> None:
        self._link = link
        self._cluster_id = cluster_id
        self._operator = f"{_user()}@{socket.gethostname()}"
        self._may_probe = True
        self._retries: dict[object, Retries[object]] = {}
        """The state for retrying requests after a leader change, by channel.

        With partitioning, channels may have different leaders.
        """

    async def request(self, verb: str, **fields: object) -> Any:
        """Send a request and return its result. If the leader is lost, retry with the next one where that is safe."""
        effect = Effect.READ if verb.startswith("read.") else Effect.IDEMPOTENT if verb in IDEMPOTENT else Effect.ONCE
        channel = fields.get("channel")
        if channel not in self._retries:
            self._retries[channel] = Retries(
                lambda: self._probe(channel),
                f'no server of cluster "{self._cluster_id}" accepts data requests: wrong cluster ID, no leader,'
                " or servers started without -allow_data_requests",
            )

        async def send(_leader: object) -> Any:
            found = await self._exchange(verb, fields)
            error = found.get("error")
            if error in responses.LOST or (error == responses.CHANNEL_IS_BEING_DELETED and effect is Effect.IDEMPOTENT):
                raise AttemptFailedError(error, is_uncertain=error == responses.OUTCOME_UNKNOWN)
            return _result_of(found)

        return await self._retries[channel].request(send, effect)

    async def poll(self, verb: str, **fields: object) -> Any:
        """Send a request once and return its result, or None if no leader replies within `POLL_TIMEOUT_S`."""
        try:
            found = await self._exchange(verb, fields, POLL_TIMEOUT_S)
        except (TimeoutError, NatsUnavailableError):
            return None
        return None if found.get("error") in responses.LOST else _result_of(found)

    async def _probe(self, channel: object) -> object:
        """Request the identity of the leader that serves `channel`, so that a leader change can be detected.

        Returns None if the server does not report it, as with release 0.2.0, or if this user may not request it.
        """
        try:
            found = await self._exchange("read.leader", {"channel": channel}) if self._may_probe else {}
        except NatsUnavailableError:
            raise
        except ServerError:  # NATS permissions may allow this user the request but not the probe
            self._may_probe = False
            return None
        return found.get("result")

    async def _exchange(
        self, verb: str, fields: dict[str, object], timeout_s: float = REQUEST_TIMEOUT_S
    ) -> dict[str, Any]:
        request = json.dumps(fields | {"from": f"{self._operator} {self._link.connection.client}"}).encode()
        found: dict[str, Any] = json.loads(
            await request_once(self._link, subject(self._cluster_id, verb), request, timeout_s)
        )
        return found


def send_request(address: ClusterAddress, verb: str, **fields: object) -> Any:
    """Connect, send one data API request and return its result. Any ServerError exits the command."""
    return run_requests(address, lambda data: data.request(verb, **fields))


def run_requests(address: ClusterAddress, requests: Callable[[DataLink], Awaitable[Result]]) -> Result:
    """Run the coroutine function `requests` on one connection and return its result. A ServerError exits."""

    async def run() -> Result:
        async with connected(address.urls, address.security()) as link:
            return await requests(DataLink(link, address.cluster_id))

    try:
        return asyncio.run(run())
    except ServerError as error:
        fail(str(error))


def _result_of(reply: dict[str, Any]) -> Any:
    if "error" in reply:
        raise ServerError(reply["error"])
    return reply["result"]


def _user() -> str:
    try:
        return getpass.getuser()
    except (ImportError, KeyError, OSError):  # in a container, the user ID may have no name
        return "unknown"
