"""The table of all command line options: those of the original Go server (O20-O108) and a few additional ones.

The help text and `docs/reference/options.md` are generated from this table. The *target* of a flag identifies where its
value is stored: a field of `Options`, `group.field` for a nested model, or `nats:` followed by a path in the embedded
NATS server's configuration. Configuration file keys use the same targets.
"""

from collections.abc import Mapping
from typing import Final

from .flags import Flag, FlagKind, FlagValue

STREAMING: Final = "Streaming Server Options"
STREAMING_CLUSTERING: Final = "Streaming Server Clustering Options"
STREAMING_FILE: Final = "Streaming Server File Store Options"
STREAMING_SQL: Final = "Streaming Server SQL Store Options"
STREAMING_TLS: Final = "Streaming Server TLS Options"
STREAMING_LOGGING: Final = "Streaming Server Logging Options"
NATS: Final = "Embedded NATS Server Options"
LOGGING: Final = "Logging Options"
AUTHORIZATION: Final = "Authorization Options"
TLS: Final = "TLS Options"
NATS_CLUSTERING: Final = "NATS Clustering Options"
COMMON: Final = "Common Options"

SECTIONS: Final = (
    STREAMING,
    STREAMING_CLUSTERING,
    STREAMING_FILE,
    STREAMING_SQL,
    STREAMING_TLS,
    STREAMING_LOGGING,
    NATS,
    LOGGING,
    AUTHORIZATION,
    TLS,
    NATS_CLUSTERING,
    COMMON,
)
"""The headings of the help text, in order (O11)."""

HELP_TARGET: Final = "help"
VERSION_TARGET: Final = "version"
HELP_TLS_TARGET: Final = "help_tls"
SIGNAL_TARGET: Final = "signal"
TEST_TARGET: Final = "test_config"
JSON_TARGET: Final = "test_as_json"
CONFIG_TARGET: Final = "config_file"
STAN_CONFIG_TARGET: Final = "stan_config_file"
DEAD_LETTERS_TARGET: Final = "limits.dead_letters"
CHILD_PREFIX: Final = "nats:"
"""Prefix that marks a flag's target (the setting that it sets) as part of the embedded NATS server's configuration.

A dot-separated key path follows it.
"""
TLS_TARGET: Final = "tls"
LISTEN_TARGET: Final = "nats:cluster.listen"
ROUTES_TARGET: Final = "nats:cluster.routes"
STAN_DEBUG_AND_TRACE_TARGET: Final = "stan_debug_and_trace"
NATS_DEBUG_AND_TRACE_TARGET: Final = "nats_debug_and_trace"
NATS_TRACE_VERBOSE_TARGET: Final = "nats_all_trace_verbose"
NATS_DEBUG_AND_TRACE_VERBOSE_TARGET: Final = "nats_debug_and_trace_verbose"
NO_TARGET: Final = ""
"""The `Flag.target` of flags that set nothing: they are accepted for compatibility and have no effect."""


def _flag(
    section: str, names: str, kind: FlagKind, target: str, placeholder: str, meaning: str, default: str = ""
) -> Flag:
    return Flag(tuple(names.split()), kind, target, section, placeholder, meaning, default)


BOOL, INTEGER, STRING = FlagKind.BOOL, FlagKind.INTEGER, FlagKind.STRING
DURATION, DURATIONS, SIZE, LIST = FlagKind.DURATION, FlagKind.DURATIONS, FlagKind.SIZE, FlagKind.LIST

FLAGS: Final = (
    _flag(STREAMING, "cid cluster_id", STRING, "cluster_id", "string", "Cluster ID", "test-cluster"),
    _flag(STREAMING, "st store", STRING, "store", "string", "Store type: MEMORY, FILE or SQL", "MEMORY"),
    _flag(STREAMING, "dir", STRING, "dir", "string",
          "Data directory of the FILE store, created if missing; not used by the default MEMORY store"),
    _flag(STREAMING, "mc max_channels", INTEGER, "limits.max_channels", "int",
          "Max number of channels (0 for unlimited)", "100"),
    _flag(STREAMING, "msu max_subs", INTEGER, "limits.max_subs", "int",
          "Max number of subscriptions per channel (0 for unlimited)", "1000"),
    _flag(STREAMING, "mm max_msgs", INTEGER, "limits.max_msgs", "int",
          "Max number of messages per channel (0 for unlimited)", "1000000"),
    _flag(STREAMING, "mb max_bytes", SIZE, "limits.max_bytes", "size",
          "Max total size of messages per channel (0 for unlimited)", "1024000000"),
    _flag(STREAMING, "ma max_age", DURATION, "limits.max_age_ns", "duration",
          "Max age of a message, e.g. 2h45m (0 for unlimited)", "0s"),
    _flag(STREAMING, "mi max_inactivity", DURATION, "limits.max_inactivity_ns", "duration",
          "Delete a channel after this long without new messages or subscriptions, unless it holds dead "
          "letters (0 for never)", "0s"),
    _flag(STREAMING, "max_deliveries", INTEGER, "limits.max_deliveries", "int",
          "Max deliveries of an unacknowledged message before it becomes a dead letter (0 for unlimited)", "0"),
    _flag(STREAMING, "dead_letters", STRING, DEAD_LETTERS_TARGET, "string",
          "Dead-letter channel, e.g. dead.{channel}; if not set, dead letters are dropped"),
    _flag(STREAMING, "redelivery_backoff", DURATIONS, "limits.redelivery_backoff_ns", "list",
          "Ack wait times from the second redelivery on, e.g. 1m,10m; the last one repeats"),
    _flag(STREAMING, "ns nats_server", LIST, "nats_urls", "url[,url]",
          "Use this external NATS server instead of the embedded one"),
    _flag(STREAMING, "sc stan_config", STRING, STAN_CONFIG_TARGET, "string", "Streaming server configuration file"),
    _flag(STREAMING, "hbi hb_interval", DURATION, "hb_interval_ns", "duration",
          "Interval at which the server sends heartbeats to a client", "30s"),
    _flag(STREAMING, "hbt hb_timeout", DURATION, "hb_timeout_ns", "duration",
          "How long the server waits for a heartbeat response", "10s"),
    _flag(STREAMING, "hbf hb_fail_count", INTEGER, "hb_fail_count", "int",
          "Number of consecutive failed heartbeats to tolerate before closing a client", "10"),
    _flag(STREAMING, "ft_group", STRING, "ft_group", "string",
          "Name of the fault tolerance group, whose servers share a store while one is active"),
    _flag(STREAMING, "sl signal", STRING, SIGNAL_TARGET, "signal[=pid]",
          "Send a signal to a running server and exit: stop, quit, reopen, reload, term, ldm"),
    _flag(STREAMING, "encrypt", BOOL, "encryption.encrypt", "bool", "Encrypt messages at rest", "false"),
    _flag(STREAMING, "encryption_cipher", STRING, "encryption.cipher", "string",
          "Encryption cipher: AES or CHACHA (default: AES on x86 processors, otherwise CHACHA)"),
    _flag(STREAMING, "encryption_key", STRING, "encryption.key", "string",
          "Encryption key; setting it enables encryption. Prefer --encrypt with the "
          "NATS_STREAMING_ENCRYPTION_KEY environment variable"),
    _flag(STREAMING, "replace_durable", BOOL, "replace_durable", "bool",
          "Replace an active durable subscription when it is registered again, instead of returning an error", "false"),
    _flag(STREAMING, "allow_data_requests", BOOL, "allow_data_requests", "bool",
          "Allow NATS requests that read, change and delete stored data (used by stan-admin)", "false"),
    _flag(STREAMING, "io_batch_size", INTEGER, NO_TARGET, "int",
          "No effect: messages that arrive together are batched automatically", "1024"),
    _flag(STREAMING, "io_sleep_time", INTEGER, NO_TARGET, "int",
          "No effect: the server does not wait for more messages to fill a batch", "0"),
    _flag(STREAMING_CLUSTERING, "clustered", BOOL, "clustered", "bool",
          "Run as a node of a Raft cluster; required for the other options in this section", "false"),
    _flag(STREAMING_CLUSTERING, "cluster_node_id", STRING, "cluster.node_id", "string",
          "ID of this node, used if none is stored yet (random if not given)"),
    _flag(STREAMING_CLUSTERING, "cluster_group", STRING, "cluster.group", "string",
          "Name of this cluster group, if several Raft clusters share the cluster ID; requires partitioning"),
    _flag(STREAMING_CLUSTERING, "cluster_bootstrap", BOOL, "cluster.bootstrap", "bool",
          "Bootstrap a new single-node cluster if there is no existing state", "false"),
    _flag(STREAMING_CLUSTERING, "cluster_peers", LIST, "cluster.peers", "string[,string]",
          "Node IDs of the initial cluster members; may include this node's ID"),
    _flag(STREAMING_CLUSTERING, "cluster_log_path", STRING, "cluster.log_path", "string",
          "Directory of the Raft log (<cluster ID>/<node ID> in the working directory if not given)"),
    _flag(STREAMING_CLUSTERING, "cluster_log_cache_size", INTEGER, "cluster.log_cache_size", "int",
          "No effect: --cluster_trailing_logs determines how many log entries are kept in memory", "512"),
    _flag(STREAMING_CLUSTERING, "cluster_log_snapshots", INTEGER, "cluster.log_snapshots", "int",
          "No effect: snapshots are created on demand and are not retained", "2"),
    _flag(STREAMING_CLUSTERING, "cluster_trailing_logs", INTEGER, "cluster.trailing_logs", "int",
          "Number of already stored log entries to retain so that lagging followers can catch up", "10240"),
    _flag(STREAMING_CLUSTERING, "cluster_sync", BOOL, "cluster.sync", "bool",
          "Fsync the Raft log before acknowledging", "true"),
    _flag(STREAMING_CLUSTERING, "cluster_raft_logging", BOOL, "cluster.raft_logging", "bool",
          "Include Raft messages in the debug log", "false"),
    _flag(STREAMING_CLUSTERING, "cluster_allow_add_remove_node", BOOL, "cluster.allow_add_remove_node", "bool",
          "Allow NATS requests that add and remove cluster members", "false"),
    _flag(STREAMING_CLUSTERING, "cluster_proceed_on_restore_failure", BOOL, "cluster.proceed_on_restore_failure",
          "bool", "No effect: an incomplete channel is never served", "false"),
    _flag(STREAMING_CLUSTERING, "cluster_secret_file", STRING, "cluster.secret_file", "string",
          "File with the shared secret that authenticates the nodes of the cluster"),
    _flag(STREAMING_FILE, "file_compact_enabled", BOOL, "file.compact_enabled", "bool",
          "Compact the store in the background when its share of free pages reaches --file_compact_frag", "true"),
    _flag(STREAMING_FILE, "file_compact_frag", INTEGER, "file.compact_frag", "int",
          "Percentage of free pages at which the store is compacted", "50"),
    _flag(STREAMING_FILE, "file_compact_interval", INTEGER, "file.compact_interval_s", "int",
          "Minimum time between two compactions, in seconds", "300"),
    _flag(STREAMING_FILE, "file_compact_min_size", SIZE, "file.compact_min_size", "size",
          "Minimum size of the store file before it is compacted", "1MB"),
    _flag(STREAMING_FILE, "file_buffer_size", SIZE, "file.buffer_size", "size",
          "No effect: messages that arrive together are batched automatically", "2MB"),
    _flag(STREAMING_FILE, "file_crc", BOOL, "file.crc", "bool",
          "No effect: checksums are always verified on read", "true"),
    _flag(STREAMING_FILE, "file_crc_poly", INTEGER, "file.crc_poly", "int",
          "No effect: checksums are always CRC-32C", "3988292384"),
    _flag(STREAMING_FILE, "file_sync", BOOL, "file.sync", "bool", "Fsync messages before acknowledging them", "true"),
    _flag(STREAMING_FILE, "file_slice_max_msgs", INTEGER, "file.slice_max_msgs", "int",
          "Max number of messages in a slice, the unit that is passed to the archive script", "0"),
    _flag(STREAMING_FILE, "file_slice_max_bytes", SIZE, "file.slice_max_bytes", "size", "Max size of a slice", "64MB"),
    _flag(STREAMING_FILE, "file_slice_max_age", DURATION, "file.slice_max_age_ns", "duration",
          "Max time span of a slice; if all three slice limits are 0, a slice is a quarter of the "
          "channel's limits", "0s"),
    _flag(STREAMING_FILE, "file_slice_archive_script", STRING, "file.slice_archive_script", "string",
          "Program to run on each slice of messages that the limits remove; it receives the slice as files"),
    _flag(STREAMING_FILE, "file_fds_limit", INTEGER, "file.fds_limit", "int",
          "No effect: the store uses only a few file descriptors", "0"),
    _flag(STREAMING_FILE, "file_parallel_recovery", INTEGER, "file.parallel_recovery", "int",
          "No effect: channels are not recovered one by one", "1"),
    _flag(STREAMING_FILE, "file_truncate_bad_eof", BOOL, "file.truncate_bad_eof", "bool",
          "Discard unreadable data to start from a damaged store; use for one start only, and not in a "
          "cluster", "false"),
    _flag(STREAMING_FILE, "file_read_buffer_size", SIZE, "file.read_buffer_size", "size",
          "Max bytes to read at once for delivery (0 for one message at a time)", "2MB"),
    _flag(STREAMING_FILE, "file_auto_sync", DURATION, "file.auto_sync_ns", "duration",
          "Interval between fsyncs with --file_sync=false (0 for never)", "1m0s"),
    _flag(STREAMING_SQL, "sql_driver", STRING, "sql.driver", "string", "Database driver: mysql or postgres"),
    _flag(STREAMING_SQL, "sql_source", STRING, "sql.source", "string",
          "Data source name in the Go driver's format; prefer the configuration file if it contains a password"),
    _flag(STREAMING_SQL, "sql_no_caching", BOOL, "sql.no_caching", "bool",
          "Write a separate row for each pending message", "false"),
    _flag(STREAMING_SQL, "sql_max_open_conns", INTEGER, "sql.max_open_conns", "int",
          "Max number of database connections (0 for unlimited)", "0"),
    _flag(STREAMING_SQL, "sql_bulk_insert_limit", INTEGER, "sql.bulk_insert_limit", "int",
          "Max number of rows per INSERT, at least 5 (0 for unlimited)", "0"),
    _flag(STREAMING_TLS, "secure", BOOL, "client_tls.secure", "bool",
          "Require TLS for connections to the NATS server, and verify its certificate", "false"),
    _flag(STREAMING_TLS, "tls_client_key", STRING, "client_tls.key", "string",
          "Private key file of the client certificate"),
    _flag(STREAMING_TLS, "tls_client_cert", STRING, "client_tls.cert", "string",
          "Client certificate file to present to the NATS server"),
    _flag(STREAMING_TLS, "tls_client_cacert", STRING, "client_tls.ca", "string",
          "CA certificate file for verifying the NATS server (system CAs if not given)"),
    _flag(STREAMING_LOGGING, "SD stan_debug", BOOL, "stan_debug", "bool", "Enable streaming debug logging", "false"),
    _flag(STREAMING_LOGGING, "SV stan_trace", BOOL, "stan_trace", "bool", "Enable streaming trace logging", "false"),
    _flag(STREAMING_LOGGING, "SDV", BOOL, STAN_DEBUG_AND_TRACE_TARGET, "bool",
          "Enable streaming debug and trace logging"),
    _flag(STREAMING_LOGGING, "log_json", BOOL, "log_json", "bool", "Write each log line as a JSON object", "false"),
    _flag(STREAMING_LOGGING, "syslog_name", STRING, NO_TARGET, "string",
          "No effect: names the Windows event source in the original"),
    _flag(NATS, "a addr net", STRING, "host", "string",
          "Address to listen on", "0.0.0.0"),  # noqa: S104  the documented default
    _flag(NATS, "p port", INTEGER, "port", "int", "Port for clients (-1 for a random one)", "4222"),
    _flag(NATS, "n name server_name", STRING, "nats:server_name", "string",
          "Name of the NATS server (random if not given)"),
    _flag(NATS, "client_advertise", STRING, "nats:client_advertise", "string",
          "Address to advertise to clients instead of the listen address"),
    _flag(NATS, "P pid", STRING, "pid_file", "string", "File to write the process ID to"),
    _flag(NATS, "ports_file_dir", STRING, "ports_file_dir", "string",
          "Directory in which to write a file that lists the ports in use"),
    _flag(NATS, "m http_port", INTEGER, "http_port", "int",
          "Port for HTTP monitoring (0 for none, -1 for a random one)", "0"),
    _flag(NATS, "ms https_port", INTEGER, "https_port", "int",
          "Port for HTTPS monitoring (0 for none, -1 for a random one)", "0"),
    _flag(NATS, "c config", STRING, CONFIG_TARGET, "string", "Configuration file"),
    _flag(NATS, "t", BOOL, TEST_TARGET, "bool",
          "Test the configuration, print the effective settings, and exit", "false"),
    _flag(NATS, "json", BOOL, JSON_TARGET, "bool", "With -t, print the settings as JSON", "false"),
    _flag(NATS, "js jetstream", BOOL, "nats:jetstream", "bool",
          "Enable JetStream in the embedded NATS server", "false"),
    _flag(NATS, "sd store_dir", STRING, "nats:store_dir", "string", "JetStream storage directory"),
    _flag(NATS, "profile", INTEGER, "nats:prof_port", "int", "Profiling HTTP port of the NATS server"),
    _flag(LOGGING, "l log", STRING, "log_file", "string", "Write the log to this file instead of stderr"),
    _flag(LOGGING, "log_size_limit", INTEGER, "log_size_limit", "int",
          "Size in bytes at which the log file is rotated (0 for never)", "0"),
    _flag(LOGGING, "T logtime", BOOL, "logtime", "bool", "Include timestamps in the log", "true"),
    _flag(LOGGING, "s syslog", BOOL, "syslog", "bool", "Log to the local syslog", "false"),
    _flag(LOGGING, "r remote_syslog", STRING, "remote_syslog", "string",
          "Log to a syslog server, e.g. udp://localhost:514"),
    _flag(LOGGING, "D debug", BOOL, "nats_debug", "bool", "Enable NATS debug logging", "false"),
    _flag(LOGGING, "V trace", BOOL, "nats_trace", "bool", "Enable NATS trace logging", "false"),
    _flag(LOGGING, "VV", BOOL, NATS_TRACE_VERBOSE_TARGET, "bool",
          "Enable verbose NATS trace logging, which includes the system account"),
    _flag(LOGGING, "DV", BOOL, NATS_DEBUG_AND_TRACE_TARGET, "bool", "Enable NATS debug and trace logging"),
    _flag(LOGGING, "DVV", BOOL, NATS_DEBUG_AND_TRACE_VERBOSE_TARGET, "bool",
          "Enable NATS debug and verbose trace logging"),
    _flag(LOGGING, "max_traced_msg_len", INTEGER, "nats:max_traced_msg_len", "int",
          "Max bytes of a message to show in the NATS trace log (0 for unlimited)", "0"),
    _flag(AUTHORIZATION, "user", STRING, "login.user", "string",
          "User name required by the NATS server and used by this server"),
    _flag(AUTHORIZATION, "pass", STRING, "login.password", "string", "Password for --user"),
    _flag(AUTHORIZATION, "auth", STRING, "login.token", "string",
          "Token required by the NATS server and used by this server"),
    _flag(TLS, "tls", BOOL, TLS_TARGET, "bool", "Enable TLS for clients of the NATS server", "false"),
    _flag(TLS, "tlscert", STRING, "nats:tls.cert_file", "string", "Certificate file of the NATS server"),
    _flag(TLS, "tlskey", STRING, "nats:tls.key_file", "string", "Private key file of the NATS server's certificate"),
    _flag(TLS, "tlsverify", BOOL, "nats:tls.verify", "bool", "Require and verify client certificates", "false"),
    _flag(TLS, "tlscacert", STRING, "nats:tls.ca_file", "string",
          "CA certificate file for verifying client certificates"),
    _flag(NATS_CLUSTERING, "routes", LIST, ROUTES_TARGET, "url[,url]",
          "Route URLs of the other nodes' NATS servers, nats://[user:pass@]host:port"),
    _flag(NATS_CLUSTERING, "cluster cluster_listen", STRING, LISTEN_TARGET, "url",
          "URL on which the embedded NATS server listens for routes, nats://[user:pass@]host:port (port "
          "-1 for a random one)"),
    _flag(NATS_CLUSTERING, "cluster_name", STRING, "nats:cluster.name", "string",
          "Name of the NATS cluster (the cluster ID if not given)"),
    _flag(NATS_CLUSTERING, "cluster_advertise", STRING, "nats:cluster.cluster_advertise", "string",
          "Route address to advertise to other NATS servers instead of the listen address"),
    _flag(NATS_CLUSTERING, "no_advertise", BOOL, "nats:cluster.no_advertise", "bool",
          "Do not advertise the other NATS servers to clients", "false"),
    _flag(NATS_CLUSTERING, "connect_retries", INTEGER, "nats:cluster.connect_retries", "int",
          "Number of connection retries for an implicit route", "0"),
    _flag(COMMON, "h help", BOOL, HELP_TARGET, "", "Show this help and exit"),
    _flag(COMMON, "v version", BOOL, VERSION_TARGET, "", "Show the version and exit"),
    _flag(COMMON, "help_tls", BOOL, HELP_TLS_TARGET, "", "Show help on TLS and exit"),
)  # fmt: skip
"""All command line options, in the order of the help text."""

BY_NAME: Final = {name: flag for flag in FLAGS for name in flag.names}

SECRET_TARGETS: Final = frozenset(
    ("login.password", "login.token", "encryption.key", "sql.source", "nats_urls", ROUTES_TARGET, LISTEN_TARGET)
)
"""The names of the settings whose values are or may contain secrets."""


def is_enabled(given: Mapping[str, FlagValue], target: str) -> bool:
    """Return whether the boolean flag for the setting `target`, such as `HELP_TARGET`, was given and is true."""
    values = [value for name, value in given.items() if BY_NAME[name].target == target]
    return bool(values and values[-1])
