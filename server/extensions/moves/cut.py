"""Decides which copy of a client's request is used while both sides of a channel move receive it. Pure.

After the release, the donor stores nothing and *forwards* requests to the recipient, which also receives them
*directly*. Either path may be slow or lose messages, but each keeps the order of a connection. The recipient sends
numbered probes to a client's heartbeat inbox. The answers, called *markers*, reach both sides at the same place among
that client's requests. The recipient uses forwarded requests first, and then the direct ones that follow a marker. It
chooses a marker that no used request can follow, so it uses no request twice, and keeps their order.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.broker.requests.partition import ACK, PUBLISH, ChannelRequest
from server.broker.requests.transfer import Sender

BUFFER_MAX_BYTES: Final = 64 * 1024 * 1024
"""Maximum size of the requests that are buffered before the adoption, or in one round. Further ones get no reply."""

SETTLING_ROUNDS: Final = 6
"""The number of probing rounds after which a client that has not answered no longer delays the channel's next move."""

PATIENCE_ROUNDS: Final = 16
"""The number of rounds for which a direct marker waits for its forwarded copy. The donor's leader may have failed."""

UNUSED_MAX: Final = 1024
"""Maximum number of a connection's forwarded publishes that are kept to be refused. Others get no reply."""


@dataclass(slots=True)
class Outgoing:
    """The donor's side. Only the leader that proposed the release has one, so it knows what was not stored."""

    identify: Callable[[ChannelRequest], Sender]
    forward: Callable[[ChannelRequest, str], None]
    """Called with each request to forward, and its connection."""
    is_fenced: Callable[[Sender], bool]
    """Whether the previous move has yet to cut the connection, so that its requests may be stored already."""
    settled_number: float = math.inf
    """The next registration number when the recipient reported that clients reach it. Later clients are not fenced."""
    marked: set[str] = field(default_factory=set)
    """The connections whose marker has been forwarded."""

    def take(self, request: ChannelRequest) -> bool:
        """Forward a request if the recipient may need it. Return False if it needs no more from this connection."""
        if request.kind == ACK:
            if self.settled_number == math.inf:
                self.forward(request, "")
            return True
        sender = self.identify(request)
        if sender.connection in self.marked or sender.number >= self.settled_number:
            return False
        if not self.is_fenced(sender):
            self.forward(request, sender.connection)
        return True


@dataclass(slots=True)
class Cut:
    """The recipient's state for one fenced connection. The methods return the requests to serve."""

    probe: int
    """The number of the last probe."""
    earliest: int
    """The lowest marker that no used request can follow."""
    uses_forwarded: bool = True
    marker: int = 0
    """The marker after which direct requests are used, or 0 until it is chosen."""
    buffered: list[ChannelRequest | int] = field(default_factory=list)
    """The direct markers and requests, from the first marker on."""
    unused: deque[ChannelRequest] | None = None
    """The forwarded publishes that arrived after the recipient had stopped waiting for them."""
    waited_rounds: int = 0
    is_active: bool = False
    """Whether a direct request has arrived since the last probe."""

    def use_forwarded(self, request: ChannelRequest) -> bool:
        if self.uses_forwarded:
            self.earliest = self.probe + 1  # the request was sent before any later probe is answered
        elif self.unused is not None and request.kind == PUBLISH:
            self.unused.append(request)
        return self.uses_forwarded

    def forwarded_marker(self, number: int) -> list[ChannelRequest]:
        if self.uses_forwarded:
            self.uses_forwarded, self.earliest = False, min(self.earliest, number)
        return self._choose()

    def direct_marker(self, number: int) -> list[ChannelRequest]:
        if not self.marker:
            self.buffered.append(number)
        return self._choose()

    def give_up(self) -> list[ChannelRequest]:
        if self.uses_forwarded:
            self.uses_forwarded, self.unused = False, deque(maxlen=UNUSED_MAX)
        return self._choose()

    def _choose(self) -> list[ChannelRequest]:
        if self.uses_forwarded:
            return []
        buffered, self.buffered = self.buffered, []
        for index, one in enumerate(buffered):
            if isinstance(one, int) and one >= self.earliest:
                self.marker = one
                return [later for later in buffered[index:] if not isinstance(later, int)]
        return []


@dataclass(slots=True)
class Incoming:
    """The recipient's side. It serves nothing until `open`."""

    identify: Callable[[ChannelRequest], Sender]
    fence: Callable[[], float]
    """Returns the registration number below which clients are fenced. It is infinite until the adoption."""
    serve: Callable[[ChannelRequest, bool], None]
    """Called with each request to serve, and whether its client is known to have been registered when it sent it."""
    refuse: Callable[[ChannelRequest], None]
    """Called with a publish that is certain never to be stored."""
    first_probe: int
    """A random positive number, so that markers for another leader's probes are recognized."""
    rounds: int = 0
    session: int = 0
    """The tag of the forwarded requests that may be used. 0 unless this leader has adopted the channel itself."""
    _last_forwarded: int = 0
    _held: list[Callable[[], object]] | None = field(default_factory=list)
    """What to do with the requests that have arrived before `open`, or None after it."""
    _bytes: int = 0
    _cuts: dict[str, Cut] = field(default_factory=dict)
    _by_conn_id: dict[bytes, Cut] = field(default_factory=dict)
    """The cuts of publishers, whose forwarded publishes may arrive after their close."""

    def open(self, session: int) -> None:
        held, self._held, self.session = self._held or (), None, session
        for cut in () if session else self._cuts.values():
            cut.uses_forwarded = False
        for handle in held:
            handle()

    def is_fenced(self, sender: Sender) -> bool:
        return (cut := self._cut_of(sender)) is not None and not cut.marker

    def take(self, request: ChannelRequest) -> bool:
        """Take a direct request, or return False if the broker may serve it."""
        sender = self.identify(request)
        cut = self._cut_of(sender)
        if cut is None and self._held is not None:
            if self._fits(request):
                self._held.append(partial(self._take_again, request))
            return True
        if cut is None or cut.marker:
            return False
        cut.is_active = True
        if cut.buffered and sender.connection and self._fits(request):
            cut.buffered.append(request)
        return True

    def _take_again(self, request: ChannelRequest) -> None:
        if not self.take(request):
            self.serve(request, False)

    def forwarded(self, session: int, number: int, connection: str, request: ChannelRequest | int) -> None:
        """Take the `number`th request or marker that the donor has forwarded. `connection` is empty if unknown."""
        if self._held is not None:
            if not isinstance(request, int) and self._fits(request):
                self._held.append(partial(self.forwarded, session, number, connection, request))
            return
        if session != self.session or number <= self._last_forwarded:
            return
        self._last_forwarded = number
        if isinstance(request, int):
            if (cut := self._probed(connection, request)) is not None:
                self._serve_all(cut.forwarded_marker(request))
                while cut.unused and request <= cut.marker:
                    self.refuse(cut.unused.popleft())
        elif request.kind == ACK:  # a second copy is harmless
            self.serve(request, True)
        else:
            sender = self.identify(request)
            is_same = len({connection, sender.connection} - {""}) == 1  # client IDs are reused
            if is_same and (cut := self._cut_of(sender)) is not None and cut.use_forwarded(request):
                self._serve_all([request])

    def marker(self, connection: str, number: int) -> None:
        """Take a marker that has arrived directly."""
        if (cut := self._probed(connection, number)) is not None:
            self._serve_all(cut.direct_marker(number))

    def probe(self, senders: Iterable[Sender], send: Callable[[Sender, int], None]) -> Iterator[int]:
        """Run a round of probing. Yield the number of each of `senders` that is still fenced, and 0 for the others.

        An idle client is probed at doubling intervals, because it may be dead.
        """
        self.rounds, self._bytes = self.rounds + 1, 0
        for sender in senders:
            if (cut := self._cut_of(sender)) is not None and not cut.marker:
                cut.waited_rounds += bool(cut.buffered)
                if cut.waited_rounds > PATIENCE_ROUNDS:
                    self._serve_all(cut.give_up())
                if not cut.marker and (cut.is_active or self.rounds.bit_count() == 1):
                    cut.probe, cut.is_active = cut.probe + 1, False
                    send(sender, cut.probe)
            yield 0 if cut is None or cut.marker else sender.number

    def _cut_of(self, sender: Sender) -> Cut | None:
        if not sender.connection:
            return self._by_conn_id.get(sender.conn_id)
        if sender.number >= self.fence():
            return None
        if (cut := self._cuts.get(sender.connection)) is None:
            may_forward = self._held is not None or bool(self.session)
            cut = self._cuts[sender.connection] = Cut(self.first_probe - 1, self.first_probe, may_forward)
        if sender.conn_id:
            self._by_conn_id[sender.conn_id] = cut
        return cut

    def _probed(self, connection: str, number: int) -> Cut | None:
        cut = self._cuts.get(connection)
        return cut if cut is not None and self.first_probe <= number <= cut.probe else None

    def _serve_all(self, requests: list[ChannelRequest]) -> None:
        for request in requests:
            self.serve(request, True)

    def _fits(self, request: ChannelRequest) -> bool:
        self._bytes += len(request.payload) + len(request.reply)
        return self._bytes <= BUFFER_MAX_BYTES
