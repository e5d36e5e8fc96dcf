"""Decides which frames from one node are accepted, and reassembles fragmented messages. Pure.

A node starts a new session, with a higher number than any before, whenever its process starts or it reconnects. Every
frame, including a hello, carries the next sequence number of the sender's session, so the next hello reveals a loss.

Rules:

- A hello with a higher session number replaces the known session, whose state is discarded. A hello with a lower number
  does so only if it acknowledges this node's current session and its session has not been replaced before, which means
  that the peer's clock was set back before it started. A replaced session is accepted again only after the peer has
  been unresponsive for a long time.
- A data frame is accepted only if it comes from the known session, is addressed to this node's current session, and has
  a higher sequence than the last frame. Frames that were replayed or delayed from before a restart of either side are
  therefore rejected, as are duplicate and reordered frames.
- A jump in the sequence is a gap. It is reported once, the incomplete message is dropped, and reception continues.
- The fragments of a message have consecutive sequences. Fragments in any other order are dropped and count as a gap.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from raft.membership import Member

from .drops import DropReason
from .frame import Frame, Header
from .wire import MESSAGE_MAX_BYTES

REPLACED_KEPT: Final = 16
"""Number of a peer's earlier sessions that are remembered, so that delayed frames cannot reinstate them."""


@dataclass(frozen=True, slots=True)
class AcceptedHello:
    """The result of accepting a hello: whether the peer has begun a new session, and whether frames were lost."""

    is_new: bool
    is_gap: bool


@dataclass(slots=True)
class FragmentResult:
    """The result of accepting a data frame.

    `fragments` concatenate to the message if this frame completed it. `is_gap` is true if a loss must be reported.
    `dropped` is the reason if this fragment or an incomplete message had to be dropped.
    """

    fragments: list[bytes | memoryview] | None
    is_gap: bool
    dropped: DropReason | None


@dataclass(slots=True)
class LinkSession:
    """The sequence numbers and the reassembly buffer of the link to one node ID.

    `member` and `session` are the peer's current identity and session. They are None and 0 until its first hello.
    """

    member: Member | None = None
    session: int = 0
    last_sequence: int = 0
    """The sequence of the last frame that was accepted from the peer."""
    sequence_out: int = 0
    """The sequence of the last frame that was sent to the peer."""
    _replaced: deque[int] = field(default_factory=lambda: deque(maxlen=REPLACED_KEPT))
    _fragments: list[bytes | memoryview] = field(default_factory=list, init=False)
    _size: int = field(default=0, init=False)  # the total of `_fragments`, in bytes
    _fragment_count: int = field(default=0, init=False)  # of the message being reassembled; 0 if none
    _is_gap_reported: bool = field(default=False, init=False)  # reset when the next message starts

    def next_sequence(self) -> int:
        self.sequence_out += 1
        return self.sequence_out

    def restarted(self) -> None:
        """Handle a reconnect of this node: number outgoing frames from 1 again, and discard any incomplete message."""
        self.sequence_out = 0
        self._discard_fragments()

    def accept_hello(self, header: Header, *, own_session: int, is_forgotten: bool) -> AcceptedHello | DropReason:
        """Accept a peer's hello, or return the reason to drop it.

        With `is_forgotten`, as after a long silence, the peer may return with a session that a newer one had replaced.
        """
        is_known = header.source == self.member and header.source_session == self.session
        if is_known:
            if header.sequence <= self.last_sequence:
                return DropReason.REPEATED
        else:
            is_newer = header.source_session > self.session
            # A session with a lower number can be the current one too, if the peer's clock was set back.
            hears_this_node = header.destination_session == own_session
            is_replaced = not is_forgotten and header.source_session in self._replaced
            if not is_newer and (is_replaced or not hears_this_node):
                return DropReason.OLD_SESSION
            self._replaced.append(self.session)
            self.member = header.source
            self.session = header.source_session

        # The fragments of a message are consecutive, so a hello in the middle of one also means a loss.
        is_gap = is_known and (header.sequence != self.last_sequence + 1 or self._fragment_count > 0)
        self.last_sequence = header.sequence
        self._discard_fragments()
        self._is_gap_reported = is_gap
        return AcceptedHello(is_new=not is_known, is_gap=is_gap)

    def drop_reason(self, header: Header, own_session: int) -> DropReason | None:
        """Return the reason to drop a data frame with this header, or None if it can be accepted."""
        if header.source != self.member or header.source_session != self.session:
            return DropReason.OLD_SESSION if header.source_session <= self.session else DropReason.NO_HELLO
        if header.destination_session != own_session:
            return DropReason.OTHER_DESTINATION
        if header.sequence <= self.last_sequence:
            return DropReason.REPEATED
        return None

    def accept(self, frame: Frame) -> FragmentResult:
        """Add a data frame to the message being reassembled. `drop_reason` must have returned None for it."""
        header = frame.header
        body = frame.body
        assert header.sequence > self.last_sequence
        is_gap = header.sequence != self.last_sequence + 1
        self.last_sequence = header.sequence
        if is_gap:
            self._discard_fragments()
            self._is_gap_reported = True

        if header.fragment_number == 0:
            return self._begin(header, body, is_gap=is_gap)
        if header.fragment_number != len(self._fragments) or header.fragment_count != self._fragment_count:
            # After a loss, every remaining fragment of the message arrives here, but the gap is reported only once.
            return self._discard_message(DropReason.FRAGMENT, is_gap=is_gap or not self._is_gap_reported)
        self._size += len(body)
        if self._size > MESSAGE_MAX_BYTES:
            return self._discard_message(DropReason.OVERSIZED, is_gap=True)

        fragments = self._fragments
        fragments.append(body)
        if len(fragments) < self._fragment_count:
            return FragmentResult(None, is_gap=False, dropped=None)
        self._discard_fragments()
        return FragmentResult(fragments, is_gap=False, dropped=None)

    def _begin(self, header: Header, body: bytes | memoryview, *, is_gap: bool) -> FragmentResult:
        """Start a message with its first fragment. An unfinished earlier message is dropped, and counts as a gap."""
        is_unfinished = self._fragment_count > 0
        dropped = DropReason.FRAGMENT if is_unfinished else None
        if is_unfinished:
            self._discard_fragments()
        self._is_gap_reported = False

        if header.fragment_count == 1:
            return FragmentResult([body], is_gap=is_gap or is_unfinished, dropped=dropped)
        self._fragments = [body]
        self._size = len(body)
        self._fragment_count = header.fragment_count
        return FragmentResult(None, is_gap=is_gap or is_unfinished, dropped=dropped)

    def _discard_message(self, reason: DropReason, *, is_gap: bool) -> FragmentResult:
        self._discard_fragments()
        self._is_gap_reported = True
        return FragmentResult(None, is_gap=is_gap, dropped=reason)

    def _discard_fragments(self) -> None:
        self._fragments = []
        self._size = 0
        self._fragment_count = 0
