"""The options of a clustered server, and their validation (O40-O50, O108, O400-O407, O416, O425, O435-O438).

`ClusterOptions` is validated on construction. Options of the original that have no effect here cause a
warning.
"""

from pathlib import Path
from typing import Final, Self

from pydantic import SecretStr, field_validator, model_validator

from raft.constants import MEMBERS_MAX
from server.config.models.checks import SECRET_MAX_BYTES, Frozen, check_subject
from server.config.table.option_table import check_ranges, default
from server.config.units import MILLISECOND_NS, SECOND_NS, format_duration, is_utf8, quote
from server.errors import OptionError
lazy from raft.engine import Timing
lazy from raft.journal.identity import INCARNATION_DIGITS
lazy from raft.membership import Member
lazy from raft.peers.frame import FRAGMENT_MIN_BYTES, fragment_max_bytes

NAME_MAX_BYTES: Final = 255
"""Maximum length of a clustered server's cluster ID or node ID in UTF-8 bytes. Both are directory names (O416)."""

RESERVED_NODE_IDS: Final = ("join", "bootstrap", "node.add", "node.remove", "node.peers", "node.transfer")
"""Names that cannot be node IDs, because the node's NATS subject would be that of a request (O403, O408, O430)."""

PAYLOAD_RESERVE_BYTES: Final = 1024
"""The safety margin, in bytes, between the largest message that nodes send each other and the NATS `max_payload`."""

_QUORUM_SILENCE_MIN_NS: Final = 2 * SECOND_NS
"""Minimum time before a leader that cannot reach a quorum steps down.

The delay is safe because the leader stops serving as soon as its lease lapses.
"""

ORIGINAL_TIMEOUTS_NS: Final = {
    "raft_heartbeat_timeout_ns": 2 * SECOND_NS,
    "raft_election_timeout_ns": 2 * SECOND_NS,
    "raft_lease_timeout_ns": SECOND_NS,
    "raft_commit_timeout_ns": 100 * MILLISECOND_NS,
}
"""The default Raft timeouts of the original, in nanoseconds (O172)."""

_STRETCH: Final = 2.0
"""The factor by which the default timeouts grow for a distant node, which makes the lease as long as the original's."""

_NAME_ALLOWED: Final = f"at most {NAME_MAX_BYTES} bytes without slashes"


class ClusterOptions(Frozen):
    """The clustering options. Construction raises OptionError if a value is invalid."""

    group: str = default("cluster.group")
    """The name of this node's cluster group (O474), or empty if there are no cluster groups."""
    node_id: str = default("cluster.node_id")
    """The node ID to use if none is stored yet, or empty to generate a random one (O405)."""
    bootstrap: bool = default("cluster.bootstrap")
    peers: tuple[str, ...] = default("cluster.peers")
    """The configured IDs of the cluster's nodes, without duplicates. They may include this node's own ID."""
    log_path: str = default("cluster.log_path")
    """Directory of the Raft log, or empty for the default, `<cluster ID>/<node ID>`."""
    log_cache_size: int = default("cluster.log_cache_size")
    log_snapshots: int = default("cluster.log_snapshots")
    trailing_logs: int = default("cluster.trailing_logs")
    """Number of log entries to retain after they are durable in the store (O419).

    They let a slightly lagging follower catch up without a snapshot.
    """
    sync: bool = default("cluster.sync")
    """Whether the journal is fsynced before an entry is acknowledged (O418)."""
    raft_logging: bool = default("cluster.raft_logging")
    allow_add_remove_node: bool = default("cluster.allow_add_remove_node")
    proceed_on_restore_failure: bool = default("cluster.proceed_on_restore_failure")
    secret: SecretStr = SecretStr("")
    """The shared secret with which nodes authenticate each other, or empty if none is configured."""
    raft_heartbeat_timeout_ns: int = default("cluster.raft_heartbeat_timeout_ns")
    raft_election_timeout_ns: int = default("cluster.raft_election_timeout_ns")
    raft_lease_timeout_ns: int = default("cluster.raft_lease_timeout_ns")
    raft_commit_timeout_ns: int = default("cluster.raft_commit_timeout_ns")

    @model_validator(mode="before")
    @classmethod
    def _default_timeouts(cls, fields: object) -> object:
        """If any Raft timeout is set, fill in the others with the defaults of the original.

        The timeout was probably chosen for the original, and might conflict with this server's own defaults.
        """
        if isinstance(fields, dict) and ORIGINAL_TIMEOUTS_NS.keys() & fields.keys():
            return fields | {name: fields.get(name) or value for name, value in ORIGINAL_TIMEOUTS_NS.items()}
        return fields

    @field_validator("peers", mode="after")
    @classmethod
    def _unique_peers(cls, peers: tuple[str, ...]) -> tuple[str, ...]:
        for peer in peers:
            _check_node_id(peer, "--cluster_peers")
        return tuple(dict.fromkeys(peers))

    @model_validator(mode="after")
    def _validate(self) -> Self:
        if self.group:
            check_subject(self.group, "cluster group", "--cluster_group")
            if "." in self.group:
                raise OptionError(
                    f"invalid cluster group {quote(self.group)}: dots are not allowed", option="--cluster_group"
                )
        if self.node_id:
            _check_node_id(self.node_id, "--cluster_node_id")
        others = len(self.peers_of(self.node_id))
        if others >= MEMBERS_MAX:
            allowed = f"at most {MEMBERS_MAX - 1} besides this node"
            raise OptionError(f"option --cluster_peers must be {allowed}, got {others}", option="--cluster_peers")
        check_ranges(self, "cluster")
        secret = self.secret.get_secret_value()
        if not is_utf8(secret) or len(secret.encode()) > SECRET_MAX_BYTES:
            allowed = f"at most {SECRET_MAX_BYTES} bytes of UTF-8"
            raise OptionError(f"cluster secret must be {allowed}", option="--cluster_secret_file")
        if not self._safe_timeouts_ns()[1]:
            raise OptionError("the Raft timeouts are too short: check their units", option="raft_heartbeat_timeout")
        return self

    def _safe_timeouts_ns(self) -> tuple[int, int]:
        """Return the lease timeout and the commit timeout, lowered if safe failover requires it (O436, O437).

        The election timeout must span several heartbeats, and the lease must lapse before an election can start.
        """
        election_min = min(self.raft_heartbeat_timeout_ns, self.raft_election_timeout_ns)
        lease, commit = self.raft_lease_timeout_ns, self.raft_commit_timeout_ns
        if lease >= election_min:
            lease = election_min * 4 // 5
        if 3 * commit >= election_min or commit >= lease:
            commit = lease // 4
        return lease, commit

    def check_max_payload(self, max_payload: int, node_id: str, name: str = "max_payload") -> None:
        """Raise OptionError if the NATS `max_payload` is too small for Raft messages from `node_id` to any node (O623).

        `name` is the name of the setting in the error message.
        """
        me, has_secret = Member(node_id, "0" * INCARNATION_DIGITS), bool(self.secret.get_secret_value())
        overhead = max(
            -fragment_max_bytes(0, me, other, is_authenticated=has_secret) for other in (node_id, *self.peers)
        )
        minimum = PAYLOAD_RESERVE_BYTES + overhead + FRAGMENT_MIN_BYTES
        if max_payload < minimum:
            raise OptionError(
                f"{name} must be at least {minimum} bytes in this cluster, got {max_payload}: "
                "the nodes would be unable to communicate",
                option="max_payload",
            )

    def peers_of(self, node_id: str) -> tuple[str, ...]:
        """Return the configured peers other than `node_id` (O406)."""
        return tuple(peer for peer in self.peers if peer != node_id)

    def log_path_of(self, cluster_id: str, node_id: str) -> Path:
        """Return the directory of the node's Raft logs, by default `<cluster ID>/<node ID>` (O44, O416).

        Each log is in a subdirectory that is named after its cluster.
        """
        return Path(self.log_path) if self.log_path else Path(cluster_id) / node_id

    def timing(self) -> Timing:
        """Convert the configured timeouts to the Raft engine's `Timing` (O435-O437)."""
        election_min_ns, spread_ns = sorted((self.raft_heartbeat_timeout_ns, self.raft_election_timeout_ns))
        election_max_ns = election_min_ns + spread_ns
        lease_ns, commit_ns = self._safe_timeouts_ns()
        return Timing(
            election_min_s=election_min_ns / SECOND_NS,
            election_max_s=election_max_ns / SECOND_NS,
            heartbeat_s=commit_ns / SECOND_NS,
            lease_s=lease_ns / SECOND_NS,
            # With long timeouts, stepping down before the others can elect a leader would only prolong the outage.
            quorum_silence_s=max(_QUORUM_SILENCE_MIN_NS, election_max_ns) / SECOND_NS,
            stretch=1.0 if ORIGINAL_TIMEOUTS_NS.keys() & self.model_fields_set else _STRETCH,
        )

    def warnings(self) -> tuple[str, ...]:
        no_effect = (
            ("--cluster_log_cache_size", self.log_cache_size != default("cluster.log_cache_size"), _CACHE_REASON),
            ("--cluster_log_snapshots", self.log_snapshots != default("cluster.log_snapshots"), _SNAPSHOTS_REASON),
            ("--cluster_proceed_on_restore_failure", self.proceed_on_restore_failure, _PROCEED_REASON),
        )
        commas = [_COMMA_WARNING] if any("," in peer for peer in self.peers) else []
        lease_ns, commit_ns = self._safe_timeouts_ns()
        timeouts = (
            ("raft_lease_timeout", self.raft_lease_timeout_ns, lease_ns),
            ("raft_commit_timeout", self.raft_commit_timeout_ns, commit_ns),
        )
        return (
            *commas,
            *(
                f"{key} is lowered from {format_duration(given)} to {format_duration(used)} to fit the other timeouts"
                for key, given, used in timeouts
                if used != given
            ),
            *(() if self.sync else ("Option --cluster_sync=false: a power failure may lose acknowledged messages",)),
            *(f"Option {name} has no effect: {why}" for name, is_given, why in no_effect if is_given),
        )


_COMMA_WARNING: Final = "Peer name contains ',' make sure you provided an array of peer names, not a string with commas"
"""The warning for a peer name that contains a comma. Its wording must remain that of the original (O407)."""

_CACHE_REASON: Final = "--cluster_trailing_logs determines how many log entries are kept in memory"
_SNAPSHOTS_REASON: Final = "snapshots are created on demand and are not retained"
_PROCEED_REASON: Final = "an incomplete channel is never served"


def check_cluster_id(cluster_id: str) -> None:
    """Raise OptionError unless `cluster_id` is a valid directory name, as a clustered server requires (O416)."""
    _check_directory_name(cluster_id, "cluster ID", "--cluster_id")


def _check_node_id(node_id: str, option: str) -> None:
    """Raise OptionError unless `node_id` is valid in a subject and as a directory name, and is not reserved."""
    check_subject(node_id, "node ID", option)
    _check_directory_name(node_id, "node ID", option)
    if node_id in RESERVED_NODE_IDS:
        raise OptionError(f"invalid node ID {quote(node_id)}: the name is reserved", option=option)


def _check_directory_name(name: str, kind: str, option: str) -> None:
    if "/" in name or len(name.encode()) > NAME_MAX_BYTES:
        raise OptionError(
            f"invalid {kind} {quote(name)}: it names a directory and must be {_NAME_ALLOWED}", option=option
        )


def is_node_id(text: str) -> bool:
    """Return whether `text` is a valid, non-empty value for --cluster_node_id."""
    try:
        return ClusterOptions(node_id=text).node_id != ""
    except OptionError:
        return False
