"""Removes subscriptions from the server, even if requests or replies are lost on the way.

A subscription that the server keeps after the application has given it up blocks its durable name, and as a queue
member it takes messages that nobody handles. So the request that ends it is repeated until the server has answered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Protocol

from nats.errors import NoRespondersError, OutboundBufferLimitError

from stan.aio.errors import NoServerError, RequestTimeoutError
from stan.pb.protocol_pb2 import SubscriptionRequest, SubscriptionResponse, UnsubscribeRequest

RETRY_S = 0.1
"""Seconds between attempts while no server accepts a request."""

OUTCOME_UNKNOWN = "leadership lost while committing log"
FAILOVER_ERRORS = (OUTCOME_UNKNOWN, "node is not the leader")
NO_SUCH_SUBSCRIPTION = "stan: invalid subscription"


class Requester(Protocol):
    """The part of `stan.aio.client.Client` through which `Endings` sends its requests."""

    close_subscription_subject: str

    async def ask(self, subject: str, request: UnsubscribeRequest) -> bytes: ...


class Endings:
    """The unsubscribe and subscription close requests of one session that the server has not answered yet."""

    def __init__(self, client: Requester) -> None:
        self._client = client
        self._channels: dict[asyncio.Task[str], str] = {}
        """The channel of each running request."""
        self._is_open = True
        self._has_no_server = False
        """Whether NATS answered the most recent attempt with a no-responders status."""

    def start(self, subject: str, request: UnsubscribeRequest) -> asyncio.Task[str]:
        """Send `request` until the server answers. The task's result is the server's error, or empty."""
        return self._run(request.subject, self._end(subject, request))

    def undo(self, request: SubscriptionRequest, reply: asyncio.Task[bytes]) -> None:
        """Close the subscription that `request` may have created, after `subscribe` has failed or was cancelled."""
        self._run(request.subject, self._undo(request, reply))

    async def wait(self, timeout_s: float, channel: str | None = None) -> bool:
        """Wait for the running requests, or only for those of `channel`. Return whether all have finished."""
        tasks = [task for task, name in self._channels.items() if channel in (None, name)]
        return not tasks or not (await asyncio.wait(tasks, timeout=timeout_s))[1]

    def timeout_error(self) -> RequestTimeoutError:
        """Return the error for a caller that has stopped waiting for a request."""
        return NoServerError() if self._has_no_server else RequestTimeoutError()

    def stop(self) -> None:
        """Stop repeating requests. The server removes the subscriptions together with the session."""
        self._is_open = False
        for task in self._channels:
            task.cancel()

    def _run(self, channel: str, work: Coroutine[Any, Any, str]) -> asyncio.Task[str]:
        task = asyncio.get_running_loop().create_task(work)
        self._channels[task] = channel
        task.add_done_callback(self._finished)
        return task

    def _finished(self, task: asyncio.Task[str]) -> None:
        del self._channels[task]
        if not task.cancelled():
            task.exception()  # the caller may have stopped waiting

    async def _undo(self, request: SubscriptionRequest, reply: asyncio.Task[bytes]) -> str:
        try:
            answer = SubscriptionResponse.FromString(await reply)
        except NoRespondersError:
            return ""
        except asyncio.TimeoutError:
            answer = SubscriptionResponse(error=OUTCOME_UNKNOWN)
        if answer.error not in ("", OUTCOME_UNKNOWN):
            return ""
        # Without a reply the ack inbox is unknown, but servers also find a subscription by its delivery inbox.
        inbox = answer.ackInbox or request.inbox
        closing = UnsubscribeRequest(clientID=request.clientID, subject=request.subject, inbox=inbox)
        return await self._end(self._client.close_subscription_subject, closing)

    async def _end(self, subject: str, request: UnsubscribeRequest) -> str:
        is_repeated = False
        while True:
            try:
                error = SubscriptionResponse.FromString(await self._client.ask(subject, request)).error
            except (RequestTimeoutError, OutboundBufferLimitError) as failure:
                self._has_no_server = isinstance(failure, NoServerError)
                if not self._is_open:
                    raise
            else:
                self._has_no_server = False
                if is_repeated and error == NO_SUCH_SUBSCRIPTION:
                    return ""  # an earlier attempt has succeeded
                if error not in FAILOVER_ERRORS or not self._is_open:
                    return error
            is_repeated = True
            await asyncio.sleep(RETRY_S)
