"""Encodes and decodes the frames that nodes exchange. Each frame is the payload of one NATS message. Pure.

Layout:

    u16 little-endian header length | header | body | 32 bytes of HMAC-SHA256, if the cluster has a secret

The header is protobuf (wire.proto), and ends with a checksum of itself and the body. The body is a fragment of a
message, or a `NodeInfo`. The HMAC covers everything before it. Its key is derived from the secret and the cluster ID,
so frames from another cluster with the same secret are rejected too.
"""

import hashlib
import hmac
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from enum import IntEnum
from functools import lru_cache
from typing import Final

import google_crc32c
from google.protobuf.message import DecodeError

from raft.errors import WireError
from raft.membership import GENESIS_BYTES, Member, check_member
from raft.space import SpaceLevel

from . import wire_pb2 as pb
from .wire import INTEGER_MAX, MESSAGE_MAX_BYTES, check_integers

FRAME_FORMAT_VERSION: Final = 1
"""Version of the frame format. Frames of any other version are rejected."""

MAC_BYTES: Final = 32
"""Length in bytes of a frame's message authentication code (HMAC-SHA256)."""

FRAGMENT_MIN_BYTES: Final = 256
"""Minimum frame body size in bytes that the transport must allow, so that a node's status fits in one frame."""

FRAGMENTS_MAX: Final = -(-MESSAGE_MAX_BYTES // FRAGMENT_MIN_BYTES)

RELEASE_MAX_BYTES: Final = 128
"""Maximum length of the protocol version string that a node announces to its peers, in bytes of UTF-8."""

HEADER_FIXED_BYTES: Final = 128
"""Upper bound in bytes on the size of an encoded frame header, excluding its strings.

It allows for nine integers of at most 11 bytes each, a checksum, and three string lengths.
"""

JOIN_BELOW_BYTES: Final = 16 * 1024
"""If a body's buffers average less than this size, they are joined, which is cheaper than checksumming each one."""

NODE_ID_CACHE_SIZE: Final = 256
"""Number of validated node IDs from frame headers that are cached, to avoid validating them for every frame."""

_GENESIS_SIZES: Final = (0, GENESIS_BYTES)
_LENGTH: Final = struct.Struct("<H")
_CHECKSUM: Final = struct.Struct("<BI")
_CHECKSUM_TAG: Final = pb.FrameHeader.CHECKSUM_FIELD_NUMBER << 3 | 5  # 5 is the wire type of a fixed32
"""The protobuf tag of the header's checksum field, with which the checksum is appended to the encoded header."""
_KEY_LABEL: Final = b"streaming.raft frame 1\x00"


class FrameKind(IntEnum):
    """The type of a frame's body: a hello, or a fragment of a message."""

    HELLO = 1
    DATA = 2


_KINDS: Final = {kind.value: kind for kind in FrameKind}


@dataclass(slots=True, kw_only=True)
class Header:
    """The header of a frame: its sender, its destination, and its position among the frames of the link.

    `destination_session` is the destination's link session from which the sender currently receives hellos, or 0 if
    there is none. `sequence` numbers the frames from the sender's session to this destination, starting at 1.
    `fragment_number` numbers the fragments of one message, starting at 0.
    """

    kind: FrameKind
    source: Member
    source_session: int
    destination: str
    destination_session: int
    sequence: int
    fragment_number: int = 0
    fragment_count: int = 1


@dataclass(slots=True)
class Frame:
    """A decoded frame from another node: its header, and a body that is a status or a fragment of a message."""

    header: Header
    body: bytes | memoryview


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeInfo:
    """The status that a node announces in every *hello*, the periodic frame that shows that it is alive."""

    genesis: bytes = b""
    """The random ID with which the node's cluster was formed. It is empty while the node knows of no cluster."""
    is_fresh: bool = False
    """Whether the node has never belonged to a cluster."""
    peers_digest: int = 0
    """Digest of the peer list that the node was started with, or 0 if none (see `raft.membership.digest_of_peers`).

    Nodes compare it to check that they agree on the initial members before they form a cluster.
    """
    release: str = ""
    """The server's version, so that a later release can refuse a node by it."""
    settings_digest: int = 0
    """Digest of the settings that should be identical on all members, or 0 if the node does not report one."""
    yields_settings: bool = False
    """Whether a leader with other settings need not wait for this node to agree. The previous release reads it."""
    excluded_in_term: int = 0
    """The leader's term if it is telling the recipient that it is neither a member nor a learner, and otherwise 0."""
    space: SpaceLevel = SpaceLevel.OK
    headroom_mib: int = 0
    """The node's free disk space above its reserve (`raft.space`), or 0 if it has plenty or does not report it."""
    feature_level: int = 0
    """The highest feature level that the node can apply, or 0 if it reports none. The server defines the numbers."""
    is_diverged: bool = False
    """Whether the node's history differs from the quorum's, so that it takes no part in Raft."""
    copies_messages: bool = False
    """Whether the node can catch up by copying messages, and supply them. A node with an SQL store cannot."""
    room_mib: int = 0
    """What maintenance may add to the node's store (`raft.space.room_mib`), or 0 until it has measured that."""
    memory_limit_mib: int = 0
    """The memory limit that the node shares with its embedded NATS server, or 0 if it reports none."""
    memory_used_mib: int = 0


_INFO_FIELDS: Final = tuple(field.name for field in fields(NodeInfo))


def derive_key(secret: bytes, cluster_id: str) -> bytes:
    assert secret
    return hmac.digest(secret, _KEY_LABEL + cluster_id.encode(), hashlib.sha256)


@lru_cache(maxsize=NODE_ID_CACHE_SIZE)
def fragment_max_bytes(max_bytes: int, source: Member, destination: str, *, is_authenticated: bool) -> int:
    """Return the largest body size for which a frame fits in `max_bytes`.

    If the result is below `FRAGMENT_MIN_BYTES`, the transport cannot be used.
    """
    string_bytes = len(source.node_id.encode()) + len(source.incarnation) + len(destination.encode())
    mac_bytes = MAC_BYTES if is_authenticated else 0
    return max_bytes - _LENGTH.size - HEADER_FIXED_BYTES - string_bytes - mac_bytes


def split_fragments(parts: Sequence[bytes | memoryview], limit: int) -> Iterator[list[bytes | memoryview]]:
    """Split the concatenation of `parts` into fragments of `limit` bytes, and yield each as a list of buffers.

    The last fragment may be shorter. Nothing is copied.
    """
    buffers: list[bytes | memoryview] = []
    remaining = limit
    for part in parts:
        start = 0
        while len(part) - start > remaining:
            buffers.append(memoryview(part)[start : start + remaining])
            yield buffers
            start += remaining
            buffers = []
            remaining = limit
        buffers.append(memoryview(part)[start:] if start else part)
        remaining -= len(part) - start
    yield buffers


def encode_frame(header: Header, body: Sequence[bytes | memoryview], key: bytes | None) -> list[bytes | memoryview]:
    """Encode a frame as a list of buffers to be sent in order. An HMAC is appended if `key` is given."""
    body_size = sum(map(len, body))
    if body_size < JOIN_BELOW_BYTES * len(body):
        body = [b"".join(body)]

    encoded = pb.FrameHeader(
        version=FRAME_FORMAT_VERSION,
        kind=header.kind,
        source_node_id=header.source.node_id,
        source_incarnation=header.source.incarnation,
        source_session=header.source_session,
        destination_node_id=header.destination,
        destination_session=header.destination_session,
        sequence=header.sequence,
        fragment_number=header.fragment_number,
        fragment_count=header.fragment_count,
        body_size=body_size,
    ).SerializeToString()

    # The checksum covers the encoded header, so it is appended afterwards as one more protobuf field.
    checksum = google_crc32c.value(encoded)
    for buffer in body:
        checksum = google_crc32c.extend(checksum, buffer)
    header_length = _LENGTH.pack(len(encoded) + _CHECKSUM.size)
    parts = [header_length + encoded + _CHECKSUM.pack(_CHECKSUM_TAG, checksum), *body]

    if key is not None:
        code = hmac.new(key, digestmod=hashlib.sha256)
        for part in parts:
            code.update(part)
        parts.append(code.digest())
    return parts


def authenticate(data: bytes | memoryview, key: bytes) -> memoryview:
    """Verify the frame's HMAC with `key`, and return the frame without it. Raises WireError if it does not match."""
    view = memoryview(data)
    content = view[:-MAC_BYTES]
    code = view[-MAC_BYTES:]
    if not hmac.compare_digest(hmac.new(key, content, hashlib.sha256).digest(), code):
        raise WireError(
            f"frame of {len(data)} bytes is not authenticated; allowed: frames signed with this node's secret"
            " and cluster ID"
        )
    return content


def decode_frame(content: bytes | memoryview) -> Frame:
    """Decode and validate a frame whose HMAC, if any, has been removed. A large body is not copied.

    Raises WireError with the invalid field, its value and the allowed values.
    """
    if len(content) < _LENGTH.size:
        raise WireError(f"truncated frame of {len(content)} bytes; allowed: at least {_LENGTH.size}")
    end = _LENGTH.size + _LENGTH.unpack_from(content)[0]
    if end > len(content):
        raise WireError(
            f"truncated frame of {len(content)} bytes, whose header ends at {end}; allowed: within the frame"
        )

    header = bytes(content[_LENGTH.size : end])
    try:
        encoded = pb.FrameHeader.FromString(header)
    except DecodeError as error:
        raise WireError(
            f"frame header of {end - _LENGTH.size} bytes cannot be decoded: {error}; allowed: protobuf"
        ) from error
    if encoded.version != FRAME_FORMAT_VERSION:
        raise WireError(f"unsupported format version {encoded.version} of a frame; allowed: {FRAME_FORMAT_VERSION}")

    body_size = len(content) - end
    if body_size == encoded.body_size + MAC_BYTES:
        raise WireError(
            f"frame carries {MAC_BYTES} bytes after its body of {encoded.body_size}, apparently an authentication code;"
            " allowed: none, as this node has no cluster secret"
        )
    if body_size != encoded.body_size:
        raise WireError(
            f"wrong length: frame body of {body_size} bytes; allowed: {encoded.body_size}, the size in the header"
        )

    body = bytes(content[end:]) if body_size < JOIN_BELOW_BYTES else memoryview(content)[end:]
    checksum = int(google_crc32c.extend(google_crc32c.value(header[: -_CHECKSUM.size]), body))
    if checksum != encoded.checksum:
        raise WireError(
            f"corrupt data: frame checksum {encoded.checksum:#010x}; allowed: {checksum:#010x},"
            " the checksum of header and body"
        )
    return Frame(_checked_header(encoded), body)


def _checked_header(encoded: pb.FrameHeader) -> Header:
    """Validate the fields of a protobuf header and convert it to a `Header`. Raises WireError."""
    kind = _KINDS.get(encoded.kind)
    if kind is None:
        raise WireError(
            f"unknown kind {encoded.kind} of a frame; allowed: {', '.join(f'{kind:d}' for kind in FrameKind)}"
        )
    source = _checked_source(encoded.source_node_id, encoded.source_incarnation)
    _check_destination(encoded.destination_node_id)

    is_data = kind is FrameKind.DATA
    header = Header(
        kind=kind,
        source=source,
        source_session=encoded.source_session,
        destination=encoded.destination_node_id,
        destination_session=encoded.destination_session,
        sequence=encoded.sequence,
        fragment_number=encoded.fragment_number,
        fragment_count=encoded.fragment_count,
    )
    check_integers(
        ("fragment_count", header.fragment_count, 1, FRAGMENTS_MAX if is_data else 1),
        ("body_size", encoded.body_size, 1 if is_data else 0, MESSAGE_MAX_BYTES),
        ("source_session", header.source_session, 1, INTEGER_MAX),
        ("destination_session", header.destination_session, 0, INTEGER_MAX),
        ("sequence", header.sequence, 1, INTEGER_MAX),
        ("fragment_number", header.fragment_number, 0, header.fragment_count - 1),
    )
    return header


@lru_cache(maxsize=NODE_ID_CACHE_SIZE)
def _checked_source(node_id: str, incarnation: str) -> Member:
    source = Member(node_id, incarnation)
    check_member(source)
    if not incarnation:
        raise WireError("frame header: source_incarnation is empty; allowed: an incarnation (the sender's journal ID)")
    return source


@lru_cache(maxsize=NODE_ID_CACHE_SIZE)
def _check_destination(node_id: str) -> None:
    check_member(Member(node_id, ""))


def encode_info(info: NodeInfo) -> bytes:
    assert len(info.genesis) in _GENESIS_SIZES
    assert len(info.release.encode()) <= RELEASE_MAX_BYTES
    return pb.NodeInfo(**{name: getattr(info, name) for name in _INFO_FIELDS}).SerializeToString()


def decode_info(body: bytes | memoryview) -> NodeInfo:
    """Decode the body of a hello. Raises WireError with the invalid field, its value and the allowed values."""
    try:
        encoded = pb.NodeInfo.FromString(bytes(body))
    except DecodeError as error:
        raise WireError(
            f"invalid handshake from a node: hello of {len(body)} bytes cannot be decoded: {error}; allowed: protobuf"
        ) from error

    if len(encoded.genesis) not in _GENESIS_SIZES:
        raise WireError(
            f"invalid cluster formation ID in a node status:"
            f" genesis of {len(encoded.genesis)} bytes; allowed: 0 or {GENESIS_BYTES}"
        )
    release_bytes = len(encoded.release.encode())
    if release_bytes > RELEASE_MAX_BYTES:
        raise WireError(
            f"protocol version in a node status is too long:"
            f" release of {release_bytes} bytes; allowed: at most {RELEASE_MAX_BYTES}"
        )

    values = {name: getattr(encoded, name) for name in _INFO_FIELDS}
    values["space"] = SpaceLevel(min(encoded.space, SpaceLevel.FULL))  # a later release may define more severe levels
    return NodeInfo(**values)
