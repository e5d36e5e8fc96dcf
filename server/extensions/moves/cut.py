"""Decides which copy of a client's request is used while both sides of a channel move receive it. Pure.

The donor gives the channel up (the *release*), and the recipient then starts serving it (the *adoption*). After the
release, the donor *forwards* requests to the recipient, which also receives them *directly*. Either path may be slow or
lose messages, but each keeps the order of a connection. The recipient sends numbered probes to a client's heartbeat
inbox. The answers, called *markers*, reach both sides at the same place among that client's requests. The recipient
uses forwarded requests first, and then the direct ones that follow a marker. It chooses a marker that no used request
can follow, so it uses no request twice, and keeps their order. That switch is the connection's *cut*. A connection that
was registered before the adoption is *fenced* until its cut.

A client that reconnects to another NATS server can overtake its own publishes. The recipient therefore also remembers
the guid of each forwarded publish that it has used, until the direct copy arrives.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from server.broker.requests.partition import ACK, PUBLISH, ChannelRequest
from server.broker.requests.transfer import RequestSender
from stan_common.memory_budget import scaled

BUFFER_MAX_BYTES: Final = scaled(64 * 1024 * 1024, at_least=4 * 1024 * 1024)
"""Maximum bytes of requests buffered before the adoption, or per round of probes. Further requests get no reply."""

SETTLING_ROUNDS: Final = 6
"""The number of probing rounds after which a client that has not answered no longer delays the channel's next move."""

PATIENCE_ROUNDS: Final = 16
"""Rounds of probes after which the recipient stops waiting for a forwarded marker, as the donor may have failed."""


class BrokerClients(Protocol):
    """What a move needs to know of the broker's clients, and to tell them. `ChannelTransfer` implements it."""

    def sender_of(self, request: ChannelRequest) -> RequestSender: ...

    def is_closed(self, connection: str, publish: ChannelRequest) -> bool: ...

    def refuse(self, publish: ChannelRequest) -> None:
        """Reply with an error to a publish that neither side will store."""


@dataclass(slots=True)
class Outgoing:
    """Forwards client requests to the recipient. Only the leader that proposed the release knows which are unstored."""

    clients: BrokerClients
    forward: Callable[[ChannelRequest, str], None]
    """Called with each request to forward, and its connection."""
    is_fenced: Callable[[RequestSender], bool]
    """Returns whether the channel's previous move still fences the sender, whose requests may be stored already."""
    settled_number: float = math.inf
    """Clients with this registration number or higher connected after the recipient took over, so are not fenced."""
    with_marker: set[str] = field(default_factory=set)
    """The connections whose marker has been forwarded."""

    def take(self, request: ChannelRequest) -> bool:
        """Forward a request if the recipient may need it. Return False if it needs no more from this connection."""
        if request.kind == ACK:
            if self.settled_number == math.inf:
                self.forward(request, "")
            return True
        sender = self.clients.sender_of(request)
        if sender.connection in self.with_marker or sender.number >= self.settled_number:
            return False
        if not self.is_fenced(sender):
            self.forward(request, sender.connection)
        return True


@dataclass(slots=True)
class Cut:
    """The recipient's state for one fenced connection."""

    probe: int
    """The number of the last probe that was sent to this client."""
    earliest: int
    """The lowest marker that is certain to have been sent after all the forwarded requests that were used."""
    uses_forwarded: bool
    marker: int = 0
    """The marker after which direct requests are used, or 0 until it is chosen."""
    buffered: list[ChannelRequest | int] = field(default_factory=list)
    """The requests and marker numbers that arrived directly since the first marker, held until the cut is chosen."""
    waited_rounds: int = 0
    is_active: bool = False
    """Whether a request has arrived since the last probe."""

    def use_forwarded(self) -> bool:
        self.is_active = True
        if self.uses_forwarded:
            self.earliest = self.probe + 1  # the request was sent before any later probe is answered
        return self.uses_forwarded

    def forwarded_marker(self, number: int) -> None:
        if self.uses_forwarded:
            self.uses_forwarded = False
            self.earliest = min(self.earliest, number)

    def release(self) -> Iterator[tuple[ChannelRequest, bool]]:
        """Make the cut if possible. Yield each buffered direct request, and whether it follows the cut."""
        if not self.uses_forwarded:
            buffered, self.buffered = self.buffered, []
            for item in buffered:
                if not isinstance(item, int):
                    yield item, bool(self.marker)
                elif not self.marker and item >= self.earliest:
                    self.marker = item


@dataclass(slots=True)
class Incoming:
    """Chooses between the direct and the forwarded requests in the recipient. It serves nothing until `open`."""

    clients: BrokerClients
    serve: Callable[[ChannelRequest, bool], None]
    """Called with each request to serve, and whether its client is known to have been registered when it sent it."""
    first_probe: int
    """The number of the first probe. It is random, so that answers to an earlier leader's probes can be ignored."""
    is_listening: bool = False
    """Whether the recipient has subscribed to the channel's publishes, which it does after the release.

    Until then it ignores direct publishes, because the donor may have stored them.
    """
    settled: set[bytes] = field(default_factory=set)
    """The guids of the publishes of which one copy has arrived: a used forwarded one, or an unused direct one.

    The broker drops a direct publish that is in this set, even after the cut.
    """
    rounds: int = 0
    _session: int = 0
    """The number with which the donor's leader tags its forwarded requests, or 0 if it forwards none."""
    _fence: float = math.inf
    """Clients are numbered as they register. Those below this number registered before the adoption, and are fenced."""
    _last_forwarded: int = 0
    _held: list[Callable[[], object]] | None = field(default_factory=list)
    """Deferred calls that handle the requests received before the adoption; None once the channel is served."""
    _bytes: int = 0
    _cuts: dict[str, Cut] = field(default_factory=dict)
    _by_conn_id: dict[bytes, Cut] = field(default_factory=dict)
    """Each fenced connection's state by connID, to handle publishes that arrive after the client has closed."""
    _unfenced: set[str] = field(default_factory=set)
    """The connections whose direct requests were served at once, because they were never fenced."""

    def open(self, session: int, fence: int) -> None:
        held = self._held or ()
        self._held = None
        self._session = session
        self._fence = fence
        for cut in () if session else self._cuts.values():
            cut.uses_forwarded = False
        for handle in held:
            handle()

    def is_fenced(self, sender: RequestSender) -> bool:
        return (cut := self._cut_of(sender)) is not None and not cut.marker

    def take(self, request: ChannelRequest) -> bool:
        """Buffer, drop or refuse a direct request and return True, or return False to let the broker serve it."""
        sender = self.clients.sender_of(request)
        cut = self._cut_of(sender)
        if request.kind == PUBLISH and not self.is_listening:
            return True
        if cut is None and self._held is not None:
            if self._fits(request):
                self._held.append(partial(self._take_again, request))
            return True
        if cut is None:
            self._unfenced.add(sender.connection)
        if cut is None or cut.marker:
            return False
        cut.is_active = True
        if cut.buffered and sender.connection and self._fits(request):
            cut.buffered.append(request)
        elif sender.guid and not self._meets_copy(sender.guid):
            if cut.uses_forwarded:
                self.settled.add(sender.guid)
            else:
                self.clients.refuse(request)
        return True

    def _take_again(self, request: ChannelRequest) -> None:
        if not self._meets_copy(self.clients.sender_of(request).guid) and not self.take(request):
            self.serve(request, False)

    def forwarded(self, session: int, number: int, connection: str, request: ChannelRequest | int) -> None:
        """Take the `number`th request or marker that the donor has forwarded. `connection` is empty if unknown."""
        if self._held is not None:
            if not isinstance(request, int) and self._fits(request):
                if not connection and request.kind not in (ACK, PUBLISH):
                    # The request has only a client ID, which may belong to another connection by the adoption.
                    connection = self.clients.sender_of(request).connection
                self._held.append(partial(self.forwarded, session, number, connection, request))
            return
        if session != self._session or number <= self._last_forwarded:
            return
        self._last_forwarded = number
        if isinstance(request, int):
            if (cut := self._probed(connection, request)) is not None:
                cut.forwarded_marker(request)
                self._release(cut)
        elif request.kind == ACK:  # a second copy is harmless
            self.serve(request, True)
        else:
            self._take_forwarded(connection, request)

    def _take_forwarded(self, connection: str, request: ChannelRequest) -> None:
        sender = self.clients.sender_of(request)
        if len({connection, sender.connection} - {""}) != 1:  # client IDs are reused
            return
        cut = self._cut_of(sender)
        is_unknown_publisher = cut is None and sender.guid and connection not in self._unfenced
        if is_unknown_publisher and self.clients.is_closed(connection, request):
            cut = self._by_conn_id[sender.conn_id] = self._cut_named(connection)  # the close has overtaken it
        if cut is None:
            return
        has_met = self._meets_copy(sender.guid)
        if cut.use_forwarded():
            self.serve(request, True)
            if sender.guid and not has_met:
                self.settled.add(sender.guid)
        elif has_met:
            self.clients.refuse(request)

    def marker(self, connection: str, number: int) -> None:
        """Record a client's direct answer to probe `number`, and make the connection's cut if that is now possible."""
        if (cut := self._probed(connection, number)) is not None and not cut.marker:
            cut.buffered.append(number)
            self._release(cut)

    def probe(self, senders: Iterable[RequestSender], send: Callable[[RequestSender, int], None]) -> Iterator[int]:
        """Probe the fenced clients in `senders`. Yield each client's registration number if still fenced, or else 0.

        An idle client is probed at doubling intervals, because it may be dead.
        """
        self.rounds += 1
        self._bytes = 0
        for sender in senders:
            if (cut := self._cut_of(sender)) is not None and not cut.marker:
                cut.waited_rounds += bool(cut.buffered)
                if cut.waited_rounds > PATIENCE_ROUNDS:
                    cut.uses_forwarded = False
                    self._release(cut)
                if not cut.marker and (cut.is_active or self.rounds.bit_count() == 1):
                    cut.probe += 1
                    cut.is_active = False
                    send(sender, cut.probe)
            yield 0 if cut is None or cut.marker else sender.number

    def _release(self, cut: Cut) -> None:
        for request, is_used in cut.release():
            if self._meets_copy(self.clients.sender_of(request).guid):
                continue
            if is_used:
                self.serve(request, True)
            elif request.kind == PUBLISH:
                self.clients.refuse(request)

    def _meets_copy(self, guid: bytes) -> bool:
        """Return whether this publish has arrived by the other path, direct or forwarded, and forget its guid."""
        is_settled = guid in self.settled
        self.settled.discard(guid)
        return is_settled

    def _cut_of(self, sender: RequestSender) -> Cut | None:
        if not sender.connection:
            return self._by_conn_id.get(sender.conn_id) if sender.conn_id else None
        if sender.number >= self._fence:
            return None
        cut = self._by_conn_id[sender.conn_id] = self._cut_named(sender.connection)
        return cut

    def _cut_named(self, connection: str) -> Cut:
        if (cut := self._cuts.get(connection)) is None:
            may_forward = self._held is not None or bool(self._session)
            cut = self._cuts[connection] = Cut(self.first_probe - 1, self.first_probe, may_forward)
        return cut

    def _probed(self, connection: str, number: int) -> Cut | None:
        cut = self._cuts.get(connection)
        return cut if cut is not None and self.first_probe <= number <= cut.probe else None

    def _fits(self, request: ChannelRequest) -> bool:
        self._bytes += len(request.payload) + len(request.reply)
        return self._bytes <= BUFFER_MAX_BYTES
