"""The switch of client traffic from donor to recipient, under random message orders (O770, R2, R5)."""

import math
from collections import deque
from collections.abc import Callable
from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from server.broker.requests.partition import ACK, PUBLISH, SUBSCRIBE, ChannelRequest
from server.broker.requests.transfer import RequestSender
from server.extensions.moves import cut
from server.extensions.moves.cut import Cut, Incoming, Outgoing

FENCE = 5
ME, DEAD, NEW = RequestSender(b"me", "me", 1), RequestSender(b"dead", "dead", 2), RequestSender(b"new", "new", FENCE)
SESSION = 7
REQUESTS = 12

Item = ChannelRequest | int
"""A request or a marker."""


class Move:
    """One client, the two leaders, and the paths between them. Each path keeps its order unless `reconnects`."""

    def __init__(self, seed: int = 0, *, has_faults: bool = False, reconnects: bool = False) -> None:
        self.random, self.has_faults, self.reconnects, self.sender = Random(seed), has_faults, reconnects, ME
        self.kinds = [PUBLISH] if reconnects else [PUBLISH, PUBLISH, SUBSCRIBE]
        self.stalled = list[tuple[deque[Item], Item]]()
        """What is still on the routes of the client's earlier NATS servers."""
        self.closed = set[str]()
        self.to_donor, self.to_recipient, self.probes = deque[Item](), deque[Item](), deque[int]()
        self.forwarded = deque[tuple[int, Item]]()
        self.stored, self.refused, self.sent = list[int](), list[int](), 0
        self.numbers = count(1)
        self.outgoing: Outgoing | None = None
        self.is_adopted = False
        self.incoming = Incoming(self, self.store, 1000)

    def is_closed(self, connection: str, _publish: ChannelRequest) -> bool:
        return connection in self.closed

    def refuse(self, publish: ChannelRequest) -> None:
        self.refused.append(int(publish.payload))

    def sender_of(self, request: ChannelRequest) -> RequestSender:
        return self.sender._replace(guid=request.payload if request.kind == PUBLISH else b"")

    def store(self, request: ChannelRequest, _was_registered: object = None) -> None:
        self.stored.append(int(request.payload))

    def forward(self, item: Item, _connection: str = "") -> None:
        self.forwarded.append((next(self.numbers), item))

    def send(self, item: Item) -> None:
        self.to_donor.append(item)
        if self.incoming.is_listening or not (isinstance(item, ChannelRequest) and item.kind == PUBLISH):
            self.to_recipient.append(item)

    # ---- the steps

    def request(self) -> None:
        if self.sent < REQUESTS:
            self.sent += 1
            self.send(ChannelRequest(self.random.choice(self.kinds), b"", b"%d" % self.sent))

    def answer(self) -> None:
        if self.probes:
            self.send(self.probes.popleft())

    def donor_reads(self) -> None:
        item = self.to_donor.popleft() if self.to_donor else None
        if isinstance(item, ChannelRequest):
            (self.store if self.outgoing is None else self.outgoing.take)(item)
        elif item is not None and self.outgoing is not None:
            self.outgoing.with_marker.add(ME.connection)
            self.forward(item)

    def recipient_reads(self) -> None:
        item = self.to_recipient.popleft() if self.to_recipient else None
        if isinstance(item, int):
            self.incoming.marker(ME.connection, item)
        elif item is not None and item.payload in self.incoming.settled:
            self.incoming.settled.remove(item.payload)
        elif item is not None and not self.incoming.take(item):
            self.store(item)

    def recipient_reads_forwarded(self) -> None:
        if self.forwarded:
            number, item = self.forwarded.popleft()
            self.incoming.forwarded(SESSION, number, ME.connection, item)

    def advance(self) -> None:
        """Take the next step of the move: release, subscribe, adopt, or probe the clients."""
        if self.outgoing is None:
            self.outgoing = Outgoing(self, self.forward, lambda _sender: False)
        elif not self.incoming.is_listening:
            self.incoming.is_listening = True
        elif not self.is_adopted:
            self.is_adopted = True
            self.incoming.open(SESSION, FENCE)
        else:
            list(self.incoming.probe([ME, DEAD], lambda one, number: one is ME and self.probes.append(number)))

    def fault(self) -> None:
        path = self.random.choice([self.to_donor, self.to_recipient, self.probes, self.forwarded])
        if self.reconnects and self.random.random() < 0.5:
            path = self.random.choice([self.to_donor, self.to_recipient])
            self.stalled += [(path, one) for one in path]
            path.clear()
        elif path and self.random.random() < 0.8:
            path.popleft()
        elif self.forwarded:  # repeated, and out of order
            self.forwarded.appendleft(self.random.choice(self.forwarded))

    def recover(self) -> None:
        if self.stalled:
            path, item = self.stalled.pop(0)
            path.append(item)

    def settle(self) -> None:
        self.recover()
        while self.probes or self.to_donor or self.to_recipient or self.forwarded:
            for step in (self.answer, self.donor_reads, self.recipient_reads, self.recipient_reads_forwarded):
                step()

    def run(self) -> None:
        steps: list[Callable[[], None]] = [self.request, self.answer, self.donor_reads, self.recipient_reads]
        steps += [self.recipient_reads_forwarded, self.advance, self.recover, *[self.fault] * self.has_faults]
        speeds = [self.random.choice([1, 4, 16]) for _ in steps]
        for step in self.random.choices(steps, speeds, k=100):
            step()
        for _ in range(12):
            self.advance()
            self.request()
            self.settle()


def check_runs_with_faults() -> None:
    refused = 0
    for seed in range(1500):
        move = Move(seed, has_faults=True, reconnects=seed % 2 == 1)
        move.run()
        stored = sorted(move.stored) if move.reconnects else move.stored
        assert stored == sorted(set(stored)), f"stored twice or out of order with seed {seed}"
        assert not set(move.stored) & set(move.refused), f"refused but stored with seed {seed}"
        refused += len(move.refused)
    assert refused


def test_at_most_once_and_in_order_whatever_is_lost_or_late(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cut, "PATIENCE_ROUNDS", 1)
    check_runs_with_faults()


def test_every_publish_during_a_channel_move_without_faults_is_stored_once_and_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The simulation includes a dead client, which must not block the move."""
    monkeypatch.setattr(cut, "PATIENCE_ROUNDS", math.inf)
    for seed in range(500):
        move = Move(seed)
        move.run()
        assert move.stored == list(range(1, REQUESTS + 1)), seed
        assert not move.incoming.is_fenced(ME)


@pytest.mark.parametrize(
    ("owner", "name", "defect"),
    [
        (Cut, "use_forwarded", lambda one: one.uses_forwarded),
        (Incoming, "_meets_copy", lambda _incoming, _guid: False),
    ],
    ids=["any marker will do", "guids are not compared"],
)
def test_a_planted_defect_is_found(monkeypatch: pytest.MonkeyPatch, owner: type, name: str, defect: object) -> None:
    monkeypatch.setattr(cut, "PATIENCE_ROUNDS", 1)
    monkeypatch.setattr(owner, name, defect)
    with pytest.raises(AssertionError, match="stored"):
        check_runs_with_faults()


def test_a_blocked_client_is_served_through_the_donor() -> None:
    move = Move()
    for _ in range(100):
        move.advance()
    move.request()
    move.donor_reads()
    move.recipient_reads_forwarded()
    assert (move.stored, len(move.probes)) == ([1], 7)


def test_publishes_are_served_although_the_close_has_overtaken_them() -> None:
    move, publish = Move(), ChannelRequest(PUBLISH, b"", b"1")
    move.sender, move.closed = RequestSender(ME.conn_id), {ME.connection}
    move.incoming.forwarded(SESSION, 1, ME.connection, publish)
    move.incoming.forwarded(SESSION + 1, 2, ME.connection, publish)  # from a donor whose release was not committed
    move.advance()
    move.advance()
    move.advance()
    assert move.stored == [1]


def test_a_client_that_registers_after_the_adoption_is_served_directly() -> None:
    move, publish = Move(), ChannelRequest(PUBLISH, b"", b"1")
    move.sender = RequestSender(NEW.conn_id)
    move.advance()
    move.advance()
    assert move.incoming.take(publish)
    move.incoming.forwarded(SESSION, 1, "", publish)
    move.sender = NEW
    move.advance()
    assert (move.stored, move.incoming.take(publish)) == ([1], False)
    move.sender, move.closed = RequestSender(NEW.conn_id), {NEW.connection}
    move.incoming.forwarded(SESSION, 2, NEW.connection, publish)
    assert move.stored == [1]


def test_previous_owner_of_a_moved_channel_stops_forwarding_for_clients_that_reach_the_new_owner() -> None:
    forwarded, senders = [], {one.conn_id: one for one in (ME, DEAD, NEW)}
    clients = SimpleNamespace(sender_of=lambda request: senders[request.payload])
    outgoing = Outgoing(
        clients, lambda request, _connection: forwarded.append(request.payload), lambda sender: sender is DEAD
    )
    requests = [*(ChannelRequest(PUBLISH, b"", one) for one in senders), ChannelRequest(ACK, b"", b"ack")]
    assert list(map(outgoing.take, requests)) == [True] * 4
    outgoing.with_marker.add(ME.connection)
    outgoing.settled_number = FENCE
    assert list(map(outgoing.take, requests)) == [False, True, False, True]
    assert forwarded == [b"me", b"new", b"ack"]


@pytest.mark.parametrize(("sender_at_adoption", "served"), [(ME, [1]), (RequestSender(b"again", "again", 3), [])])
def test_held_subscribe_request_is_served_only_for_the_connection_that_sent_it(
    sender_at_adoption: RequestSender, served: list[int]
) -> None:
    """The donor has not registered the client yet. After a timeout, the client may reconnect with the same ID."""
    move = Move()
    move.incoming.forwarded(SESSION, 1, "", ChannelRequest(SUBSCRIBE, b"", b"1"))
    move.sender = sender_at_adoption
    move.incoming.open(SESSION, FENCE)
    assert move.stored == served
