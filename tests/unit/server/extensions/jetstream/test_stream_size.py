"""The size limit of a mirror's stream."""

from collections import deque
from random import Random

import pytest

from server.config.channel_limits import EffectiveLimits
from server.extensions.jetstream.frames import Framer, header_bytes
from server.extensions.jetstream.stream_size import RECORD_OVERHEAD_BYTES, Chunk, Room, SizeRule
from server.protocol.stan_pb2 import MsgProto

SIZE = SizeRule(channel_bytes=800, overhead=10, count_max=50)


@pytest.mark.parametrize(
    ("limit", "content", "may_lower", "wanted"),
    [
        (-1, Chunk(5, 700), False, -1),  # a small stream reserves nothing
        (-1, Chunk(5, 720), False, 1000),
        (800, Chunk(5, 100), False, 800),  # as with max_bytes_required
        (800, Chunk(15, 800), False, 1100),  # as 0.15.0 has left it
        (1100, Chunk(50, 1100), False, 1300),  # the channel cannot keep more messages, so no step is spare
        (1300, Chunk(9999, 1300), False, 1300),
        (1300, Chunk(1, 800), False, 1300),
        (1300, Chunk(1, 800), True, 1000),
        (500, Chunk(5, 500), False, -1),  # the channel's limit was raised
    ],
)
def test_limit_rises_in_steps_and_falls_only_with_the_channels(
    limit: int, content: Chunk, *, may_lower: bool, wanted: int
) -> None:
    assert SIZE.limit_for(limit, content, may_lower=may_lower) == wanted


def test_refused_limit_falls_back_no_further_than_the_channels_or_the_present_one() -> None:
    assert SIZE.fallbacks(-1, 1100) == [1000, 800]
    assert SIZE.fallbacks(800, 1100) == [1000]
    assert SIZE.fallbacks(1000, 1100) == []


def test_full_stream_has_room_for_the_messages_that_its_limit_covers() -> None:
    assert SIZE.room(1000, Chunk(8, 1000)) == Room(messages=12, size=0)
    assert SIZE.room(1300, Chunk(8, 1300)) == Room()


def trim(sizes: deque[int], limit: int) -> None:
    total = sum(sizes)
    while total > limit > 0:
        total -= sizes.popleft()


@pytest.mark.parametrize("seed", range(8))
def test_stream_keeps_every_message_that_the_channel_keeps(seed: int) -> None:
    """The messages change in size, and both sides count them as they are really encoded."""
    random = Random(seed)
    name, store_overhead = "o" * random.choice((1, 60)), random.choice((0, 12))
    subject, limits = f"js.{name}", EffectiveLimits(0, 0, 20_000, 0, 0)
    framer = Framer(b"", name.encode(), 0, 2**20)
    size = SizeRule.of(limits, name, subject, header_bytes(name, 1), store_overhead)
    channel: deque[int] = deque()
    stream: deque[int] = deque()
    limit, room, seq = -1, size.room(-1, Chunk()), 1

    for number in range(120):
        if number % 30 == 0:
            data, reply = bytes(random.choice((0, 10, 100, 1000))), random.choice(("", "inbox"))
        count = random.randint(1, 20)
        stored = [
            MsgProto(sequence=one, subject=name, reply=reply, data=data, timestamp=18 * 10**17).SerializeToString()
            for one in range(seq, seq + count)
        ]
        totals = (int(frame.partition(b"\r\n")[0].split()[1]) for frame in framer.frames(seq, stored))
        records = [RECORD_OVERHEAD_BYTES + len(subject) + total for total in totals]
        chunk = Chunk(count, sum(records))
        if not room.fits(chunk):
            limit = size.limit_for(limit, Chunk(len(stream) + count, sum(stream) + chunk.size), may_lower=False)
            room = size.room(limit, Chunk(len(stream), sum(stream)))
            assert room.fits(chunk)
        room.take(chunk)
        seq += count

        channel.extend(len(one) + store_overhead for one in stored)
        trim(channel, limits.max_bytes)
        stream.extend(records)
        trim(stream, limit)
        assert len(stream) >= len(channel)
    assert 0 < limit <= size.stepped(size.count_max) + size.step


@pytest.mark.spec("O1341")
@pytest.mark.parametrize(
    ("limit", "content", "attempts"),
    [
        (-1, Chunk(5, 700), []),
        (-1, Chunk(5, 720), [1000, 900, 800]),
        (-1, Chunk(5, 850), [1000, 900]),
        (-1, Chunk(5, 5000), [5100, 5000]),  # its publishers have outrun the first limit
        (800, Chunk(15, 800), [1100, 1000]),
        (1300, Chunk(1, 800), []),
        (500, Chunk(5, 500), [-1]),
    ],
)
def test_stream_without_a_mirror_gets_no_limit_that_evicts(limit: int, content: Chunk, attempts: list[int]) -> None:
    assert SIZE.harmless_limits(limit, content) == attempts
