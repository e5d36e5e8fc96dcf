"""Where a mirror resumes, for each way in which a stream and a channel can differ."""

import asyncio
from dataclasses import replace

import pytest

from server.extensions.jetstream.copying.frames import HeaderStamp
from server.extensions.jetstream.copying.resume import ChannelView, StreamView, resume
from server.extensions.jetstream.records.binding import BINDING_KEY, Binding, binding_of
from server.extensions.jetstream.records.status import Losses
from store.entries.operations import NO_LIMITS
from store.machine.extension_state import VALUE_MAX_BYTES
from store.machine.state import Channel

MINUTE = 60_000_000_000
BOUND, NEW, UNKNOWN = Binding("S"), Binding(is_new=True), Binding()
BLOCKED = Binding("S", blocked_at=3)


def stream(text: str) -> StreamView:
    """Build a stream from one word per message, `what@minute`. A leading `-` means that the message was removed.

    `what` is a channel sequence, `x` for an application's message, `m` for a delete marker, or `p` and a sequence for a
    placeholder. Minute 0 is an unknown time.
    """
    stamps: dict[int, HeaderStamp] = {}
    words, time_ns = text.split(), 0
    for seq, word in enumerate(words, 1):
        what, _, minute = word.partition("@")
        time_ns = int(minute) * MINUTE
        if what.isdigit():
            stamps[seq] = HeaderStamp(int(what), time_ns, time_ns)
        elif not what.startswith("-"):
            stamps[seq] = HeaderStamp(int(what[1:]) if what[1:] else None, 0, time_ns, what == "m")

    async def read(seq: int) -> HeaderStamp | None:
        return stamps.get(seq)

    return StreamView("S", min(stamps, default=len(words) + 1), len(words), time_ns, read)


def channel(*minutes: int) -> ChannelView:
    """Build a channel from its messages' timestamps. Minute 0 is a message that limits have removed."""
    return ChannelView(len(minutes), lambda seq: minutes[seq - 1] * MINUTE, len(minutes))


# Each case ends with the expected offset, start and blocked_at.
CASES = {
    "empty stream": (NEW, "", channel(1, 2), (0, 1, 0)),
    "ordinary": (BOUND, "1@1 2@2", channel(1, 2, 3), (0, 1, 0)),
    "mirrored by a release": (UNKNOWN, "1@1 2@2", channel(1, 2, 3), (0, 1, 0)),
    "mirrored by a release, then expired": (UNKNOWN, "-@1 -@2", channel(1, 2, 3), (0, 1, 0)),
    "mirrored by a release, then removed from both": (UNKNOWN, "-@1 -@2", channel(0, 0, 3), (0, 1, 0)),
    "mirrored by a release, ends with a placeholder": (UNKNOWN, "1@1 p2@4", channel(0, 0, 3), (0, 1, 0)),
    "consumed": (BOUND, "-@1 -@2", channel(1, 2), (0, 1, 0)),
    "aligned by a purge": (BOUND, "-@0 -@0", channel(0, 0, 3), (0, 1, 0)),
    "no evidence": (UNKNOWN, "-@0 -@0", channel(1, 2, 3), (2, 1, 0)),
    "recreated, shorter": (UNKNOWN, "1@1 2@2", channel(5), (2, 1, 0)),
    "recreated, longer": (UNKNOWN, "1@1 2@2", channel(5, 6, 7), (2, 1, 0)),
    "recreated, expired": (UNKNOWN, "-@1 -@2", channel(5, 6, 7), (2, 1, 0)),
    "recreated within the clock slack": (NEW, "-@1 -@2", channel(2, 2, 2), (2, 1, 0)),
    "recreated under a slow clock": (UNKNOWN, "1@8 2@9", channel(5, 6, 7), (2, 1, 0)),
    "recreated and trimmed": (NEW, "1@1 2@2", channel(0, 0, 7), (2, 1, 0)),
    "recreated twice": (NEW, "1@1 2@2 1@3", channel(5, 6, 7), (3, 1, 0)),
    "recreated, nothing written yet": (Binding("S", 2), "1@1 2@2", channel(5), (2, 1, 0)),
    "late frame of the deleted channel": (Binding("S", 2), "1@1 2@2 3@3", channel(5, 6), (3, 1, 0)),
    "late frame after our first": (Binding("S", 2), "1@1 2@2 1@5 4@3", channel(5, 6), (3, 2, 0)),
    "rolled back": (Binding("S", 1), "1@1 1@5", channel(5, 6, 7), (1, 1, 0)),
    "rolled back into the deleted channel": (Binding("S", 2), "1@1", channel(5), (2, 1, 0)),
    "stream deleted": (Binding("S", 2), "", channel(5), (2, 1, 0)),
    "restored": (BOUND, "1@1 2@2 3@3 4@4", channel(1, 2), (2, 3, 0)),
    "restored, sequences reused": (BOUND, "1@1 2@2 3@3 4@4", channel(1, 2, 7, 8, 9), (2, 3, 0)),
    "restored, reused and purged": (
        BOUND,
        "1@1 2@2 3@3",
        replace(channel(0, 0, 0), floors=[(2, 6 * MINUTE)]),
        (1, 3, 0),
    ),
    "restarted and purged": (BOUND, "1@1 2@2 3@7", replace(channel(0, 0, 0), floors=[(2, 6 * MINUTE)]), (0, 1, 0)),
    "restored, head expired": (BOUND, "-@1 -@2 -@3 4@4", channel(1, 2, 7, 8, 9), (2, 3, 0)),
    "restored, all expired": (BOUND, "-@1 -@2 -@3 -@4", channel(1, 2, 7, 8, 9), (2, 3, 0)),
    "restored from a release's backup": (UNKNOWN, "-@1 2@2 3@3", channel(1, 2, 7), (1, 3, 0)),
    "restored from before a new offset": (BOUND, "1@1 -@2 2@3", channel(1, 3, 4), (1, 3, 0)),
    "restored from before the first check": (NEW, "1@1 2@2", channel(1, 2, 3), (0, 1, 0)),
    "foreign": (BOUND, "1@1 2@2 x@3 x@4", channel(1, 2, 3, 3, 3), (0, 1, 3)),
    "foreign, channel idle": (BOUND, "1@1 2@2 x@3", channel(1, 2), (0, 1, 3)),
    "foreign, never mirrored": (UNKNOWN, "-@3 x@4", channel(1, 2), (0, 1, 1)),
    "foreign, new channel": (NEW, "x@1", channel(2), (0, 1, 1)),
    "foreign, partly removed": (BLOCKED, "1@1 2@2 -@5 x@6", channel(1, 2, 3, 4), (0, 1, 3)),
    "foreign, removed": (BLOCKED, "1@1 2@2 -@5 -@6", channel(1, 2, 3, 4), (2, 3, 0)),
    "foreign, stream deleted": (BLOCKED, "", channel(1, 2, 3), (0, 1, 0)),
    "foreign, consumed": (BOUND, "-@1 -@3", replace(channel(1, 2), written=1), (1, 2, 0)),
    "another server's mirror": (BOUND, "1@1 1@5", replace(channel(1, 6), sole_writer_ns=2 * MINUTE), (0, 1, 2)),
    "another server's mirror, after a restart": (BLOCKED, "1@1 2@2 1@5", channel(1, 2, 6), (0, 1, 3)),
    "delete marker": (BOUND, "-@1 -@2 m@4", channel(0, 0, 5), (1, 3, 0)),
    "delete marker while lagging": (BOUND, "-@1 m@4", channel(1, 2, 3), (1, 2, 0)),
}


@pytest.mark.parametrize("name", CASES)
def test_mirror_resumes_with_the_expected_offset_and_start(name: str) -> None:
    binding, text, view, expected = CASES[name]
    found = asyncio.run(resume(binding, stream(text), view))
    assert (found.offset, found.start, found.blocked_at) == expected
    assert asyncio.run(resume(found, stream(text), view)) == found
    assert (found.stream, found.is_new) == ("S", False)


def test_only_what_the_stream_once_had_can_be_lost() -> None:
    late = Binding(origin=3)
    assert asyncio.run(resume(late, stream(""), channel(0, 0, 3))).origin == 3
    assert asyncio.run(resume(late, stream("-@1"), channel(0, 0, 3))).origin == 2


def test_a_loss_is_counted_once() -> None:
    binding = BOUND.with_loss(10, 12).with_loss(3, 4).with_loss(11, 12).with_loss(13, 13).with_loss(2, 6)
    assert binding.losses == Losses(9, ((2, 6), (10, 13)))


def test_the_largest_binding_can_be_stored() -> None:
    large = 1 << 63
    binding = Binding("s" * 255, -large, large + 1, large + 2, is_new=True, blocked_at=large + 3)
    for seq in range(large, large + 100, 2):
        binding = binding.with_loss(seq, seq)
    binding = replace(binding, copied_to=large, reversed_at=large, unmirrored=binding.losses.ranges)
    assert len(binding.encode()) <= VALUE_MAX_BYTES
    assert binding_of(Channel(1, "a", NO_LIMITS, extension_state={BINDING_KEY: binding.encode()})) == binding
