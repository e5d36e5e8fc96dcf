"""The keys of the `streaming` section of a configuration file (O154-O179).

`docs/reference/configuration.md` is generated from these tables. The *target* of a key identifies where its value is
stored: a field of `Options`, or `group.field` for a nested model. Command line flags use the same targets, so that a
flag overrides the corresponding key.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final


class KeyType(StrEnum):
    """The type of a key's value. The basic types have their Go names, which appear in error messages (O153)."""

    STRING = "string"
    BOOL = "bool"
    INTEGER = "int64"
    DURATION = "duration"
    """A duration, written as a string in the file."""
    STRINGS = "slice"
    DURATIONS = "slice of durations"
    """A list of durations, written as an array of strings in the file."""
    STORE = "store type"
    """One of `STORE_TYPES`, written as a string in the file."""

    @property
    def expected(self) -> str:
        """The Go name of the type that the parsed value must have before it is converted."""
        if self is KeyType.DURATIONS:
            return KeyType.STRINGS
        return KeyType.STRING if self in (KeyType.DURATION, KeyType.STORE) else str(self)


@dataclass(frozen=True, slots=True)
class Key:
    """The definition of a configuration key: its names, value type, target and description.

    `target` names the setting that receives the value, and is empty if the key has no effect.
    """

    names: tuple[str, ...]
    type: KeyType
    target: str
    meaning: str


@dataclass(frozen=True, slots=True)
class Section:
    """The definition of a nested map inside `streaming`: its names, its keys and its description."""

    names: tuple[str, ...]
    keys: tuple[Key, ...]
    meaning: str


STREAMING_NAME: Final = "streaming"
CHANNELS_NAMES: Final = ("channels", "channels_limits", "channelslimits", "per_channel", "per_channel_limits")
CHANNELS_TARGET: Final = "limits.channels"
CLUSTERED_TARGET: Final = "clustered"
SECRET_FILE_TARGET: Final = "cluster.secret_file"  # noqa: S105  names the option
STORE_TYPES: Final = ("MEMORY", "FILE", "SQL")
"""The valid store types, which are matched case-insensitively (O21)."""

_STRING, _BOOL, _INTEGER = KeyType.STRING, KeyType.BOOL, KeyType.INTEGER
_DURATION, _DURATIONS, _STRINGS = KeyType.DURATION, KeyType.DURATIONS, KeyType.STRINGS


def _key(names: str, kind: KeyType, target: str, meaning: str) -> Key:
    return Key(tuple(names.split()), kind, target, meaning)


def _limit_keys(prefix: str) -> tuple[Key, ...]:
    return (
        _key("max_subs msu max_subscriptions maxsubscriptions", _INTEGER, f"{prefix}max_subs",
             "Max number of subscriptions per channel"),
        _key("max_msgs mm maxmsgs max_count maxcount", _INTEGER, f"{prefix}max_msgs",
             "Max number of messages per channel"),
        _key("max_bytes mb maxbytes", _INTEGER, f"{prefix}max_bytes",
             "Max total size of messages per channel, in bytes"),
        _key("max_age ma maxage", _DURATION, f"{prefix}max_age_ns", "Max age of a message"),
        _key("max_inactivity mi maxinactivity", _DURATION, f"{prefix}max_inactivity_ns",
             "Delete a channel after this long without new messages or subscriptions, unless it holds dead letters"),
        _key("max_deliveries", _INTEGER, f"{prefix}max_deliveries",
             "Max deliveries of an unacknowledged message before it becomes a dead letter"),
        _key("dead_letters", _STRING, f"{prefix}dead_letters",
             "Dead-letter channel, such as `dead.{channel}`; if not set, dead letters are dropped"),
        _key("redelivery_backoff", _DURATIONS, f"{prefix}redelivery_backoff_ns",
             "Ack wait times from the second redelivery on, used instead of the subscription's `AckWait`"),
    )  # fmt: skip


KEYS: Final = (
    _key("id cid cluster_id", _STRING, "cluster_id", "Cluster ID"),
    _key("discover_prefix", _STRING, "discover_prefix",
         "Subject prefix of connect requests; the cluster ID is appended"),
    _key("store st store_type storetype", KeyType.STORE, "store", "Store type: MEMORY, FILE or SQL"),
    _key("dir datastore", _STRING, "dir", "Data directory of the FILE store"),
    _key("sd stan_debug", _BOOL, "stan_debug", "Enable streaming debug logging"),
    _key("sv stan_trace", _BOOL, "stan_trace", "Enable streaming trace logging"),
    _key("log_json", _BOOL, "log_json", "Write each log line as a JSON object"),
    _key("ns nats_server nats_server_url", _STRING, "nats_urls",
         "URL of an external NATS server, or a comma-separated list of URLs"),
    _key("credentials", _STRING, "credentials", "Credentials file for authenticating to NATS"),
    _key("username user", _STRING, "login.user", "User name for authenticating to NATS"),
    _key("password pass", _STRING, "login.password", "Password for authenticating to NATS"),
    _key("token", _STRING, "login.token", "Token for authenticating to NATS"),
    _key("nkey_seed_file", _STRING, "nkey_seed_file", "NKey seed file for authenticating to NATS"),
    _key("secure", _BOOL, "client_tls.secure", "Require TLS for connections to the NATS server"),
    _key("hb_interval hbi server_to_client_hb_interval", _DURATION, "hb_interval_ns",
         "Interval at which the server sends heartbeats to a client"),
    _key("hb_timeout hbt server_to_client_hb_timeout", _DURATION, "hb_timeout_ns",
         "How long the server waits for a heartbeat response"),
    _key("hb_fail_count hbf server_to_client_hb_fail_count", _INTEGER, "hb_fail_count",
         "Number of consecutive failed heartbeats to tolerate before closing a client"),
    _key("ft_group ft_group_name", _STRING, "ft_group",
         "Name of the fault tolerance group, whose servers share a store while one is active"),
    _key("partitioning", _BOOL, "partitioning",
         "Serve only the channels in `store_limits.channels`; other servers with this cluster ID serve the rest"),
    _key("syslog_name", _STRING, "", "No effect: names the Windows event source in the original"),
    _key("encrypt", _BOOL, "encryption.encrypt", "Encrypt messages at rest"),
    _key("encryption_cipher", _STRING, "encryption.cipher",
         "Encryption cipher, AES or CHACHA; used only if encryption is enabled"),
    _key("encryption_key", _STRING, "encryption.key", "Encryption key; setting it enables encryption"),
    _key("replace_durable replace_durables replace_duplicate_durable replace_duplicate_durables", _BOOL,
         "replace_durable",
         "Replace an active durable subscription when it is registered again, instead of returning an error"),
    _key("allow_data_requests", _BOOL, "allow_data_requests",
         "Allow NATS requests that read, change and delete stored data (used by `stan-admin`)"),
)  # fmt: skip
"""The keys that appear directly in the `streaming` section."""

TLS: Final = Section(
    ("tls",),
    (
        _key("client_cert", _STRING, "client_tls.cert", "Client certificate file"),
        _key("client_key", _STRING, "client_tls.key", "Private key file of the client certificate"),
        _key("client_ca client_cacert", _STRING, "client_tls.ca", "CA certificate file for verifying the NATS server"),
        _key("server_name server_hostname", _STRING, "client_tls.server_name",
             "Name expected in the NATS server's certificate"),
        _key("skip_verify insecure", _BOOL, "client_tls.skip_verify", "Do not verify the NATS server's certificate"),
    ),
    "TLS for connections to the NATS server",
)  # fmt: skip

LIMITS: Final = Section(
    ("store_limits", "limits", "storelimits"),
    (
        _key(
            "max_channels mc maxchannels", _INTEGER, "limits.max_channels", "Max number of channels (0 for unlimited)"
        ),
        *_limit_keys("limits."),
    ),
    "Store limits. All except `max_channels` apply to each channel, and 0 means unlimited",
)

CHANNEL_KEYS: Final = _limit_keys("")
"""The keys of one channel or pattern under `channels`. An absent limit is inherited, and 0 is unlimited (O177)."""

CLUSTER: Final = Section(
    ("cluster",),
    (
        _key("node_id", _STRING, "cluster.node_id", "ID of this node, used if none is stored yet"),
        _key("group", _STRING, "cluster.group",
             "Name of this cluster group, if several Raft clusters share the cluster ID; requires `partitioning`"),
        _key("bootstrap", _BOOL, "cluster.bootstrap",
             "Bootstrap a new single-node cluster if there is no existing state"),
        _key("peers", _STRINGS, "cluster.peers", "Node IDs of the initial cluster members"),
        _key("log_path", _STRING, "cluster.log_path", "Directory of the Raft log"),
        _key("log_cache_size", _INTEGER, "cluster.log_cache_size", "No effect"),
        _key("log_snapshots", _INTEGER, "cluster.log_snapshots", "No effect"),
        _key("trailing_logs", _INTEGER, "cluster.trailing_logs",
             "Number of log entries to retain so that lagging followers can catch up"),
        _key("sync", _BOOL, "cluster.sync", "Fsync the Raft log before acknowledging"),
        _key("proceed_on_restore_failure", _BOOL, "cluster.proceed_on_restore_failure", "No effect"),
        _key("allow_add_remove_node", _BOOL, "cluster.allow_add_remove_node",
             "Allow NATS requests that add and remove cluster members"),
        _key("raft_logging", _BOOL, "cluster.raft_logging", "Include Raft messages in the debug log"),
        _key("raft_heartbeat_timeout", _DURATION, "cluster.raft_heartbeat_timeout_ns",
             "Together with `raft_election_timeout`, sets how long a follower waits for a leader before it "
             "starts an election"),
        _key("raft_election_timeout", _DURATION, "cluster.raft_election_timeout_ns",
             "A follower waits at least the shorter of this and `raft_heartbeat_timeout`, and at most their sum"),
        _key("raft_lease_timeout", _DURATION, "cluster.raft_lease_timeout_ns",
             "A leader stops serving if no quorum has confirmed its leadership for this long"),
        _key("raft_commit_timeout", _DURATION, "cluster.raft_commit_timeout_ns",
             "Interval between the heartbeats of an idle leader"),
        _key("secret_file", _STRING, SECRET_FILE_TARGET, "File with the shared secret that authenticates the nodes"),
        _key("bolt_free_list_sync", _BOOL, "", "No effect: there is no bolt database"),
        _key("bolt_free_list_map", _BOOL, "", "No effect: there is no bolt database"),
        _key("nodes_connections", _BOOL, "", "No effect: one connection serves all nodes"),
    ),
    "The presence of this section enables clustering, even if it is empty",
)  # fmt: skip

FILE: Final = Section(
    ("file_options", "file"),
    (
        _key("compact compact_enabled", _BOOL, "file.compact_enabled",
             "Compact the store in the background when its share of free pages reaches `compact_frag`"),
        _key("compact_frag compact_fragmentation", _INTEGER, "file.compact_frag",
             "Percentage of free pages at which the store is compacted"),
        _key("compact_interval", _INTEGER, "file.compact_interval_s",
             "Minimum time between two compactions, in seconds"),
        _key("compact_min_size", _INTEGER, "file.compact_min_size",
             "Minimum size of the store file before it is compacted"),
        _key("buffer_size", _INTEGER, "file.buffer_size", "No effect"),
        _key("crc do_crc", _BOOL, "file.crc", "No effect: checksums are always verified on read"),
        _key("crc_poly", _INTEGER, "file.crc_poly", "No effect"),
        _key("sync do_sync sync_on_flush", _BOOL, "file.sync", "Fsync messages before acknowledging them"),
        _key("slice_max_msgs slice_max_count slice_msgs slice_count", _INTEGER, "file.slice_max_msgs",
             "Max number of messages in a slice, the unit that is passed to the archive script"),
        _key("slice_max_bytes slice_max_size slice_bytes slice_size", _INTEGER, "file.slice_max_bytes",
             "Max size of a slice, in bytes"),
        _key("slice_max_age slice_age slice_max_time slice_time_limit", _DURATION, "file.slice_max_age_ns",
             "Max time span of a slice"),
        _key("slice_archive_script slice_archive slice_script", _STRING, "file.slice_archive_script",
             "Program to run on each slice of messages that the limits remove; it receives the slice as files"),
        _key("file_descriptors_limit fds_limit", _INTEGER, "file.fds_limit", "No effect"),
        _key("parallel_recovery", _INTEGER, "file.parallel_recovery", "No effect"),
        _key("file_read_buffer_size read_buffer_size", _INTEGER, "file.read_buffer_size",
             "Max bytes to read at once for delivery"),
        _key("file_auto_sync auto_sync", _DURATION, "file.auto_sync_ns", "Interval between fsyncs if `sync` is false"),
    ),
    "Options of the FILE store",
)  # fmt: skip

SQL: Final = Section(
    ("sql_options", "sql"),
    (
        _key("driver", _STRING, "sql.driver", "Database driver: mysql or postgres"),
        _key("source", _STRING, "sql.source", "Data source name in the Go driver's format"),
        _key("no_caching", _BOOL, "sql.no_caching", "Write a separate row for each pending message"),
        _key("max_open_conns max_conns", _INTEGER, "sql.max_open_conns",
             "Max number of database connections (0 for unlimited)"),
        _key("bulk_insert_limit", _INTEGER, "sql.bulk_insert_limit", "Max number of rows per INSERT (0 for unlimited)"),
    ),
    "Options of the SQL store",
)  # fmt: skip

JETSTREAM: Final = Section(
    ("jetstream",),
    (
        _key("mirror", _STRINGS, "jetstream.mirror",
             "Names or patterns of the channels to mirror to JetStream streams"),
        _key("source", _STRINGS, "jetstream.source", "Streams to copy into channels, each written as `channel=STREAM`"),
        _key("prefix", _STRING, "jetstream.prefix",
             "Prefix added to a channel name to form the subject of its mirror stream"),
        _key("replicas", _INTEGER, "jetstream.replicas", "Number of replicas of each mirror stream"),
        _key("domain", _STRING, "jetstream.domain", "JetStream domain"),
        _key("url", _STRING, "jetstream.url",
             "URL of the NATS server with JetStream, including credentials, if JetStream needs a separate connection"),
        _key("credentials", _STRING, "jetstream.credentials",
             "NATS credentials file for JetStream, if it is in another account"),
    ),
    "Mirrors of channels in JetStream, and streams as sources of channels",
)  # fmt: skip

SECTIONS: Final = (TLS, CLUSTER, LIMITS, FILE, SQL, JETSTREAM)
"""The nested maps that appear directly in the `streaming` section."""
