"""Tracks the frames that a mirror has sent to its stream, and JetStream's acks for them. Pure."""

import json
import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from server.extensions.jetstream.api import JetStreamError, error_from_reply
from server.nats.reader import Received

IN_FLIGHT_MAX: Final = 8192
"""Number of messages awaiting JetStream's ack at which a mirror pauses sending."""

IN_FLIGHT_MAX_BYTES: Final = 1024 * 1024
"""Total size of the messages awaiting JetStream's ack at which a mirror pauses sending, in bytes."""

WRONG_LAST_SEQUENCE: Final = (10071, 10164)
"""JetStream's error codes for a frame whose expected last sequence is not the stream's."""

_ERROR: Final = b'"error":'
_SEQ: Final = re.compile(rb'"seq":\s?(\d+)')


@dataclass(slots=True)
class Window:
    """The frames sent since a mirror last checked its stream. All sequences are the stream's."""

    acked: int
    """The sequence up to which every frame is confirmed."""
    sent: int
    error: JetStreamError | None = None
    """The first failure. The mirror must check the stream before it sends more."""
    is_rejected: bool = False
    """Whether JetStream has rejected a frame because the stream was at another sequence."""
    confirmed: set[int] = field(default_factory=set)
    """The confirmed sequences above `acked`, which follow a frame that was rejected or whose ack was lost."""
    _chunks: deque[tuple[int, int]] = field(default_factory=deque)
    """The last sequence and the size in bytes of each chunk of frames in flight."""
    _bytes: int = 0

    @property
    def is_full(self) -> bool:
        return self.sent - self.acked >= IN_FLIGHT_MAX or self._bytes >= IN_FLIGHT_MAX_BYTES

    def add(self, count: int, size: int) -> None:
        """Record that `count` frames of `size` bytes in total were sent."""
        self.sent += count
        self._bytes += size
        self._chunks.append((self.sent, size))

    def on_acks(self, received: Received) -> None:
        """Process JetStream's publish acks and errors."""
        payloads = received.payloads
        if received.no_responders:
            self._fail(
                JetStreamError("no responders: JetStream is unreachable, or the stream is missing or leaderless")
            )
        if payloads and _seq_of(payloads[-1]) == self.acked + len(payloads) and _ERROR not in b"".join(payloads):
            self.acked += len(payloads)
        else:
            for payload in payloads:
                self._on_ack(payload)
        while self._chunks and self._chunks[0][0] <= self.acked:
            self._bytes -= self._chunks.popleft()[1]

    def _on_ack(self, payload: bytes) -> None:
        if _ERROR in payload:
            try:
                error = error_from_reply(json.loads(payload)["error"])
            except (ValueError, LookupError, TypeError, AttributeError):
                return  # a core NATS subscriber of the subject can reply too
            self.is_rejected |= error.code in WRONG_LAST_SEQUENCE
            self._fail(error)
        elif (seq := _seq_of(payload)) == self.acked + 1:
            self.acked = seq
        elif self.acked < seq <= self.sent:
            self.confirmed.add(seq)
            self._fail(JetStreamError("some of JetStream's acks were lost in transit"))

    def _fail(self, error: JetStreamError) -> None:
        self.error = self.error or error

    def written(self, last_seq: int) -> int:
        """Return the highest sequence that may hold one of these frames, if the stream now ends at `last_seq`."""
        if self.is_rejected and last_seq >= self.sent:  # so the rejection was not caused by a gap, but by a rival
            return max(self.confirmed, default=self.acked)
        return self.sent

    def suspects(self, last_seq: int) -> Iterator[int]:
        """Return the sequences up to `last_seq` that another publisher may have taken. A rejection can be lost too."""
        return (seq for seq in range(self.acked + 1, min(last_seq, self.sent) + 1) if seq not in self.confirmed)


def _seq_of(payload: bytes) -> int:
    match = _SEQ.search(payload)
    return int(match[1]) if match else 0
