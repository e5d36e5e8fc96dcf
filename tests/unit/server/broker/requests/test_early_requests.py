"""Requests that overtake the connect of their client, without a server."""

import pytest

from server.broker.requests.early_requests import (
    CONNECT_WAIT_NS,
    HELD_MAX_BYTES,
    REFUSED_MAX,
    REQUEST_BYTES,
    EarlyRequests,
)
from tests.support.clocks.moved_loop import NS
from tests.support.leader.bare_shell import BareShell

WAIT_S = CONNECT_WAIT_NS / NS


class Room(BareShell):
    """An `EarlyRequests` queue that records whether each named request was resumed or refused."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[str] = []
        self.early = EarlyRequests(self.shell, connecting=())

    def hold(self, name: str, key: str | bytes, size: int = 0, *, always_waits: bool = False) -> None:
        self.early.hold(
            key,
            size,
            retry=lambda: self.events.append(f"{name} goes on"),
            refuse=lambda: self.events.append(f"{name} is refused"),
            always_waits=always_waits,
        )

    def take(self) -> list[str]:
        self.loop.run()
        events, self.events = self.events, []
        return events


@pytest.fixture
def room():
    return Room()


@pytest.mark.spec("B143")
def test_requests_that_arrive_before_their_client_connects_are_processed_in_order_once_it_does(room):
    """A request may identify its client by client ID or by connection ID."""
    room.hold("a", b"conn")
    room.hold("b", "me")
    room.hold("c", "other")
    room.hold("d", b"conn")
    room.early.registered("me", b"conn")
    assert room.take() == ["a goes on", "b goes on", "d goes on"]
    room.loop.move(WAIT_S)
    assert room.take() == ["c is refused"]
    assert room.loop.timers() == []


@pytest.mark.spec("O473")
def test_request_of_an_unknown_client_is_refused_after_waiting_one_second_for_its_connect(room):
    """Later publishes and pings of the same client are then refused without waiting."""
    room.hold("a", "a")
    room.loop.move(0.5)
    room.hold("b", "b")
    room.loop.move(0.4)
    assert room.take() == []
    room.loop.move(0.1)
    assert room.take() == ["a is refused"]
    room.hold("late", "a")
    assert room.take() == ["late is refused"]
    room.hold("close", "a", always_waits=True)
    room.early.registered("b", b"")
    assert room.take() == ["b goes on"]
    room.loop.move(1)
    assert room.take() == ["close is refused"]
    room.early.registered("a", b"")
    room.hold("again", "a")
    assert room.take() == []


@pytest.mark.spec("B143")
def test_only_the_most_recently_refused_clients_are_remembered(room):
    for number in range(REFUSED_MAX + 1):
        room.hold("x", str(number))
    room.hold("x", "long" * 100)
    room.loop.move(WAIT_S)
    room.take()
    room.hold("forgotten", "0")
    room.hold("never remembered", "long" * 100)
    room.hold("remembered", "1")
    assert room.take() == ["remembered is refused"]


def test_a_request_is_refused_immediately_while_the_queue_is_full(room):
    room.hold("large", "a", HELD_MAX_BYTES - REQUEST_BYTES)
    room.hold("small", "b")
    assert room.take() == ["small is refused"]
    room.early.registered("a", b"")
    room.hold("small", "b")
    assert room.take() == ["large goes on"]


@pytest.mark.spec("B401")
def test_no_request_is_refused_while_the_lease_has_lapsed(room):
    room.hold("a", "a")
    room.is_confirmed = False
    room.loop.move(WAIT_S * 2)
    assert room.take() == []
    room.is_confirmed = True
    room.shell.resume()
    assert room.take() == ["a is refused"]


@pytest.mark.spec("B396")
def test_losing_leadership_drops_the_held_requests_and_their_timers(room):
    room.hold("a", "a")
    room.shell.end()
    room.early.registered("a", b"")
    assert room.take() == []
    assert room.loop.timers() == []


def test_retrying_the_queued_requests_of_one_channel_takes_linear_time(room):
    """A quadratic search of a full queue would block the event loop until the leader's lease lapsed."""
    compared = []

    class Number(int):
        __hash__ = int.__hash__

        def __add__(self, other):
            return Number(int(self) + other)

        def __eq__(self, other):
            compared.append(other)
            return int(self) == int(other)

    room.early._count = Number()
    for channel in "a" * 100 + "b" * 100:
        room.early.hold("me", 0, retry=lambda name=channel: room.events.append(name), refuse=int, channel=channel)
    room.early.retry_channel("b")
    assert len(compared) <= 200
    room.early.registered("me", b"")
    assert room.events == [*"b" * 100, *"a" * 100]
