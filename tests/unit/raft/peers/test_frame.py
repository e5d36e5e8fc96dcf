"""Covers raft/peers/frame.py: encoding and authenticating frames, and splitting messages into fragments."""

import dataclasses
import hashlib
import hmac
import struct

import google_crc32c
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft.constants import NODE_ID_MAX_BYTES
from raft.errors import WireError
from raft.membership import Member
from raft.peers import wire_pb2 as pb
from raft.peers.frame import (
    FRAGMENT_MIN_BYTES,
    FRAGMENTS_MAX,
    JOIN_BELOW_BYTES,
    MAC_BYTES,
    RELEASE_MAX_BYTES,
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
from raft.peers.wire import INTEGER_MAX, MESSAGE_MAX_BYTES

N1 = Member("n1", "1" * 32)
KEY = derive_key(b"secret", "orders")
DATA = Header(
    kind=FrameKind.DATA,
    source=N1,
    source_session=17,
    destination="n2",
    destination_session=23,
    sequence=5,
    fragment_number=1,
    fragment_count=3,
)
HELLO = dataclasses.replace(DATA, kind=FrameKind.HELLO, fragment_number=0, fragment_count=1)

node_ids = st.text(min_size=1, max_size=20)
members = st.builds(Member, node_ids, st.text("0123456789abcdef", min_size=32, max_size=32))
sessions = st.integers(1, INTEGER_MAX)


@st.composite
def headers(draw):
    kind = draw(st.sampled_from(FrameKind))
    count = draw(st.integers(1, FRAGMENTS_MAX)) if kind is FrameKind.DATA else 1
    return Header(
        kind=kind,
        source=draw(members),
        source_session=draw(sessions),
        destination=draw(node_ids),
        destination_session=draw(st.integers(0, INTEGER_MAX)),
        sequence=draw(sessions),
        fragment_number=draw(st.integers(0, count - 1)),
        fragment_count=count,
    )


peer_infos = st.builds(
    NodeInfo,
    genesis=st.sampled_from([b"", bytes(range(16))]),
    is_fresh=st.booleans(),
    peers_digest=st.integers(0, 2**32 - 1),
    release=st.text(max_size=RELEASE_MAX_BYTES // 4),
    settings_digest=st.integers(0, 2**32 - 1),
    memory_limit_mib=st.integers(0, 2**32 - 1),
    memory_used_mib=st.integers(0, 2**32 - 1),
)


def as_bytes(header: Header, body: bytes, key: bytes | None = None) -> bytes:
    return b"".join(encode_frame(header, [body], key))


@pytest.mark.slow
@given(headers(), st.binary(min_size=1, max_size=300), st.sampled_from([None, KEY]))
@settings(max_examples=200)
def test_frame_round_trips_with_and_without_authentication(header, body, key):
    data = as_bytes(header, body, key)
    for given_as in (data, memoryview(data)):
        content = given_as if key is None else authenticate(given_as, key)
        assert decode_frame(content) == Frame(header, body)


@given(peer_infos)
@settings(max_examples=100)
def test_node_info_round_trips_and_fits_the_smallest_frame(info):
    assert decode_info(encode_info(info)) == info
    assert len(encode_info(info)) <= FRAGMENT_MIN_BYTES


def test_largest_node_info_fits_the_smallest_frame():
    info = NodeInfo(
        genesis=bytes(16),
        is_fresh=True,
        peers_digest=2**32 - 1,
        release="x" * RELEASE_MAX_BYTES,
        settings_digest=2**32 - 1,
    )
    assert len(encode_info(info)) <= FRAGMENT_MIN_BYTES


@pytest.mark.parametrize("info", [NodeInfo(genesis=b"short"), NodeInfo(release="x" * (RELEASE_MAX_BYTES + 1))])
def test_encoding_invalid_node_info_fails_an_assertion(info):
    with pytest.raises(AssertionError):
        encode_info(info)


@pytest.mark.parametrize("size", [1, JOIN_BELOW_BYTES - 1, JOIN_BELOW_BYTES, 100_000])
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("key", [None, KEY], ids=["open", "secret"])
def test_body_in_parts_gives_the_same_frame_without_copying(size, count, key):
    body = [bytes([at]) * size for at in range(count)]
    parts = encode_frame(DATA, body, key)
    assert b"".join(parts) == as_bytes(DATA, b"".join(body), key)
    assert b"".join(encode_frame(DATA, [*map(memoryview, body)], key)) == b"".join(parts)
    if size >= JOIN_BELOW_BYTES:
        assert all(part is piece for part, piece in zip(parts[1:], body, strict=False))


@pytest.mark.parametrize("is_authenticated", [False, True])
@pytest.mark.parametrize("length", [1, NODE_ID_MAX_BYTES])
def test_largest_fragment_with_the_largest_header_fits_the_transport(is_authenticated, length):
    source = Member("ä" * (length // 2) or "a", "f" * 32)
    header = Header(
        kind=FrameKind.DATA,
        source=source,
        source_session=INTEGER_MAX,
        destination="z" * length,
        destination_session=INTEGER_MAX,
        sequence=INTEGER_MAX,
        fragment_number=FRAGMENTS_MAX - 1,
        fragment_count=FRAGMENTS_MAX,
    )
    room = fragment_max_bytes(1_000_000, source, header.destination, is_authenticated=is_authenticated)
    assert 990_000 < room < 1_000_000
    assert len(as_bytes(header, bytes(room), KEY if is_authenticated else None)) <= 1_000_000


# ---- fragmentation

PARTS = [b"abc", memoryview(b"defg"), b"h", b"ijklmnop"]
WHOLE = b"abcdefghijklmnop"


@pytest.mark.parametrize("limit", [1, 2, 3, 4, 5, 7, 8, 15, 16, 17, 100])
def test_all_fragments_but_the_last_are_full(limit):
    slices = [b"".join(pieces) for pieces in split_fragments(PARTS, limit)]
    assert slices == [WHOLE[at : at + limit] for at in range(0, len(WHOLE), limit)]
    assert len(slices) == -(-len(WHOLE) // limit)


def test_empty_last_part_adds_no_fragment():
    assert [b"".join(pieces) for pieces in split_fragments([b"abcd", b""], 4)] == [b"abcd"]


def test_part_that_fits_in_a_fragment_is_not_copied():
    part = b"x" * 1000
    (pieces,) = split_fragments([b"head", part], 2000)
    assert any(piece is part for piece in pieces)


# ---- authentication


def test_authentication_code_is_hmac_sha256_of_the_frame():
    data = as_bytes(DATA, b"body", KEY)
    assert data[:-MAC_BYTES] == as_bytes(DATA, b"body")
    assert data[-MAC_BYTES:] == hmac.digest(KEY, data[:-MAC_BYTES], hashlib.sha256)


@pytest.mark.parametrize(
    "data",
    [
        as_bytes(DATA, b"body", derive_key(b"another secret", "orders")),
        as_bytes(DATA, b"body", derive_key(b"secret", "payments")),
        as_bytes(DATA, b"body"),
        b"",
        b"x" * (MAC_BYTES - 1),
        b"x" * MAC_BYTES,
    ],
    ids=["other secret", "other cluster", "no code", "nothing", "shorter than a code", "only a code"],
)
def test_frame_not_signed_with_the_clusters_secret_is_refused(data):
    with pytest.raises(
        WireError, match=f"frame of {len(data)} bytes is not authenticated; allowed: frames signed with"
    ):
        authenticate(data, KEY)


def test_every_byte_is_authenticated():
    data = bytearray(as_bytes(DATA, b"body", KEY))
    for at in range(len(data)):
        with pytest.raises(WireError, match="not authenticated"):
            authenticate(data[:at], KEY)
        for bit in range(8):
            data[at] ^= 1 << bit
            with pytest.raises(WireError, match="not authenticated"):
                authenticate(bytes(data), KEY)
            data[at] ^= 1 << bit


def test_a_node_without_secret_refuses_authenticated_frames():
    with pytest.raises(
        WireError, match=r"32 bytes after its body of 4, apparently an authentication code.* no cluster secret"
    ):
        decode_frame(as_bytes(DATA, b"body", KEY))


# ---- malformed frames


def frame(body: bytes = b"body", **fields) -> bytes:
    """Return a data frame that is valid except for the overrides in `fields`."""
    valid = {"version": 1, "kind": 2, "source_node_id": "n1", "source_incarnation": "1" * 32, "source_session": 17}
    valid |= {"destination_node_id": "n2", "destination_session": 23, "sequence": 5}
    valid |= {"fragment_number": 1, "fragment_count": 3, "body_size": len(body)}
    data = pb.FrameHeader(**(valid | fields)).SerializeToString()
    checksum = int(google_crc32c.extend(google_crc32c.value(data), body))
    data += pb.FrameHeader(checksum=checksum).SerializeToString()
    return struct.pack("<H", len(data)) + data + body


TOO_LARGE = 2**63
LONG = "x" * (NODE_ID_MAX_BYTES + 1)
MALFORMED = {
    "nothing": (b"", "frame of 0 bytes; allowed: at least 2"),
    "half a length": (b"\1", "frame of 1 bytes; allowed: at least 2"),
    "header beyond": (b"\5\0abcd", "frame of 6 bytes, whose header ends at 7; allowed: within the frame"),
    "no protobuf": (b"\3\0\xff\xff\xff", "header of 3 bytes cannot be decoded"),
    "no version": (frame(version=0), "format version 0 of a frame; allowed: 1"),
    "next version": (frame(version=2), "format version 2 of a frame; allowed: 1"),
    "no kind": (frame(kind=0), "kind 0 of a frame; allowed: 1, 2"),
    "later kind": (frame(kind=3), "kind 3 of a frame; allowed: 1, 2"),
    "no source": (frame(source_node_id=""), "node id of 0 bytes; allowed: 1 to 1024"),
    "long source": (frame(source_node_id=LONG), "node id of 1025 bytes; allowed: 1 to 1024"),
    "no incarnation": (frame(source_incarnation=""), "source_incarnation is empty; allowed: an incarnation"),
    "bad incarnation": (frame(source_incarnation="A" * 32), "incarnation 'A{32}'; allowed: 32 hexadecimal digits"),
    "no destination": (frame(destination_node_id=""), "node id of 0 bytes; allowed: 1 to 1024"),
    "long destination": (frame(destination_node_id=LONG), "node id of 1025 bytes; allowed: 1 to 1024"),
    "no session": (frame(source_session=0), f"source_session 0; allowed: 1 to {INTEGER_MAX}"),
    "session": (frame(source_session=TOO_LARGE), f"source_session {TOO_LARGE}; allowed: 1 to"),
    "other session": (frame(destination_session=TOO_LARGE), f"destination_session {TOO_LARGE}; allowed: 0 to"),
    "no sequence": (frame(sequence=0), "sequence 0; allowed: 1 to"),
    "sequence": (frame(sequence=TOO_LARGE), f"sequence {TOO_LARGE}; allowed: 1 to"),
    "no fragments": (frame(fragment_number=0, fragment_count=0), f"fragment_count 0; allowed: 1 to {FRAGMENTS_MAX}"),
    "fragments": (frame(fragment_count=FRAGMENTS_MAX + 1), f"fragment_count {FRAGMENTS_MAX + 1}; allowed: 1 to"),
    "fragment": (frame(fragment_number=3), "fragment_number 3; allowed: 0 to 2"),
    "cut hello": (frame(kind=1, fragment_number=0, fragment_count=2), "fragment_count 2; allowed: 1 to 1"),
    "empty data": (frame(b""), f"body_size 0; allowed: 1 to {MESSAGE_MAX_BYTES}"),
    "trailing": (frame() + b"x", "body of 5 bytes; allowed: 4, the size in the header"),
    "missing": (frame()[:-1], "body of 3 bytes; allowed: 4, the size in the header"),
    "huge body": (frame(body_size=2**64 - 1), f"body of 4 bytes; allowed: {2**64 - 1}"),
    "checksum": (
        frame()[:-1] + b"x",
        "checksum 0x[0-9a-f]{8}; allowed: 0x[0-9a-f]{8}, the checksum of header and body",
    ),
    "no checksum": (
        b"\4\0" + pb.FrameHeader(version=1, body_size=4).SerializeToString() + b"body",
        "checksum 0x00000000",
    ),
}


def test_builder_of_the_malformed_cases_gives_a_valid_frame_by_default():
    assert decode_frame(frame()) == Frame(DATA, b"body")


@pytest.mark.parametrize(("data", "text"), MALFORMED.values(), ids=MALFORMED)
def test_malformed_frame_is_refused_with_field_and_allowed_values(data, text):
    for given_as in (data, memoryview(data)):
        with pytest.raises(WireError, match=text) as caught:
            decode_frame(given_as)
        assert "allowed: " in str(caught.value)


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"\xff", "hello of 1 bytes cannot be decoded"),
        (pb.NodeInfo(genesis=b"x" * 15).SerializeToString(), "genesis of 15 bytes; allowed: 0 or 16"),
        (pb.NodeInfo(release="é" * 65).SerializeToString(), "release of 130 bytes; allowed: at most 128"),
        (b"\x22\1\xff", "cannot be decoded"),
    ],
    ids=["no protobuf", "genesis", "release", "release that is no text"],
)
def test_malformed_node_info_is_refused_with_field_and_allowed_values(body, text):
    with pytest.raises(WireError, match=text) as caught:
        decode_info(body)
    assert "allowed: " in str(caught.value)


@pytest.mark.parametrize("header", [DATA, HELLO], ids=["data", "hello"])
def test_truncated_frame_is_refused(header):
    data = as_bytes(header, b"body of a frame")
    for end in range(len(data)):
        with pytest.raises(WireError):
            decode_frame(data[:end])


@pytest.mark.parametrize("header", [DATA, HELLO], ids=["data", "hello"])
def test_flipped_bit_in_a_frame_is_detected_without_a_cluster_secret(header):
    """Undetected corruption of the session number could make the receiver reject all later frames as outdated."""
    data = bytearray(as_bytes(header, b"body of a frame"))
    for at in range(len(data)):
        for bit in range(8):
            data[at] ^= 1 << bit
            with pytest.raises(WireError):
                decode_frame(bytes(data))
            data[at] ^= 1 << bit


@given(st.binary(max_size=200))
@settings(max_examples=300)
def test_random_bytes_raise_only_wire_errors(data):
    for candidate in (data, struct.pack("<H", len(data)) + data):
        for decoder in (decode_frame, lambda given_as: authenticate(given_as, KEY)):
            with pytest.raises(WireError):
                decoder(candidate)
        try:
            info = decode_info(candidate)
        except WireError:
            continue
        assert decode_info(encode_info(info)) == info
