"""A minimal client for the JetStream API, which consists of JSON requests on nats-server's `$JS.API` subjects."""

import asyncio
import json
from collections.abc import Awaitable
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from server.config.units import quote
from server.errors import Cause, ServerError, SubjectError
from server.nats.link import Link, NoRespondersError
from stan_common.shell import command_line

REQUEST_TIMEOUT_S: Final = 5.0
"""Timeout for a JetStream API request, in seconds. A clustered JetStream may have to wait for its leader."""

CREATION_TIMEOUT_S: Final = 30.0
"""Timeout for the creation of a durable consumer, which JetStream confirms only once the consumer has a leader.

JetStream may choose a server that has just failed as the first leader. Each round of the election then takes 4 to 9 s.
"""

RETRY_DELAYS_S: Final = (1.0, 1.0, 2.0, 5.0)
"""Backoff delays of a mirror or source after consecutive failures, in seconds. The last one repeats."""

RECORD_OVERHEAD_BYTES: Final = 34
"""What JetStream counts for a stored message in addition to its subject, headers and payload, in bytes."""

POLL_INTERVAL_S: Final = 0.02
NOT_CONNECTED: Final = "not connected to NATS"

CLUSTER_UNAVAILABLE: Final = 10008
CONSUMER_LIMIT_REACHED: Final = 10026
NO_MESSAGE_FOUND: Final = 10037
STREAM_NOT_FOUND: Final = 10059

_CAUSES: Final = {
    CLUSTER_UNAVAILABLE: Cause.JETSTREAM_UNAVAILABLE,
    CONSUMER_LIMIT_REACHED: Cause.SETTING,
    10023: Cause.JETSTREAM_FULL,  # "insufficient resources"
    10047: Cause.JETSTREAM_FULL,  # "insufficient storage resources available"
}


class JetStreamError(ServerError):
    """A JetStream operation was refused or timed out. `code` is JetStream's error code, or 0 if there is none."""

    def __init__(self, text: str, code: int = 0, cause: Cause | None = None) -> None:
        super().__init__(text, cause or _CAUSES.get(code))
        self.code = code


class JetStream:
    """A client for the JetStream API of the NATS account that `link` is connected to, or of the given `domain`."""

    def __init__(self, link: Link, domain: str = "") -> None:
        self.link = link
        self._prefix = f"$JS.{domain}.API" if domain else "$JS.API"

    def subject(self, verb: str) -> str:
        """Return the subject of the JetStream API request `verb`, such as `STREAM.INFO.orders`."""
        return f"{self._prefix}.{verb}"

    async def request(self, verb: str, **fields: object) -> Any:
        """Send a JetStream API request and return the decoded JSON reply. Raises JetStreamError."""
        payload = json.dumps(fields).encode() if fields else b""
        timeout_s = CREATION_TIMEOUT_S if fields.get("action") == "create" else REQUEST_TIMEOUT_S
        try:
            async with asyncio.timeout(timeout_s):
                await self.link.connected()  # otherwise the request would be dropped and could only time out
            answer = json.loads(await self.link.request_or_raise(self.subject(verb), payload, timeout_s))
        except SubjectError as error:
            raise JetStreamError(str(error)) from error
        except NoRespondersError as error:
            text = "JetStream is disabled, or this NATS account is not allowed to use it"
            raise JetStreamError(text, cause=Cause.SETTING) from error
        except TimeoutError as error:  # not every NATS server reports a missing responder (O624)
            text = f"JetStream did not respond within {timeout_s:.0f} s: it may be disabled or have no leader"
            raise JetStreamError(text, cause=Cause.JETSTREAM_UNAVAILABLE) from error
        if "error" in answer:
            refusal = error_from_reply(answer["error"])
            if refusal.code == CONSUMER_LIMIT_REACHED and verb.startswith("CONSUMER.CREATE."):
                raise JetStreamError(f"{refusal}: {_consumer_limit_advice(verb.split('.')[2])}", refusal.code)
            raise refusal
        return answer


def _consumer_limit_advice(stream: str) -> str:
    """JetStream does not say which limit applies, and reports -1 for a stream that has the server's default (O751)."""
    return (
        f"stream {quote(stream)} needs room for one more (NATS 2.15 allows 1,000 by default). Delete unused consumers,"
        f" or run `{command_line('nats stream edit', [stream], ['--max-consumers', 'N'])}` with a higher number."
        " If the NATS account has max_consumers, raise that first"
    )


async def if_found(request: Awaitable[dict[str, Any]], code: int = NO_MESSAGE_FOUND) -> dict[str, Any]:
    """Return the reply to a request, or an empty one if it fails with the error `code`."""
    try:
        return await request
    except JetStreamError as error:
        if error.code != code:
            raise
        return {}


async def briefly(waiting: Awaitable[object], timeout_s: float) -> None:
    """Await a JetStream operation for a short time, and ignore a timeout or a JetStream error."""
    with suppress(TimeoutError, JetStreamError):
        async with asyncio.timeout(timeout_s):
            await waiting


async def stream_info(jetstream: JetStream, stream: str) -> dict[str, Any]:
    """Return a stream's current `config` and `state`. Raises JetStreamError."""
    info: dict[str, Any] = await jetstream.request(f"STREAM.INFO.{stream}")
    if "cluster" in info and not info["cluster"].get("leader"):  # then any replica replies, even one that is behind
        raise JetStreamError("the stream has no leader", cause=Cause.JETSTREAM_UNAVAILABLE)
    return info


def time_ns(text: str) -> int:
    """Convert one of JetStream's RFC 3339 times to Unix nanoseconds. Times before 1970, which mean "never", give 0."""
    fraction = text.partition(".")[2]
    digits = fraction[: len(fraction) - len(fraction.lstrip("0123456789"))]
    seconds = int(datetime.fromisoformat(text).replace(microsecond=0).timestamp())
    return max(seconds * 10**9 + int(digits.ljust(9, "0")), 0)


def error_from_reply(error: dict[str, Any]) -> JetStreamError:
    return JetStreamError(str(error.get("description", error)), int(error.get("err_code", 0)))
