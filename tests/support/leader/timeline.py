"""Records when the harness's leader sends each message, and to which inbox."""

from server.protocol import stan_pb2 as pb
from tests.support.clocks.moved_loop import NS
from tests.support.leader.harness import Frame, Leader, parse_frames

_MS = NS // 1000

Name = int | str
"""A sequence, or `3r2` for the second redelivery of sequence 3."""


class Timeline:
    """Records the frames that a leader sends, with times in milliseconds since its creation.

    `leader.take` still works.
    """

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self._start_ns = leader.loop.now_ns
        self._times: list[int] = []
        self._frames: list[tuple[int, Frame]] = []
        leader.take()
        self._seen = 0
        self._take = leader.take
        leader.take = self._collect_and_take  # type: ignore[method-assign]
        leader.nats.on_write = self._note_time

    def move(self, moment: float) -> None:
        """Advance the clock to `moment`, in milliseconds since the timeline was created."""
        now = (self._leader.loop.now_ns - self._start_ns) / _MS
        assert moment >= now, (moment, now)
        self._leader.loop.move((moment - now) / 1000)

    def sent(self, inbox: str) -> list[tuple[int | Name, ...]]:
        """Return a tuple (time, sequences…) for each time at which messages went to `inbox` since the last call."""
        self._collect()
        found: dict[int, list[Name]] = {}
        for moment, frame in self._frames:
            if frame.subject == inbox:
                one = pb.MsgProto.FromString(frame.payload)
                name = f"{one.sequence}r{one.redeliveryCount}" if one.redelivered else one.sequence
                found.setdefault(moment, []).append(name)
        self._forget(inbox)
        return [(moment, *names) for moment, names in found.items()]

    def moments(self, subject: str) -> list[int]:
        """Return the time of each message sent to `subject` since the last call for that subject."""
        self._collect()
        found = [moment for moment, frame in self._frames if frame.subject == subject]
        self._forget(subject)
        return found

    def _forget(self, subject: str) -> None:
        self._frames = [one for one in self._frames if one[1].subject != subject]

    def _note_time(self) -> None:
        if self._leader.nats.is_connected:  # else the write is dropped
            self._times.append((self._leader.loop.now_ns - self._start_ns) // _MS)

    def _collect(self) -> None:
        writes = self._leader.nats.writes
        new, self._seen = writes[self._seen :], len(writes)
        times, self._times = self._times, []
        for moment, data in zip(times, new, strict=True):
            self._frames += [(moment, frame) for frame in parse_frames(data)]

    def _collect_and_take(self, subject: str = "") -> list[Frame]:
        self._collect()
        self._seen = 0
        return self._take(subject)
