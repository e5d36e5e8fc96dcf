"""Client messages for a channel that is being moved."""

import time
from itertools import permutations

import pytest

from server.broker.requests.partition import PUBLISH, ChannelRequest
from server.extensions.moves.transit import BUFFER_MAX_BYTES, DIRECT_DELAY_MAX_S, IncomingTransit, OutgoingTransit

ONE, TWO, THREE, FOUR, FIVE = (
    ChannelRequest(PUBLISH, b"reply", name) for name in (b"one", b"two", b"three", b"four", b"five")
)


def test_the_former_group_passes_on_what_came() -> None:
    """In its order, and at once from then on."""
    passed: list[ChannelRequest] = []
    leaving = OutgoingTransit(passed.append)
    leaving.take(ONE)
    leaving.take(TWO)
    assert passed == []
    leaving.open()
    leaving.take(THREE)
    assert passed == [ONE, TWO, THREE]


def test_what_is_kept_has_a_bound() -> None:
    """What would be more gets no answer."""
    passed: list[ChannelRequest] = []
    leaving = OutgoingTransit(passed.append)
    large = ChannelRequest(PUBLISH, b"reply", bytes(BUFFER_MAX_BYTES))
    for asked in (ONE, large, TWO):
        leaving.take(asked)
    leaving.open()
    assert passed == [ONE, large]


def test_early_messages_are_left_to_the_former_group() -> None:
    """It has stored them, or passes them on."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.take(ONE)
    arriving.start_buffering()
    arriving.open()
    assert handled == []


@pytest.mark.parametrize("order", list(permutations(("direct", "passed", "open"))))
def test_each_is_handled_once(order: tuple[str, ...]) -> None:
    """Whichever way is faster."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.start_buffering()
    steps = {
        "direct": lambda: arriving.take(ONE),
        "passed": lambda: arriving.take_forwarded(ONE),
        "open": arriving.open,
    }
    for step in order:
        steps[step]()
    assert handled == [ONE]


def test_what_only_came_directly_keeps_its_order() -> None:
    """The former group had stopped to pass on."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.start_buffering()
    for asked in (ONE, TWO, THREE):
        arriving.take(asked)
    arriving.take_forwarded(ONE)
    arriving.open()
    assert handled == [ONE, TWO, THREE]


def test_what_the_former_group_never_got_goes_ahead_of_what_was_sent_later() -> None:
    """It had lost its connection for a moment. A publisher's messages keep their order."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.take(ONE)
    arriving.start_buffering()
    arriving.take(TWO)
    arriving.take(THREE)
    arriving.take_forwarded(ONE)
    assert handled == [ONE]
    arriving.take_forwarded(THREE)
    assert handled == [ONE, TWO, THREE]


def test_what_is_passed_on_too_late_gets_no_answer() -> None:
    """The former group slept, and was given up: a publisher's messages would not keep their order."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.take(ONE)
    arriving.start_buffering()
    arriving.take(TWO)
    arriving.open()
    other = ChannelRequest(PUBLISH, b"other", b"one")
    for asked in (ONE, TWO, other):
        arriving.take_forwarded(asked)
    assert handled == [TWO, other]


def test_what_is_passed_on_sooner_waits_for_what_was_sent_before_it() -> None:
    """The former group had no leader for a moment, and the next one is nearer to the publisher."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.start_buffering()
    arriving.take(ONE)
    arriving.take_forwarded(THREE)
    assert handled == []
    arriving.take(TWO)
    arriving.take(THREE)
    assert handled == [ONE, TWO, THREE]


def test_what_is_passed_on_and_never_comes_directly() -> None:
    """The new group had lost its connection for a moment: it is handled as soon as that is certain, in its order."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.start_buffering()
    arriving.take_forwarded(ONE)
    assert handled == []
    arriving.take(TWO)
    arriving.take_forwarded(TWO)
    assert handled == [ONE, TWO]
    arriving.take_forwarded(THREE)
    arriving.open()
    assert handled == [ONE, TWO, THREE]


def test_what_comes_directly_much_later() -> None:
    """Until all that was passed on is there, or what the same publisher sent later: some may never come."""
    now_s = 5.0
    arriving = IncomingTransit([].append, lambda: now_s)
    arriving.take_forwarded(ONE)
    arriving.take_forwarded(TWO)
    assert (arriving.is_slow(), arriving.awaits_direct) == (False, True)
    now_s += 2 * DIRECT_DELAY_MAX_S
    assert arriving.is_slow()
    arriving.take_forwarded(THREE)
    arriving.take(TWO)
    assert arriving.is_slow()
    arriving.take(THREE)
    assert (arriving.is_slow(), arriving.awaits_direct) == (False, False)
    arriving.take_forwarded(FOUR)
    arriving.take(FIVE)
    arriving.take_forwarded(FIVE)
    assert not arriving.awaits_direct


def test_publishers_that_are_in_time_do_not_wait_for_others() -> None:
    """The donor stops meanwhile, so nothing forwards what the publishers send."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.take(ONE)
    arriving.take_forwarded(TWO)
    arriving.take(TWO)
    arriving.take(THREE)
    arriving.start_buffering()
    arriving.open()
    assert handled == [TWO, THREE]


def test_two_leaders_of_the_former_group_pass_on_the_same() -> None:
    """The second time does not count."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.take_forwarded(ONE)
    arriving.start_buffering()
    arriving.take_forwarded(THREE)
    arriving.take_forwarded(ONE)
    assert handled == [ONE]
    arriving.take(TWO)
    arriving.take(THREE)
    assert handled == [ONE, TWO, THREE]


def test_what_was_passed_on_makes_room() -> None:
    """Forwarded requests free buffer space, so a busy publisher can send more than the buffer holds."""
    handled: list[ChannelRequest] = []
    arriving = IncomingTransit(handled.append, time.monotonic)
    arriving.start_buffering()
    large = [ChannelRequest(PUBLISH, b"reply", bytes([number]) * (BUFFER_MAX_BYTES - 1)) for number in range(3)]
    for asked in large[:2]:
        arriving.take(asked)
        arriving.take_forwarded(asked)
    arriving.take(large[2])
    arriving.open()
    assert handled == large
