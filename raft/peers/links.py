"""Maintains the links to all other nodes: liveness, hellos, and in-order, at-most-once delivery of messages.

A *hello* is a periodic frame with the sender's status. A *target* is a node that is sent hellos even if it does not
respond. A node starts a new *session*, with a higher number, whenever it starts or reconnects. A *gap* is a loss of
frames within a session.

The module is pure: the caller provides the clock. All methods run on one thread, and the order of events depends only
on the order of the calls.

Rules:

- A link is up when both directions are confirmed, that is, when the peer's hello names this node's current session. It
  goes down when nothing has been received for `SILENCE_S`, when the peer's hello does not name this node's session, or
  when either side starts a new session.
- A hello is sent every `HELLO_S` to each target, and to each node from which frames are being received. An extra hello
  is sent immediately when its content for a node changes. That happens once per session on each side, so hellos never
  trigger an endless exchange.
- If two processes use the same node ID, a live cluster member takes precedence, and otherwise the process with the
  newer session. The other process is ignored, with a warning.
- The periodic hello is also sent to this node's own ID, so that another process with the same ID detects the conflict.
- A message to a member whose link is down is dropped. The sender must start over when the link comes up, and probe the
  member after a gap.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from raft.constants import MEMBERS_MAX
from raft.errors import WireError
from raft.membership import Member
from raft.messages import CatchUpReply, Message

from .drops import DropReason, Drops
from .frame import (
    FRAGMENT_MIN_BYTES,
    Frame,
    FrameKind,
    Header,
    NodeInfo,
    authenticate,
    decode_frame,
    decode_info,
    derive_key,
    encode_frame,
    encode_info,
    fragment_max_bytes,
    split_fragments,
)
from .session import AcceptedHello, LinkSession
from .wire import MESSAGE_MAX_BYTES, decode, encode

HELLO_S: Final = 0.5
"""The interval between hellos. Their timer also makes a follower apply the entries that it has postponed."""

SILENCE_S: Final = 2.0
"""Time in seconds without a frame from a node after which its link is down."""

FORGET_S: Final = 30.0
"""The time without a frame from a node after which it may return with a lower or previously used session number.

Session numbers come from the clock, so this allows for a node whose clock was set back.
"""

PEERS_MAX: Final = 4 * MEMBERS_MAX
"""The maximum number of nodes for which link state is kept.

Beyond it, a new node replaces the non-target that has been unresponsive for longest, or is rejected if there is none.
"""

OWN_SESSIONS_KEPT: Final = 16
"""How many of its past sessions a node remembers, so as not to mistake its delayed frames for another process's."""

DUPLICATES_MAX: Final = 64
"""Number of duplicate node ID conflicts that are remembered, so that each is logged only once."""

assert HELLO_S * 4 <= SILENCE_S <= FORGET_S

logger = logging.getLogger(__name__)

COPY_FRAME_BYTES: Final = 256 * 1024
"""The size of a frame of copied messages. On a slow network, a larger one could take longer than `SILENCE_S`."""


class Carrier(Protocol):
    """The unreliable transport between nodes. It delivers each frame as one message, or loses it."""

    def send(self, node_id: str, parts: Sequence[bytes | memoryview]) -> None:
        """Send the concatenation of `parts` to the given node, without blocking."""

    def flush(self) -> None:
        """Transmit the frames that `send` has buffered."""

    @property
    def max_bytes(self) -> int:
        """The current maximum size of a message, in bytes."""


class LinkEvents(Protocol):
    """The events that `Links` reports to `Peers`. The handlers may call `send`, `set_targets` and `set_info`."""

    def on_up(self, member: Member, info: NodeInfo) -> None:
        """Called when the link to `member` has been confirmed in both directions."""

    def on_down(self, member: Member, reason: str) -> None:
        """Called when the link to `member` has failed, or either node has restarted or reconnected."""

    def on_info(self, member: Member, info: NodeInfo) -> None:
        """Called when a connected member announces a changed status (`NodeInfo`)."""

    def on_gap(self, member: Member) -> None:
        """Called when frames from a connected member have been lost."""

    def on_fragment(self, member: Member) -> None:
        """Called when a fragment arrives from a connected member and its message is still incomplete."""

    def on_message(self, member: Member, message: Message) -> None:
        """Called when a complete message arrives from a connected member."""


@dataclass(slots=True)
class _Peer:
    """The state of the link to one node ID."""

    node_id: str
    session: LinkSession = field(default_factory=LinkSession)
    info: NodeInfo = field(default_factory=NodeInfo)
    is_up: bool = False
    is_heard: bool = False  # a frame arrived within `SILENCE_S`, and during this node's current session
    heard_s: float = float("-inf")

    @property
    def heard_session(self) -> int:
        """The session number that frames to this peer echo to confirm reception: the peer's, or 0 if it is silent."""
        return self.session.session if self.is_heard else 0


class Links:
    """The links from this node to all other nodes."""

    def __init__(
        self,
        *,
        cluster_id: str,
        me: Member,
        secret: bytes | None,
        carrier: Carrier,
        clock: Callable[[], float],
        new_session: Callable[[], int],
        events: LinkEvents,
    ) -> None:
        """Create the links, all of them down, and start the first session.

        `clock` returns monotonic time in seconds. `new_session` returns numbers that increase, even across restarts. If
        `secret` is None, frames are not authenticated.
        """
        self._me = me
        self._key = None if secret is None else derive_key(secret, cluster_id)
        self._carrier = carrier
        self._clock = clock
        self._new_session = new_session
        self._events = events

        self._session = new_session()
        self._own_sessions = deque([self._session], maxlen=OWN_SESSIONS_KEPT)
        self._info = NodeInfo()
        self._targets: tuple[str, ...] = ()  # sorted, and excluding this node
        self._members: dict[str, Member] = {}
        self._leader_term = 0  # 0 unless this node is the leader
        self._followers: frozenset[Member] = frozenset()

        self._hello_heard_s: dict[Member, float] = {}  # time of each recent sender's last hello
        self._peers: dict[str, _Peer] = {}
        self._sequence_floor = 0  # highest sequence sent to any evicted node
        self._self = _Peer(me.node_id)  # for the hellos to this node's own ID
        self._next_hello_s = clock()
        self._drops = Drops(clock)
        self._duplicates: dict[tuple[str, str, str], None] = {}  # the ID conflicts that were logged, oldest first

    def set_info(self, info: NodeInfo) -> None:
        """Set the status that this node's hellos carry. A change is announced immediately."""
        if info != self._info:
            self._info = info
            for peer in self._recipients():
                self._send_hello(peer)

    def set_targets(self, node_ids: Iterable[str]) -> None:
        """Set the nodes that are sent hellos even if they do not respond. A new one is sent a hello at once."""
        former_targets = set(self._targets)
        self._targets = tuple(sorted(set(node_ids) - {self._me.node_id}))
        for node_id in self._targets:
            if node_id not in self._peers:
                self._add(node_id)
            if node_id not in former_targets:
                self._send_hello(self._peers[node_id])

        # A former target that has never sent a hello needs no link state.
        for node_id in sorted(former_targets.difference(self._targets)):
            if self._peers[node_id].session.member is None:
                self._forget(node_id)

    def set_members(self, members: Iterable[Member]) -> None:
        """Set the cluster members. While a member is alive, other processes that use its node ID are ignored."""
        self._members = {member.node_id: member for member in members}

    def set_followers(self, leader_term: int, followers: Iterable[Member]) -> None:
        """Set the nodes to which this leader replicates. `leader_term` is 0 if this node is not the leader.

        Any other node learns from the leader's hellos that it is not a cluster member. A change is sent immediately.
        """
        wanted = frozenset(followers)
        if (leader_term, wanted) == (self._leader_term, self._followers):
            return

        before = [(peer, self._excluded_in_term(peer)) for peer in self._recipients()]
        self._leader_term = leader_term
        self._followers = wanted
        for peer, term in before:
            if self._excluded_in_term(peer) != term:
                self._send_hello(peer)

    def is_alive(self, member: Member) -> bool:
        """Return whether a hello from `member` arrived within `SILENCE_S`, even one that this node rejected."""
        return self._hello_heard_s.get(member, float("-inf")) + SILENCE_S > self._clock()

    def restart(self) -> None:
        """Start a new session after the transport disconnected or reconnected, so that older frames are rejected.

        Every link is down until both of its nodes have confirmed again that they receive each other's frames.
        """
        self._session = max(self._new_session(), self._session + 1)
        self._own_sessions.append(self._session)

        lost = self.up_members()
        for peer in (*self._peers.values(), self._self):
            peer.is_up = False
            peer.is_heard = False
            peer.session.restarted()
        for member in lost:
            self._events.on_down(member, "the connection to NATS was lost or re-established")
        self._hello_all()

    def send(self, member: Member, message: Message) -> None:
        """Send `message` if the link to `member` is up, and drop it otherwise."""
        if not self.is_up(member):
            self._drops.note(DropReason.UNREACHABLE, f"dropped a message to {member.key!r}: the link is down")
            return

        peer = self._peers[member.node_id]
        parts = encode(message)
        size = sum(map(len, parts))
        assert size <= MESSAGE_MAX_BYTES, size

        limit = self._body_limit_or_drop(peer)
        if limit is None:
            return
        if size > COPY_FRAME_BYTES and isinstance(message, CatchUpReply):
            limit = min(limit, COPY_FRAME_BYTES)

        if size <= limit:
            self._send_frame(peer, FrameKind.DATA, parts)
            return
        count = -(-size // limit)  # rounded up
        for number, buffers in enumerate(split_fragments(parts, limit)):
            self._send_frame(peer, FrameKind.DATA, buffers, number=number, count=count)

    def is_up(self, member: Member) -> bool:
        """Return whether the link to `member`, with this incarnation, works in both directions."""
        peer = self._peers.get(member.node_id)
        return peer is not None and peer.is_up and peer.session.member == member

    def up_members(self) -> list[Member]:
        """Return the members whose links are up, sorted by node ID."""
        peers = [self._peers[node_id] for node_id in sorted(self._peers)]
        return [peer.session.member for peer in peers if peer.is_up and peer.session.member is not None]

    def peer_info(self, member: Member) -> NodeInfo | None:
        """Return the status that `member` last announced, or None if its link is down."""
        return self._peers[member.node_id].info if self.is_up(member) else None

    def receive(self, data: bytes | memoryview) -> None:
        """Process one frame from another node. An invalid frame is counted and logged, and never raises an error."""
        if self._key is not None:
            try:
                data = authenticate(data, self._key)
            except WireError as error:
                self._drops.note(DropReason.UNAUTHENTICATED, str(error))
                return

        try:
            frame = decode_frame(data)
            info = decode_info(frame.body) if frame.header.kind is FrameKind.HELLO else None
        except WireError as error:
            self._drops.note(DropReason.MALFORMED, str(error))
            return

        header = frame.header
        if header.destination != self._me.node_id:
            self._drop(DropReason.MISADDRESSED, header)
        elif header.source.node_id == self._me.node_id:
            self._receive_own(header)
        elif info is not None:
            self._receive_hello(header, info)
        else:
            self._receive_data(frame)

    def tick(self) -> None:
        """Mark the links to unresponsive nodes as down, and send hellos if they are due."""
        now = self._clock()
        for peer in [self._peers[node_id] for node_id in sorted(self._peers)]:
            if peer.is_heard and peer.heard_s + SILENCE_S <= now:
                peer.is_heard = False
                self._down(peer, f"no response for {SILENCE_S} s")
        if self._next_hello_s <= now:
            self._hello_all()

    def next_deadline(self) -> float:
        silences = [peer.heard_s + SILENCE_S for peer in self._peers.values() if peer.is_heard]
        return min((self._next_hello_s, *silences))

    # ---- receiving

    def _receive_own(self, header: Header) -> None:
        """Handle a frame that carries this node's ID: ignore this node's own frames, and report any other sender."""
        if header.source == self._me and header.source_session in self._own_sessions:
            return
        self._drops.note(
            DropReason.OWN_NODE_ID,
            f"another running node uses this node's ID {self._me.node_id!r}: it has incarnation"
            f" {header.source.incarnation} and session {header.source_session}, this node has incarnation"
            f" {self._me.incarnation} and session {self._session}; give each node its own ID and journal",
        )

    def _receive_hello(self, header: Header, info: NodeInfo) -> None:
        """Accept or drop a hello, and bring the link up or down according to the sessions that it names."""
        peer = self._peer(header.source.node_id)
        if peer is None:
            self._drop(DropReason.TOO_MANY_PEERS, header)
            return
        now = self._clock()
        self._note_hello(header.source, now)
        member = self._members.get(header.source.node_id)
        if self._drop_if_rival(header, member):
            return

        previous_member = peer.session.member
        was_heard = peer.is_heard
        advertised_session = peer.heard_session
        # A cluster member takes its node ID back from another process, even with a session that had been replaced.
        is_reclaimed = header.source == member and previous_member != member
        is_forgotten = is_reclaimed or peer.heard_s + FORGET_S <= now
        hello = peer.session.accept_hello(header, own_session=self._session, is_forgotten=is_forgotten)

        other_incarnation = previous_member if previous_member != header.source else None
        if other_incarnation is not None and (was_heard or not isinstance(hello, AcceptedHello)):
            self._warn_of_duplicate_id(header, other_incarnation)
        if not isinstance(hello, AcceptedHello):
            self._drop(hello, header)
            return

        peer.is_heard = True
        peer.heard_s = now
        if hello.is_new:
            reason = "the node has a new incarnation" if other_incarnation else "the node started a new session"
            self._down(peer, reason, previous_member)
        elif header.destination_session != self._session:
            self._down(peer, "the node is not receiving our frames")

        # The peer's end of the link comes up only when a hello names its session, so send one at once.
        if peer.heard_session != advertised_session:
            self._send_hello(peer)
        if peer.is_up and hello.is_gap:
            self._events.on_gap(header.source)
        self._update_info(peer, header, info)

    def _update_info(self, peer: _Peer, header: Header, info: NodeInfo) -> None:
        """Store the status that a peer has announced, and report a link that has come up or a change in the status."""
        has_changed = info != peer.info
        peer.info = info
        if header.destination_session == self._session and not peer.is_up:
            peer.is_up = True
            self._events.on_up(header.source, info)
        elif peer.is_up and has_changed:
            self._events.on_info(header.source, info)

    def _drop_if_rival(self, header: Header, member: Member | None) -> bool:
        """Return whether the sender is a second process with the node ID of the live `member`. If so, log a drop."""
        if member is None or member == header.source or not self.is_alive(member):
            return False
        self._warn_of_duplicate_id(header, member)
        self._drop(DropReason.RIVAL, header)
        return True

    def _note_hello(self, member: Member, now: float) -> None:
        """Record the time of a hello for `is_alive`. A full table drops its silent senders, or else all of them."""
        if member not in self._hello_heard_s and len(self._hello_heard_s) >= PEERS_MAX:
            living = {sender: heard_s for sender, heard_s in self._hello_heard_s.items() if heard_s + SILENCE_S > now}
            self._hello_heard_s = living if len(living) < PEERS_MAX else {}
        self._hello_heard_s[member] = now

    def _receive_data(self, frame: Frame) -> None:
        header = frame.header
        peer = self._peers.get(header.source.node_id)
        if peer is None:
            self._drop(DropReason.NO_HELLO, header)
            return
        drop_reason = peer.session.drop_reason(header, self._session)
        if drop_reason is not None or not peer.is_up:
            self._drop(drop_reason or DropReason.NOT_UP, header)
            return

        result = peer.session.accept(frame)
        peer.heard_s = self._clock()
        if result.dropped is not None:
            self._drop(result.dropped, header)
        if result.is_gap:
            self._events.on_gap(header.source)
        if result.fragments is None:
            if result.dropped is None:
                self._events.on_fragment(header.source)
            return

        try:
            message = decode(*result.fragments)
        except WireError as error:
            self._drops.note(DropReason.MALFORMED, f"message from {header.source.key!r}: {error}")
            return
        self._events.on_message(header.source, message)

    def _peer(self, node_id: str) -> _Peer | None:
        """Return the link state for `node_id`, creating it if necessary. Return None if the table is full."""
        peer = self._peers.get(node_id)
        if peer is not None:
            return peer

        if len(self._peers) >= PEERS_MAX:
            evictable = [
                known for known in self._peers.values() if not known.is_heard and known.node_id not in self._targets
            ]
            if not evictable:
                return None
            longest_silent = min(evictable, key=lambda known: (known.heard_s, known.node_id))
            self._forget(longest_silent.node_id)
        return self._add(node_id)

    def _add(self, node_id: str) -> _Peer:
        """Create the link state for a node that is new, or was evicted from the table of known nodes.

        An evicted node may already have received frames from this node, and would drop lower sequence numbers as
        duplicates. Numbering therefore continues above the highest number sent to any evicted node.
        """
        peer = self._peers[node_id] = _Peer(node_id, LinkSession(sequence_out=self._sequence_floor))
        return peer

    def _forget(self, node_id: str) -> None:
        peer = self._peers.pop(node_id)
        self._sequence_floor = max(self._sequence_floor, peer.session.sequence_out)

    def _down(self, peer: _Peer, reason: str, member: Member | None = None) -> None:
        """Mark the link to `peer` as down, and call `on_down` if it was up.

        If the peer has just come back with a new incarnation, pass its old identity as `member`.
        """
        if peer.is_up:
            peer.is_up = False
            member = member or peer.session.member
            assert member is not None
            self._events.on_down(member, reason)

    def _drop(self, reason: DropReason, header: Header) -> None:
        self._drops.note(
            reason,
            f"{header.kind.name.lower()} frame dropped from={header.source.key!r} session={header.source_session}"
            f" to={header.destination!r} session={header.destination_session} sequence={header.sequence}",
        )

    def _warn_of_duplicate_id(self, header: Header, other: Member) -> None:
        first, second = sorted((header.source.incarnation, other.incarnation))
        pair = (header.source.node_id, first, second)
        if pair in self._duplicates:
            return

        if len(self._duplicates) >= DUPLICATES_MAX:
            del self._duplicates[next(iter(self._duplicates))]
        self._duplicates[pair] = None
        logger.warning(
            "two processes appear to use node ID %r: incarnations %s and %s; only the cluster member, or else the one"
            " that started last, is accepted: stop the other process (an incarnation is the ID of a node's Raft log)",
            *pair,
        )

    # ---- sending

    def _recipients(self) -> list[_Peer]:
        heard = [peer.node_id for peer in self._peers.values() if peer.is_heard]
        return [self._peers[node_id] for node_id in sorted({*self._targets, *heard})]

    def _hello_all(self) -> None:
        self._next_hello_s = self._clock() + HELLO_S
        for peer in (*self._recipients(), self._self):
            self._send_hello(peer)

    def _excluded_in_term(self, peer: _Peer) -> int:
        """Return this leader's term if it hears `peer` but does not replicate to it, and otherwise 0.

        A removed node never receives the entry that removes it. It learns of its removal from this field of a hello,
        and then reports that it is not a member.
        """
        is_excluded = peer.is_heard and peer.session.member not in self._followers
        return self._leader_term if is_excluded else 0

    def _send_hello(self, peer: _Peer) -> None:
        term = self._excluded_in_term(peer)
        info = replace(self._info, excluded_in_term=term) if term else self._info
        body = encode_info(info)
        assert len(body) <= FRAGMENT_MIN_BYTES  # a hello is never fragmented
        if self._body_limit_or_drop(peer) is not None:
            self._send_frame(peer, FrameKind.HELLO, [body])

    def _body_limit_or_drop(self, peer: _Peer) -> int | None:
        """Return the maximum frame body size for this peer. If it is too small to use, count a drop and return None."""
        max_bytes = self._carrier.max_bytes
        limit = fragment_max_bytes(max_bytes, self._me, peer.node_id, is_authenticated=self._key is not None)
        if limit >= FRAGMENT_MIN_BYTES:
            return limit
        self._drops.note(
            DropReason.CARRIER_LIMIT,
            f"node {peer.node_id!r} is unreachable: raise max_payload by at least {FRAGMENT_MIN_BYTES - limit} bytes",
        )
        return None

    def _send_frame(
        self, peer: _Peer, kind: FrameKind, body: Sequence[bytes | memoryview], *, number: int = 0, count: int = 1
    ) -> None:
        header = Header(
            kind=kind,
            source=self._me,
            source_session=self._session,
            destination=peer.node_id,
            destination_session=peer.heard_session,
            sequence=peer.session.next_sequence(),
            fragment_number=number,
            fragment_count=count,
        )
        self._carrier.send(peer.node_id, encode_frame(header, body, self._key))
