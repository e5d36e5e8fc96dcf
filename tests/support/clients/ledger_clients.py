"""What the clients of the ledger campaign share: a channel's record, and requests that outlast a leader change."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from server.protocol import stan_pb2 as pb
from tests.support.checkers.ledger import Ledger, duplicated
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.network.raw_nats import NoRespondersError
from tests.support.stores.compression import compressible_bytes

NOT_LEADER: Final = "node is not the leader"
DEADLINE_S: Final = 120


@dataclass(slots=True)
class Channel:
    """The publishes to one channel. A message's ID is its index in `sent_s`."""

    name: str
    max_age_s: float = math.inf
    ledger: Ledger = field(default_factory=Ledger)
    sent_s: list[float] = field(default_factory=list)
    received: list[tuple[int, int, float]] = field(default_factory=list)
    """The sequence, ID and time of each delivery to the channel's subscriber."""

    def publish(self, client: RawClient, size: int = 100) -> asyncio.Future[pb.PubAck]:
        number = len(self.sent_s)
        self.sent_s.append(time.time())
        self.ledger.sent[number] = client.identity.client_id  # only one connection's order is guaranteed (R5)
        prefix = b"%d " % number
        ack = client.publish_nowait(self.name, prefix + compressible_bytes(Random(number), size - len(prefix)))
        ack.add_done_callback(lambda _: ack.cancelled() or ack.result().error or self.ledger.owed.add(number))
        return ack

    def note(self, message: pb.MsgProto) -> None:
        self.received.append((message.sequence, int(message.data.partition(b" ")[0]), time.time()))

    @property
    def newest(self) -> int:
        """The ID of the last delivery, or -1."""
        return self.received[-1][1] if self.received else -1

    def check(self) -> None:
        """Check the deliveries so far. The subscriber may have missed only messages that were old enough to expire."""
        first_s: dict[tuple[int, int], float] = {}
        for sequence, number, at_s in self.received:
            first_s.setdefault((sequence, number), at_s)
        sequences, found = ([pair[index] for pair in first_s] for index in (0, 1))
        assert sequences == sorted(set(sequences)), f"{self.name}: a sequence is out of order, or has two messages"
        assert not self.ledger.invented(found), self.name
        assert not duplicated(found), self.name
        assert not self.ledger.reordered(found), self.name
        for lost in self.ledger.lost(set(found)):
            if skipped_s := next((at_s for (_, number), at_s in first_s.items() if number > lost), None):
                assert skipped_s - self.sent_s[lost] >= self.max_age_s, f"{self.name}: message {lost} is lost"


async def answered[T](request: Callable[[], Awaitable[T]]) -> T:
    """Repeat a request until a leader answers it."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                return await request()
            except ConnectionRefusedError as error:
                if NOT_LEADER not in str(error):
                    raise
            except TimeoutError, NoRespondersError:
                pass
            await asyncio.sleep(0.2)


def raise_if_refused(subscription: RawSubscription) -> None:
    if subscription.error:
        raise ConnectionRefusedError(subscription.error)
