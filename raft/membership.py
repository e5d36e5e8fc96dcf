"""Cluster members, cluster configurations, and the choice of the configuration that is in effect. Pure.

A member is identified by its node ID and its incarnation, a random value that is chosen when its journal is created. A
node that loses its journal returns with a new incarnation, and is therefore a different member: its votes and
acknowledgements do not count as the old member's. A member with an empty incarnation was added before it ever
connected. It increases the quorum size, but cannot contribute to a quorum.

Rules (Raft dissertation, section 4.1):
- A configuration takes effect as soon as it is in the log, whether or not it is committed.
- Consecutive configurations differ by one member, and a change may be proposed only after the previous one is
  committed.
- Truncating the log restores the preceding configuration.
"""

import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import google_crc32c
from google.protobuf.message import DecodeError

from raft import membership_pb2 as pb
from raft.constants import MEMBERS_MAX, NODE_ID_MAX_BYTES
from raft.errors import WireError
from raft.history import History, decode_history, encode_history
from raft.journal.identity import INCARNATION_DIGITS, is_incarnation

GENESIS_BYTES: Final = 16


class Member(NamedTuple):
    """A cluster member. `incarnation` has 32 hexadecimal digits, or is empty if the member has never connected."""

    node_id: str
    incarnation: str

    @property
    def key(self) -> str:
        """The string that identifies this member in recorded votes and in PySyncObj."""
        return f"{self.node_id}@{self.incarnation}"


@dataclass(frozen=True, slots=True)
class Configuration:
    """The voting members of a cluster, sorted by node ID, and its *genesis*: the random ID that it was formed with."""

    genesis: bytes
    members: tuple[Member, ...]
    history: History = field(default=(), compare=False)
    """The latest leaderships of the log. A configuration from before 0.7.0 has none."""

    @classmethod
    def of(cls, genesis: bytes, members: Iterable[Member], history: History = ()) -> Configuration:
        """Create a configuration from `members`, given in any order. Their node IDs must be unique."""
        ordered = tuple(sorted(members))
        assert len({member.node_id for member in ordered}) == len(ordered), ordered
        return cls(genesis, ordered, history)

    @property
    def node_ids(self) -> tuple[str, ...]:
        """The node IDs of the members, in ascending order."""
        return tuple(member.node_id for member in self.members)

    @property
    def majority(self) -> int:
        return len(self.members) // 2 + 1

    def find(self, node_id: str) -> Member | None:
        return next((member for member in self.members if member.node_id == node_id), None)

    def with_member(self, member: Member) -> Configuration:
        """Return a copy that includes `member`, in place of any existing member with the same node ID."""
        others = [other for other in self.members if other.node_id != member.node_id]
        return Configuration.of(self.genesis, [*others, member], self.history)

    def without(self, node_id: str) -> Configuration:
        others = [member for member in self.members if member.node_id != node_id]
        return Configuration.of(self.genesis, others, self.history)

    def encode(self) -> bytes:
        """Serialize the configuration as the command of a log entry, without the type byte."""
        record = pb.Configuration(genesis=self.genesis, history=encode_history(self.history))
        for member in self.members:
            record.members.add(node_id=member.node_id, incarnation=member.incarnation)
        return record.SerializeToString(deterministic=True)


def decode_configuration(data: bytes | memoryview) -> Configuration:
    """Parse the output of `Configuration.encode`. Raises WireError if `data`, which may be untrusted, is invalid."""
    try:
        record = pb.Configuration.FromString(bytes(data))
    except DecodeError as error:
        raise WireError(f"a configuration of {len(data)} bytes cannot be decoded: {error}") from error

    if len(record.genesis) != GENESIS_BYTES:
        raise WireError(f"genesis of {len(record.genesis)} bytes; allowed: {GENESIS_BYTES}")
    if not 0 < len(record.members) <= MEMBERS_MAX:
        raise WireError(f"invalid cluster configuration of {len(record.members)} members; allowed: 1 to {MEMBERS_MAX}")

    members = [Member(member.node_id, member.incarnation) for member in record.members]
    for member in members:
        check_member(member)
    if len({member.node_id for member in members}) != len(members):
        raise WireError(f"configuration names a node twice: {[member.node_id for member in members]}")
    return Configuration.of(record.genesis, members, decode_history(record.history))


def decode_optional_configuration(data: bytes) -> Configuration | None:
    return decode_configuration(data) if data else None


def check_member(member: Member) -> None:
    """Raise WireError unless the node ID and the incarnation, which may be empty, are well-formed."""
    if not 0 < len(member.node_id.encode()) <= NODE_ID_MAX_BYTES:
        raise WireError(f"node id of {len(member.node_id.encode())} bytes; allowed: 1 to {NODE_ID_MAX_BYTES}")
    if member.incarnation and not is_incarnation(member.incarnation):
        raise WireError(
            f"invalid journal ID: incarnation {member.incarnation!r}; "
            f"allowed: {INCARNATION_DIGITS} hexadecimal digits or none"
        )


class Configurations:
    """Tracks the last applied configuration, and the configurations in log entries that are not yet applied."""

    def __init__(self, applied: Configuration | None) -> None:
        self._items: list[tuple[int, Configuration]] = [] if applied is None else [(0, applied)]
        """The configurations with their log indexes, oldest first. One that came from the store has index 0."""
        self.current = applied
        """The configuration in effect, or None if this node has never received one."""

    @property
    def index(self) -> int:
        """The log index of the current configuration, or 0 if there is none or it was loaded from the store."""
        return self._items[-1][0] if self._items else 0

    def added(self, index: int, configuration: Configuration) -> None:
        """Record a configuration entry at `index`, which must be higher than that of every known configuration."""
        assert index > self.index
        self._items.append((index, configuration))
        self.current = configuration

    def truncated(self, index: int) -> bool:
        """Drop the configurations at `index` and later, and return whether the current configuration changed."""
        count = len(self._items)
        while self._items and self._items[-1][0] >= index:
            self._items.pop()
        self.current = self._newest()
        return len(self._items) != count

    def applied(self, index: int) -> None:
        """Drop the configurations that are superseded now that all entries up to `index` are applied."""
        while len(self._items) > 1:
            successor_index, _ = self._items[1]
            if successor_index > index:
                break
            self._items.pop(0)

    def restored(self, applied: Configuration | None, index: int) -> None:
        """Replace the configurations up to `index` with `applied`, the configuration of an installed snapshot."""
        later = [item for item in self._items if item[0] > index]
        self._items = later if applied is None else [(0, applied), *later]
        self.current = self._newest()

    def _newest(self) -> Configuration | None:
        if not self._items:
            return None
        _, configuration = self._items[-1]
        return configuration


def digest_of_peers(node_ids: Sequence[str]) -> int:
    """Return an order-independent checksum of the initial peers, to detect nodes started with different peer lists."""
    names = [node_id.encode() for node_id in sorted(set(node_ids))]
    encoded = b"".join(struct.pack("<I", len(name)) + name for name in names)
    return int(google_crc32c.value(encoded))
