"""Feeds NATS protocol bytes, split or corrupted at any position, to the parser of a running server.

Target `splits`: legal input has the same meaning whether it arrives whole, byte by byte or in arbitrary chunks. Target
`damage`: corrupt input raises ProtocolError or nothing, and the server serves as before once it has reconnected.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from hypothesis import strategies as st

from server.config.models.model import StoreLimits
from server.errors import ProtocolError
from server.nats import control
from server.protocol import stan_pb2 as pb
from tests.fuzz import payloads
from tests.fuzz.requests import HEADERS
from tests.fuzz.world import PUBLISH_PREFIX, SUBJECTS, World, world
from tests.support.leader.harness import Frame

CONTROL_LINES: Final = (
    b"PING",
    b"PONG",
    b"+OK",
    b"INFO {}",
    b'INFO {"max_payload":1048576,"connect_urls":["127.0.0.1:4223"]}',
    b"INFO {",
    b"INFO []",
    b"-ERR 'Permissions Violation for Publish to \"a\"'",
    b"-ERR 'Stale Connection'",
    b"-ERR",
    b"",
    b"MSGX a 1 0",
)
"""Control lines other than messages, both valid and invalid."""

UNKNOWN_SID: Final = 999
DATA: Final = (b"", b"x", b"\r\n", b"MSG a 1 0\r\n\r\n", b"x" * 127, b"x" * 128, b"x" * 16384)
GUIDS: Final = ("g", "h", "longer", "\r\n")


@dataclass(frozen=True)
class Publishes:
    """Consecutive publishes of one client to one channel. Equal sizes give equal control lines."""

    channel: str
    guids: tuple[str, ...]
    data: bytes
    has_conn_id: bool
    has_reply: bool
    headers: bytes


@dataclass(frozen=True)
class Acks:
    """A run of acks on the ack inbox of the subscription with `inbox`."""

    inbox: str
    channel: str
    seqs: tuple[int, ...]
    headers: bytes


@dataclass(frozen=True)
class Request:
    """A request with an arbitrary payload, or a message without a subscriber."""

    kind: str
    payload: bytes
    headers: bytes


Item = Publishes | Acks | Request | bytes
"""An item of input. Plain bytes are a control line."""

headers = st.sampled_from(HEADERS)
items: st.SearchStrategy[Item] = st.one_of(
    st.builds(
        Publishes,
        channel=st.sampled_from(["foo", "bar", "new"]),
        guids=st.lists(st.sampled_from(GUIDS), min_size=1, max_size=6).map(tuple),
        data=st.one_of(st.sampled_from(DATA), st.binary(max_size=20)),
        has_conn_id=st.booleans(),
        has_reply=st.sampled_from([True, True, False]),
        headers=headers,
    ),
    st.builds(
        Acks,
        inbox=st.sampled_from(["in.me", "in.you", "in.old", "in.group"]),
        channel=st.sampled_from(["foo", "foo", "bar"]),
        seqs=st.lists(st.one_of(st.integers(1, 9), payloads.uint64s), min_size=1, max_size=6).map(tuple),
        headers=headers,
    ),
    st.builds(
        Request,
        kind=st.sampled_from([*SUBJECTS, "nobody"]),
        payload=st.one_of(
            payloads.encoded(payloads.subscribes),
            payloads.encoded(payloads.ends),
            payloads.encoded(payloads.pings),
            st.binary(max_size=30),
        ),
        headers=headers,
    ),
    st.sampled_from(CONTROL_LINES[:5]),
)
cuts = st.lists(st.floats(0, 1), max_size=8)
"""The positions at which to split the input, as fractions of its length."""

split_inputs = st.tuples(st.lists(items, min_size=1, max_size=8), cuts)


def check_splits(drawn: tuple[list[Item], list[float]]) -> None:
    """Feed the same bytes to three identical servers: whole, in chunks, and byte by byte."""
    sent, places = drawn
    seen = []
    for cut in (lambda data: [data], lambda data: _pieces(data, places), _bytes):
        with world(StoreLimits()) as served:
            control_lines = _feed_one_turn(served, cut(_encoded(served, sent)))
            frames = served.take()
            contents = {channel: served.contents(channel) for channel in served.leader.store.state.channels}
            pending = [served.pending(one.ack_inbox) for one in served.online() if not one.queue_group]
            subscriptions = [(one.inbox, one.is_online) for one in served.leader.store.state.subscriptions.values()]
            seen.append((control_lines, _comparable(frames), contents, pending, subscriptions))
            _check_publish_acks(frames, contents)
            served.check_serving()
    assert seen[0] == seen[1]
    assert seen[0] == seen[2]


def _feed_one_turn(served: World, pieces: Iterable[bytes]) -> list[bytes]:
    """Feed all chunks, run the resulting callbacks, and return the control lines."""
    leader = served.leader
    for piece in pieces:
        leader.parser.feed(piece, leader.wall_ns())
    leader.leadership.finish_iteration()
    leader.loop.run()
    assert (leader.parser._rest, leader.parser._chunks, leader.parser._missing_bytes) == (b"", [], 0)
    return leader.parser.take_control()


def _comparable(frames: list[Frame]) -> dict[str, list[bytes]]:
    """Group the output by subject for comparison, ignoring the random ack inboxes."""
    found: dict[str, list[bytes]] = defaultdict(list)
    for frame in frames:
        payload = frame.payload
        if frame.subject == "reply.subscribe":
            answer = pb.SubscriptionResponse.FromString(payload)
            answer.ackInbox = answer.ackInbox and "an ack inbox"
            payload = answer.SerializeToString()
        found[frame.subject].append(payload)
    return found


def _check_publish_acks(frames: list[Frame], contents: dict[str, list[tuple[bytes, str]]]) -> None:
    """B211: every acknowledged publish is stored. The responses identify the channel."""
    for channel, stored in contents.items():
        answers = [pb.PubAck.FromString(one.payload) for one in frames if one.subject == f"acks.{channel}"]
        assert sum(not one.error for one in answers) <= len(stored)
        assert all(one.guid in GUIDS for one in answers)


# ---- damage


@dataclass(frozen=True)
class Damage:
    """A corruption of kind `how`, at a position given as a fraction of the length."""

    place: float
    how: str
    extra: bytes


damages = st.builds(
    Damage,
    place=st.floats(0, 1),
    how=st.sampled_from(["flip", "insert", "delete", "repeat"]),
    extra=st.one_of(st.binary(min_size=1, max_size=12), st.sampled_from([b"\r\n", b" ", b"9", b"-1", b"99999999999"])),
)
damage_inputs = st.tuples(
    st.lists(items, min_size=1, max_size=8),
    st.lists(damages, max_size=4),
    cuts,
    st.sampled_from(CONTROL_LINES),
)


def check_damage(drawn: tuple[list[Item], list[Damage], list[float], bytes]) -> None:
    """Feed corrupt bytes in chunks and, as the application does, reconnect after a ProtocolError."""
    sent, harm, places, line = drawn
    with world(StoreLimits()) as served:
        leader = served.leader
        data = _encoded(served, [*sent, line, *sent[:2]])
        for one in harm:
            data = _damaged(data, one)
        try:
            for piece in _pieces(data, places):
                leader.parser.feed(piece, leader.wall_ns())
                _take_control(served)
                leader.leadership.finish_iteration()
                leader.loop.run()
        except ProtocolError:
            pass
        leader.parser.reset_connection()
        leader.leadership.on_connected()
        leader.leadership.finish_iteration()
        leader.loop.run()
        leader.nats.writes.clear()  # NATS never sends such subjects, so the replies may be invalid too
        for channel in list(leader.store.state.channels):
            served.stored[channel] = served.contents(channel)
        served.check_serving()
        served.check_kept(is_on_disk=False)


def _take_control(served: World) -> None:
    """Pass control lines to their parser."""
    lines = served.leader.parser.take_control()
    for line in lines:
        match control.verb(line):
            case control.Verb.INFO:
                control.info(line)
            case control.Verb.ERROR:
                control.fault(line)


def _damaged(data: bytes, damage: Damage) -> bytes:
    at = int(damage.place * len(data))
    how: dict[str, Callable[[], bytes]] = {
        "flip": lambda: data[:at] + bytes(one ^ damage.extra[0] for one in data[at : at + 1]) + data[at + 1 :],
        "insert": lambda: data[:at] + damage.extra + data[at:],
        "delete": lambda: data[:at] + data[at + len(damage.extra) :],
        "repeat": lambda: data[:at] + data[max(0, at - 40) :],
    }
    return how[damage.how]()


# ---- bytes


def _pieces(data: bytes, places: list[float]) -> list[bytes]:
    edges = sorted({0, len(data), *(int(place * len(data)) for place in places)})
    return [data[start:stop] for start, stop in pairwise(edges)]


def _bytes(data: bytes) -> list[bytes]:
    return [data[at : at + 1] for at in range(len(data))]


def _encoded(served: World, sent: list[Item]) -> bytes:
    return b"".join(_item_bytes(served, one) for one in sent)


def _item_bytes(served: World, item: Item) -> bytes:
    match item:
        case Publishes():
            subject = PUBLISH_PREFIX + item.channel
            conn_id = b"conn-me" if item.has_conn_id else b""
            messages = [
                pb.PubMsg(clientID="me", guid=guid, subject=item.channel, data=item.data, connID=conn_id)
                for guid in item.guids
            ]
            reply = f"acks.{item.channel}" if item.has_reply else ""
            return b"".join(served.message(subject, one.SerializeToString(), reply, item.headers) for one in messages)
        case Acks():
            (inbox,) = [one.ack_inbox for one in served.online() if one.inbox == item.inbox]
            acks = [pb.Ack(subject=item.channel, sequence=seq) for seq in item.seqs]
            return b"".join(served.message(inbox, one.SerializeToString(), "", item.headers) for one in acks)
        case Request(kind="nobody"):
            return served.message("nobody", item.payload, "reply", item.headers, sid=UNKNOWN_SID)
        case Request():
            return served.message(SUBJECTS[item.kind], item.payload, f"reply.{item.kind.split()[0]}", item.headers)
        case _:
            return item + b"\r\n"
