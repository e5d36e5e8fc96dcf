"""Holds the client requests that reach the next leader during a planned leader change (`server.node.role.handover`).

The successor subscribes before it is elected, so that no request is missed. The former leader receives some of the same
requests, and sends a record of those that it has served. The successor serves the others (B467).
"""

import logging
from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.ingest.parser import IngestParser
from server.broker.ingest.served import MESSAGE_OVERHEAD_BYTES, ExpectedCopies, publish_id
from server.errors import SubjectError
from server.nats.connection import NatsConnection
from server.nats.reader import Message
from server.protocol.stan_pb2 import PubMsg
from server.protocol.sublist import Sublist
from stan_common.memory_budget import scaled

logger = logging.getLogger(__name__)

type Subscription = tuple[str, bool]
"""The subject of a NATS subscription, and whether it receives only new messages."""

HELD_MAX_BYTES: Final = scaled(64 * 1024 * 1024, at_least=8 * 1024 * 1024)
"""The most memory that held requests use. Beyond it the oldest are dropped, which the leader most likely serves."""


class HeldRequests:
    """NATS subscriptions on the connection for clients, whose messages the parser diverts here until `release`."""

    def __init__(self, connection: NatsConnection, parser: IngestParser, subscriptions: Iterable[Subscription]) -> None:
        self._connection = connection
        self._parser = parser
        self.served: ExpectedCopies | None = None
        """The former leader's record, once it has arrived."""
        self._messages: deque[tuple[Message, bytes, str]] = deque()
        """The messages in order of arrival, each with a `publish_id` and a client ID, which only publishes use."""
        self._bytes = 0
        self._has_dropped = False
        self._sids: dict[Subscription, int] = {}
        """The IDs of the subscriptions that no leadership has adopted yet."""

        for subject, only_new in dict.fromkeys(subscriptions):
            with suppress(SubjectError):
                self._sids[subject, only_new] = connection.subscribe(subject, only_new=only_new)
        parser.divert(self._sids.values(), self._hold)

    def adopt(self, subscription: Subscription) -> int | None:
        """Return the ID of such a subscription, which the caller then owns, or None if there is none."""
        return self._sids.pop(subscription, None)

    def note_served(self, publishes: Iterable[str], requests: Iterable[str]) -> None:
        """Store the former leader's `ServedRecord`, whose byte strings arrive as Latin-1 text."""
        self.served = ExpectedCopies(
            Counter(one.encode("latin-1") for one in publishes),
            {one.encode("latin-1") for one in requests if one},
            _arrives_once(subject for subject, _ in self._sids),
        )

    def release(self, publish_prefixes: tuple[bytes, ...]) -> None:
        """Pass the requests back to the parser, which skips the served ones. Their handlers must be in place."""
        assert self.served is not None
        if self._has_dropped:
            logger.warning("some requests were dropped during the leader change: held_max_bytes=%d", HELD_MAX_BYTES)

        # `_after_served` drops the served publishes that are held, and counts their arrival in `served`. The parser
        # drops the other served requests, and the copies that have yet to arrive.
        self._parser.prepend(self._after_served(self.served, publish_prefixes))
        self._parser.skip(self.served)
        self.close()

    def close(self) -> None:
        """Discard the held requests, and end the subscriptions that were not adopted."""
        self._parser.restore(self._hold)
        self._messages.clear()
        while self._sids:
            _, sid = self._sids.popitem()
            self._connection.unsubscribe(sid)

    def _hold(self, message: Message) -> None:
        self._bytes += len(message.payload) + MESSAGE_OVERHEAD_BYTES
        try:
            publish = PubMsg.FromString(message.payload)
        except DecodeError:
            publish = PubMsg()
        identity = publish_id(publish.guid.encode(), message.payload)
        self._messages.append((message, identity, publish.clientID))

        while self._bytes > HELD_MAX_BYTES:
            oldest, _, _ = self._messages.popleft()
            self._bytes -= len(oldest.payload) + MESSAGE_OVERHEAD_BYTES
            self._has_dropped = True

    def _after_served(self, served: ExpectedCopies, publish_prefixes: tuple[bytes, ...]) -> list[Message]:
        """Return the held messages, except for the publishes that must not be stored now.

        For each client and channel, those are all publishes up to the last one that the former leader has served. An
        unserved one among them was lost on the way to that leader. Storing it now would change the publisher's order.
        """
        last_served: dict[tuple[str, bytes], int] = {}
        for number, (message, identity, client_id) in enumerate(self._messages):
            is_publish = message.subject.startswith(publish_prefixes)
            if is_publish and served.take_copy(message.subject, identity):
                last_served[client_id, message.subject] = number

        return [
            message
            for number, (message, _, client_id) in enumerate(self._messages)
            if number > last_served.get((client_id, message.subject), -1)
        ]


def _arrives_once(patterns: Iterable[str]) -> Callable[[bytes], bool]:
    """Return a test of whether a subject matches only one of `patterns`. Entries of a channel list may overlap."""
    sublist = Sublist(patterns)

    @lru_cache(4096)
    def arrives_once(subject: bytes) -> bool:
        matches = list(sublist.entries_of(subject.decode(errors="replace")))
        return len(matches) == 1

    return arrives_once
