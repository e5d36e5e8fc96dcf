"""Encodes and decodes the LMDB records, each of which has a checksum over its key and content. Pure.

The format is `u32 little-endian crc32c of key and content | content`. Records that change with every entry use
fixed-size integers, and the identity and cluster records use protobuf (records.proto). Clients, subscriptions and queue
groups are encoded in `store.machine.subscribers`.
"""

import struct
from typing import Final

import google_crc32c
from google.protobuf.message import DecodeError

from store.codec import codec_of
from store.constants import (
    COMPRESSED_FORMAT_VERSION,
    COMPRESSED_INCOMPLETE_FORMAT_VERSION,
    COMPRESSED_UNVERIFIED_FORMAT_VERSION,
    INCOMPLETE_FORMAT_VERSION,
    STORE_FORMAT_VERSION,
    UNVERIFIED_FORMAT_VERSION,
)
from store.entries.operations import LeaderLimits, Limits
from store.errors import CorruptionError
from store.lmdb import records_pb2 as pb
from store.machine.state import Channel, State

INCOMPLETE_VERSIONS: Final = (
    INCOMPLETE_FORMAT_VERSION,
    UNVERIFIED_FORMAT_VERSION,
    COMPRESSED_INCOMPLETE_FORMAT_VERSION,
    COMPRESSED_UNVERIFIED_FORMAT_VERSION,
)
"""The formats of a store whose messages need not match its applied index (`server.cluster.catch_up.rounds`)."""

_WITH_COMPRESSION: Final = {
    STORE_FORMAT_VERSION: COMPRESSED_FORMAT_VERSION,
    INCOMPLETE_FORMAT_VERSION: COMPRESSED_INCOMPLETE_FORMAT_VERSION,
    UNVERIFIED_FORMAT_VERSION: COMPRESSED_UNVERIFIED_FORMAT_VERSION,
}
_WITHOUT_COMPRESSION: Final = {marked: plain for plain, marked in _WITH_COMPRESSION.items()}

CHECKSUM: Final = struct.Struct("<I")
APPLIED: Final = struct.Struct("<QQ")
ARCHIVED: Final = struct.Struct(">Q")
CHANNEL: Final = struct.Struct("<QQQqQQQ")
LEADER_LIMITS: Final = struct.Struct("<QQQ")
VERSION: Final = struct.Struct("<I")

_CLUSTER: Final = codec_of(State, pb.Cluster)


def seal(key: bytes, content: bytes) -> bytes:
    """Return the record to store under `key`: `content` prefixed with a checksum of the key and content."""
    return CHECKSUM.pack(google_crc32c.value(key + content)) + content


def unseal(key: bytes, record: bytes, where: str) -> bytes:
    """Verify the checksum of `record` and return its content. Raises CorruptionError that names `where`."""
    if len(record) < CHECKSUM.size:
        raise CorruptionError(where, f"at least {CHECKSUM.size} bytes under key {key.hex()}", f"{len(record)}")
    (expected,) = CHECKSUM.unpack_from(record)
    content = record[CHECKSUM.size :]
    actual = google_crc32c.value(key + content)
    if actual != expected:
        raise CorruptionError(where, f"checksum {expected:08x} under key {key.hex()}", f"{actual:08x}")
    return content


def encode_version(version: int, level: int = 0) -> bytes:
    """Encode the store's format version, followed by the feature level that its data requires unless that is 0.

    Releases below level 3 reject the longer record, which keeps them from opening a store and dropping its newer data.
    """
    return VERSION.pack(version) + (VERSION.pack(level) if level else b"")


def decode_version(content: bytes) -> tuple[int, int]:
    """Decode the store's format version and the feature level that its data requires."""
    (version,) = VERSION.unpack_from(content)
    return version, int.from_bytes(content[VERSION.size : 2 * VERSION.size], "little")


def encode_format(state: State) -> bytes:
    if state.is_unverified:
        return encode_version(UNVERIFIED_FORMAT_VERSION)
    return encode_version(INCOMPLETE_FORMAT_VERSION if state.is_incomplete else STORE_FORMAT_VERSION, state.used_level)


def is_incomplete(format_content: bytes) -> bool:
    return decode_version(format_content)[0] in INCOMPLETE_VERSIONS


def may_have_compressed(format_content: bytes) -> bool:
    """Return whether the format allows compressed blocks."""
    return decode_version(format_content)[0] in _WITH_COMPRESSION.values()


def with_compression(format_content: bytes, *, is_allowed: bool) -> bytes:
    """Return the format that differs from the given one at most in whether it allows compressed blocks."""
    version, level = decode_version(format_content)
    versions = _WITH_COMPRESSION if is_allowed else _WITHOUT_COMPRESSION
    return encode_version(versions.get(version, version), level)


def encode_identity(cluster_id: str, node_id: str, incarnation: str) -> bytes:
    return pb.Identity(cluster_id=cluster_id, node_id=node_id, incarnation=incarnation).SerializeToString()


def decode_identity(content: bytes) -> tuple[str, str, str]:
    """Return the cluster ID, node ID and incarnation."""
    record = pb.Identity.FromString(content)
    return record.cluster_id, record.node_id, record.incarnation


def encode_applied(index: int, term: int) -> bytes:
    return APPLIED.pack(index, term)


def decode_applied(content: bytes) -> tuple[int, int]:
    index, term = APPLIED.unpack(content)
    return index, term


def encode_archived(next_seq: int) -> bytes:
    return ARCHIVED.pack(next_seq)


def decode_archived(content: bytes) -> int:
    """Return the first sequence of a channel that is not yet archived."""
    return int(ARCHIVED.unpack(content)[0])


def encode_cluster(state: State) -> bytes:
    return _CLUSTER.write(pb.Cluster(), state).SerializeToString()


def decode_cluster(content: bytes) -> State:
    """Return a state that has the decoded cluster-wide fields and no channels, clients or subscriptions."""
    return _CLUSTER.read(pb.Cluster.FromString(content))


def encode_channel(channel: Channel) -> bytes:
    """Encode a channel's record. The channel ID is omitted because it is the record's key."""
    limits = channel.limits
    return (
        CHANNEL.pack(
            channel.first_seq,
            channel.last_seq,
            channel.total_bytes,
            channel.last_timestamp_ns,
            limits.max_msgs,
            limits.max_bytes,
            limits.message_overhead,
        )
        + channel.name.encode()
    )


def decode_channel(channel_id: int, content: bytes) -> Channel:
    """Decode a channel's record. The returned channel has no blocks or subscriptions yet."""
    first_seq, last_seq, total_bytes, last_timestamp_ns, *limits = CHANNEL.unpack_from(content)
    return Channel(
        channel_id=channel_id,
        name=content[CHANNEL.size :].decode(),
        limits=Limits(*limits),
        first_seq=first_seq,
        last_seq=last_seq,
        total_bytes=total_bytes,
        last_timestamp_ns=last_timestamp_ns,
    )


def encode_leader_limits(channel: Channel) -> bytes:
    """Encode the record of the channel's limits that only the leader enforces, or return b"" if it has none."""
    limits = channel.limits.by_leader
    return b"" if limits is None else LEADER_LIMITS.pack(limits.max_subs, limits.max_age_ns, limits.max_inactivity_ns)


def decode_leader_limits(content: bytes) -> LeaderLimits:
    return LeaderLimits(*LEADER_LIMITS.unpack_from(content))


DECODE_ERRORS: Final = (DecodeError, struct.error, ValueError)
"""The exceptions that the decode functions raise for malformed content."""
