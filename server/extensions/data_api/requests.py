"""Receives data API requests, dispatches each to the handler of its verb, and sends the reply.

A request is a JSON object on a subject defined in `server/extensions/data_api/subjects.py`. The reply is `{"result":
…}` or `{"error": "text"}`.
"""

import json
import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from server.config.channel_limits import is_literal
from server.config.units import quote
from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Request, Verb
from server.extensions.data_api.fields import format_value
from server.extensions.data_api.subjects import subject
from server.extensions.port import BrokerPort, Extension
from server.nats.message import Message
from server.nats.outbox import Outbox
from server.runtime.logs.output import RateLimit
from store.machine.state import Refusal

logger = logging.getLogger(__name__)

CHANGE_PREFIX: Final = "change."
"""The prefix of the verbs that modify data. Requests with these verbs are logged."""

SENDER_MAX_CHARS: Final = 200
"""Maximum number of characters of a request's `from` field that are logged."""

MOVE_LOG_INTERVAL_NS: Final = 60_000_000_000
"""Minimum interval between log lines about the same unfinished channel move, in nanoseconds.

`stan-admin` polls a move several times a second.
"""


@dataclass(frozen=True, slots=True)
class DataRequests(Extension):
    """Serves the data API (`stan-admin`'s requests to read or change stored data) while this node is the leader."""

    port: BrokerPort
    cluster_id: str
    outbox: Outbox
    verbs: Mapping[str, Verb]
    context: DataContext
    _move_log_limit: RateLimit = field(default_factory=lambda: RateLimit(MOVE_LOG_INTERVAL_NS))

    def listen(self) -> None:
        """Receive every data API request for this cluster."""
        self.port.listen(subject(self.cluster_id, ">"), self.handle)

    def handle(self, message: Message) -> None:
        """Handle one request. The sender names itself in the `from` field, because NATS does not identify senders.

        With partitioning, a request whose `channel` belongs to another server is ignored, because that server replies.
        """
        verb = message.subject.decode(errors="replace").removeprefix(subject(self.cluster_id, ""))

        def done(result: object) -> None:
            error = result.text if isinstance(result, Refusal) else None
            arguments = format_value({name: value for name, value in request.items() if name != "from"})
            is_unfinished = isinstance(result, dict) and result.get("state") == "moving"
            is_repeated = (
                is_unfinished and self._move_log_limit.admit(sender + arguments, self.context.monotonic_ns()) is None
            )
            if verb.startswith(CHANGE_PREFIX) and not is_repeated:
                outcome = format_value(result) if error is None else f"refused: {error}"
                logger.info(
                    "data request: verb=%s from=%s request=%s result=%s", verb, quote(sender), arguments, outcome
                )
            reply = json.dumps({"result": result} if error is None else {"error": error}).encode()
            if len(reply) > self.context.core.max_payload:  # NATS would close this server's connection
                reply = json.dumps({"error": f"the reply exceeds NATS max_payload: {len(reply)} bytes"}).encode()
            self.outbox.send(message.reply, reply)

        request: Request = {}
        sender = ""
        try:
            request = _decode(message.payload)
            sender = str(request.get("from", ""))[:SENDER_MAX_CHARS]
            partition, channel = self.context.subscriptions.partition, request.get("channel")
            if (
                partition is not None
                and isinstance(channel, str)
                and is_literal(channel)
                and not partition.has(channel)
            ):
                return
            if verb not in self.verbs:
                # stan-admin detects an older server by the words "unknown request".
                raise _bad_request(f"unknown request {quote(verb)}, allowed: {', '.join(self.verbs)}")
            self.verbs[verb](request, done)
        except RequestError as error:
            done(Refusal(error.wire_text))


def _decode(payload: bytes) -> Request:
    try:
        request = json.loads(payload or b"{}", object_pairs_hook=_without_duplicates)
    except (ValueError, RecursionError) as error:
        raise _bad_request(f"request is not valid JSON: {error}") from error
    if not isinstance(request, dict):
        raise _bad_request("request is not a JSON object")
    return request


def _without_duplicates(pairs: list[tuple[str, object]]) -> Request:
    """Build a JSON object, and reject a repeated key. By default the parser would silently keep its last value."""
    fields: dict[str, object] = {}
    for name, value in pairs:
        if name in fields:
            raise _bad_request(f"field {format_value(name)} is given twice, allowed: each field once")
        fields[name] = value
    return fields


def _bad_request(text: str) -> RequestError:
    return RequestError(text, field="request", value="")
