"""Declares every option: those of the original (O20-O108, O154-O180) and a few additional ones.

The command line flags, the configuration keys, the help text, the reference pages, and the defaults and range checks of
the models all derive from this table. It must not import pydantic, which would delay command line parsing.
"""

from typing import Any, Final

from server.protocol.subjects import DEFAULT_DISCOVER_PREFIX

from .nats_urls import ANY_HOST, DEFAULT_PORT, PORT_MAX, PORT_RANDOM
from .option import FlagKind, Option, Range

CLUSTERED_TARGET: Final = "clustered"
SECRET_FILE_TARGET: Final = "cluster.secret_file"  # noqa: S105  names the option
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
"""The prefix of targets in the embedded NATS server's configuration. A dot-separated key path follows it."""
TLS_TARGET: Final = "tls"
LISTEN_TARGET: Final = "nats:cluster.listen"
ROUTES_TARGET: Final = "nats:cluster.routes"
STAN_DEBUG_AND_TRACE_TARGET: Final = "stan_debug_and_trace"
NATS_DEBUG_AND_TRACE_TARGET: Final = "nats_debug_and_trace"
NATS_TRACE_VERBOSE_TARGET: Final = "nats_all_trace_verbose"
NATS_DEBUG_AND_TRACE_VERBOSE_TARGET: Final = "nats_debug_and_trace_verbose"
NO_TARGET: Final = ""
"""The target of options that set nothing: they are accepted for compatibility and have no effect."""

BOOL, INTEGER, STRING = FlagKind.BOOL, FlagKind.INTEGER, FlagKind.STRING
DURATION, DURATIONS, SIZE, LIST = FlagKind.DURATION, FlagKind.DURATIONS, FlagKind.SIZE, FlagKind.LIST

_POSITIVE: Final = Range(1, "option {option} must be positive, got {value}")
_PORT: Final = Range(
    PORT_RANDOM, f"option {{option}} must be {{minimum}} (random) to {PORT_MAX}, got {{value}}", PORT_MAX
)
_SLICE: Final = Range(0, "slice max values must be positive numbers")

SECTIONS: Final[dict[str, tuple[Option, ...]]] = {
    "Streaming Server Options": (
        Option("cluster_id", STRING, "Cluster ID", flag="cid cluster_id", key="id cid cluster_id",
               default="test-cluster"),
        Option("store", STRING, "Store type: MEMORY, FILE or SQL", flag="st store",
               key="store st store_type storetype", default="MEMORY"),
        Option("dir", STRING,
               "Data directory of the FILE store, created if missing; not used by the default MEMORY store",
               flag="dir", key="dir datastore", key_meaning="Data directory of the FILE store"),
        Option("limits.max_channels", INTEGER, "Max number of channels (0 for unlimited)", flag="mc max_channels",
               key="limits.max_channels mc maxchannels", default="100",
               valid=Range(0, "max channels limit cannot be negative ({value})")),
        Option("limits.max_subs", INTEGER, "Max number of subscriptions per channel (0 for unlimited)",
               flag="msu max_subs", key="limits.max_subs msu max_subscriptions maxsubscriptions", default="1000",
               valid=Range(0, "max subscriptions limit cannot be negative ({value})"),
               key_meaning="Max number of subscriptions per channel"),
        Option("limits.max_msgs", INTEGER, "Max number of messages per channel (0 for unlimited)", flag="mm max_msgs",
               key="limits.max_msgs mm maxmsgs max_count maxcount", default="1000000",
               valid=Range(0, "max messages limit cannot be negative ({value})"),
               key_meaning="Max number of messages per channel"),
        Option("limits.max_bytes", SIZE, "Max total size of messages per channel (0 for unlimited)",
               flag="mb max_bytes", key="limits.max_bytes mb maxbytes", default="1024000000",
               valid=Range(0, "max bytes limit cannot be negative ({value})"),
               key_meaning="Max total size of messages per channel, in bytes"),
        Option("limits.max_age_ns", DURATION, "Max age of a message, e.g. 2h45m (0 for unlimited)", flag="ma max_age",
               key="limits.max_age ma maxage", default="0s",
               valid=Range(0, "max age limit cannot be negative ({value})"), key_meaning="Max age of a message"),
        Option("limits.max_inactivity_ns", DURATION,
               "Delete a channel after this long without new messages or subscriptions, unless it holds dead letters"
               " (0 for never)", flag="mi max_inactivity", key="limits.max_inactivity mi maxinactivity", default="0s",
               valid=Range(0, "max inactivity limit cannot be negative ({value})"),
               key_meaning="Delete a channel after this long without new messages or subscriptions, unless it holds "
               "dead letters"),
        Option("limits.max_deliveries", INTEGER,
               "Failed attempts after which an unacknowledged message becomes a dead letter (0 for unlimited)",
               flag="max_deliveries", key="limits.max_deliveries", default="0",
               valid=Range(0, "max deliveries limit cannot be negative ({value})"),
               key_meaning="Failed attempts after which an unacknowledged message becomes a dead letter"),
        Option(DEAD_LETTERS_TARGET, STRING,
               "Dead-letter channel, e.g. dead.{channel}; if not set, dead letters are dropped", flag="dead_letters",
               key="limits.dead_letters",
               key_meaning="Dead-letter channel, such as `dead.{channel}`; if not set, dead letters are dropped"),
        Option("limits.redelivery_backoff_ns", DURATIONS,
               "Ack wait times from the second redelivery on, e.g. 1m,10m; the last one repeats",
               flag="redelivery_backoff", key="limits.redelivery_backoff", placeholder="list",
               key_meaning="Ack wait times from the second redelivery on, used instead of the subscription's "
               "`AckWait`"),
        Option("nats_urls", LIST, "Use this external NATS server instead of the embedded one", flag="ns nats_server",
               key="ns nats_server nats_server_url", placeholder="url[,url]",
               key_meaning="URL of an external NATS server, or a comma-separated list of URLs"),
        Option(STAN_CONFIG_TARGET, STRING, "Streaming server configuration file", flag="sc stan_config"),
        Option("hb_interval_ns", DURATION, "Interval at which the server sends heartbeats to a client",
               flag="hbi hb_interval", key="hb_interval hbi server_to_client_hb_interval", default="30s",
               valid=_POSITIVE),
        Option("hb_timeout_ns", DURATION, "How long the server waits for a heartbeat response", flag="hbt hb_timeout",
               key="hb_timeout hbt server_to_client_hb_timeout", default="10s", valid=_POSITIVE),
        Option("hb_fail_count", INTEGER, "Number of consecutive failed heartbeats to tolerate before closing a client",
               flag="hbf hb_fail_count", key="hb_fail_count hbf server_to_client_hb_fail_count", default="10",
               valid=Range(0)),
        Option("ft_group", STRING,
               "Name of the fault tolerance group, whose servers share a store while one is active", flag="ft_group",
               key="ft_group ft_group_name"),
        Option(SIGNAL_TARGET, STRING,
               "Send a signal to a running server and exit: stop, quit, reopen, reload, term, ldm", flag="sl signal",
               placeholder="signal[=pid]"),
        Option("encryption.encrypt", BOOL, "Encrypt messages at rest", flag="encrypt", key="encrypt", default="false"),
        Option("encryption.cipher", STRING,
               "Encryption cipher: AES or CHACHA (default: AES on x86 processors, otherwise CHACHA)",
               flag="encryption_cipher", key="encryption_cipher",
               key_meaning="Encryption cipher, AES or CHACHA; used only if encryption is enabled"),
        Option("encryption.key", STRING,
               "Encryption key; setting it enables encryption. Prefer --encrypt with the "
               "NATS_STREAMING_ENCRYPTION_KEY environment variable", flag="encryption_key", key="encryption_key",
               key_meaning="Encryption key; setting it enables encryption"),
        Option("replace_durable", BOOL,
               "Replace an active durable subscription when it is registered again, instead of returning an error",
               flag="replace_durable",
               key="replace_durable replace_durables replace_duplicate_durable replace_duplicate_durables",
               default="false"),
        Option("pacing", STRING,
               "Limit the bytes in transit to a client: auto (once NATS has dropped it), always or never",
               flag="pacing", key="pacing", default="auto"),
        Option("allow_data_requests", BOOL,
               "Allow NATS requests that read, change and delete stored data (used by stan-admin)",
               flag="allow_data_requests", key="allow_data_requests", default="false",
               key_meaning="Allow NATS requests that read, change and delete stored data (used by `stan-admin`)"),
        Option("console_payloads", BOOL,
               "Show message payloads in the web console, to anyone who can reach the monitoring port",
               flag="console_payloads", key="console_payloads", default="false"),
        Option(NO_TARGET, INTEGER, "No effect: messages that arrive together are batched automatically",
               flag="io_batch_size", default="1024"),
        Option(NO_TARGET, INTEGER, "No effect: the server does not wait for more messages to fill a batch",
               flag="io_sleep_time", default="0"),
        Option("discover_prefix", STRING, "Subject prefix of connect requests; the cluster ID is appended",
               key="discover_prefix", default=DEFAULT_DISCOVER_PREFIX),
        Option("credentials", STRING, "Credentials file for authenticating to NATS", key="credentials"),
        Option("nkey_seed_file", STRING, "NKey seed file for authenticating to NATS", key="nkey_seed_file"),
        Option("nats_queue_groups", STRING,
               "Receive requests through NATS queue groups, which exclude late copies: `always`, `never`, or `auto` "
               "for wherever a late copy can occur", key="nats_queue_groups", default="auto"),
        Option("partitioning", BOOL,
               "Serve only the channels in `store_limits.channels`; other servers with this cluster ID serve the rest",
               key="partitioning", default="false"),
        Option("jetstream.mirror", LIST, "Names or patterns of the channels to mirror to JetStream streams",
               key="jetstream.mirror"),
        Option("jetstream.streams", LIST,
               "Names for the streams of mirrored channels, each written as `channel=STREAM`", key="jetstream.streams"),
        Option("jetstream.source", LIST, "Streams to copy into channels, each written as `channel=STREAM`",
               key="jetstream.source"),
        Option("jetstream.refuse_publishes", BOOL, "Refuse clients' publishes to channels that have a source",
               key="jetstream.refuse_publishes", default="false"),
        Option("jetstream.prefix", STRING, "Prefix added to a channel name to form the subject of its mirror stream",
               key="jetstream.prefix"),
        Option("jetstream.replicas", INTEGER,
               "Number of replicas of each mirror stream (if not set: up to 3 in an embedded NATS cluster, else 1)",
               key="jetstream.replicas"),
        Option("jetstream.domain", STRING, "JetStream domain", key="jetstream.domain"),
        Option("jetstream.url", LIST,
               "URLs of the NATS servers with JetStream, including credentials, if JetStream needs a separate "
               "connection", key="jetstream.url"),
        Option("jetstream.credentials", STRING, "NATS credentials file for JetStream, if it is in another account",
               key="jetstream.credentials"),
    ),
    "Streaming Server Clustering Options": (
        Option(CLUSTERED_TARGET, BOOL,
               "Run as a node of a Raft cluster; required for the other options in this section", flag="clustered",
               default="false"),
        Option("cluster.node_id", STRING, "ID of this node, used if none is stored yet (random if not given)",
               flag="cluster_node_id", key="cluster.node_id",
               key_meaning="ID of this node, used if none is stored yet"),
        Option("cluster.group", STRING,
               "Name of this cluster group, if several Raft clusters share the cluster ID; requires partitioning",
               flag="cluster_group", key="cluster.group",
               key_meaning="Name of this cluster group, if several Raft clusters share the cluster ID; requires "
               "`partitioning`"),
        Option("cluster.bootstrap", BOOL, "Bootstrap a new single-node cluster if there is no existing state",
               flag="cluster_bootstrap", key="cluster.bootstrap", default="false"),
        Option("cluster.peers", LIST, "Node IDs of the initial cluster members; may include this node's ID",
               flag="cluster_peers", key="cluster.peers", placeholder="string[,string]",
               key_meaning="Node IDs of the initial cluster members"),
        Option("cluster.log_path", STRING,
               "Directory of the Raft log (<cluster ID>/<node ID> in the working directory if not given)",
               flag="cluster_log_path", key="cluster.log_path", key_meaning="Directory of the Raft log"),
        Option("cluster.log_cache_size", INTEGER,
               "No effect: --cluster_trailing_logs determines how many log entries are kept in memory",
               flag="cluster_log_cache_size", key="cluster.log_cache_size", default="512", key_meaning="No effect"),
        Option("cluster.log_snapshots", INTEGER, "No effect: snapshots are created on demand and are not retained",
               flag="cluster_log_snapshots", key="cluster.log_snapshots", default="2", valid=Range(1),
               key_meaning="No effect"),
        Option("cluster.trailing_logs", INTEGER,
               "Number of already stored log entries to retain so that lagging followers can catch up",
               flag="cluster_trailing_logs", key="cluster.trailing_logs", default="10240", valid=Range(0),
               key_meaning="Number of log entries to retain so that lagging followers can catch up"),
        Option("cluster.sync", BOOL, "Fsync the Raft log before acknowledging", flag="cluster_sync",
               key="cluster.sync", default="true"),
        Option("cluster.raft_logging", BOOL, "Include Raft messages in the debug log", flag="cluster_raft_logging",
               key="cluster.raft_logging", default="false"),
        Option("cluster.allow_add_remove_node", BOOL, "Allow NATS requests that add and remove cluster members",
               flag="cluster_allow_add_remove_node", key="cluster.allow_add_remove_node", default="false"),
        Option("cluster.proceed_on_restore_failure", BOOL, "No effect: an incomplete channel is never served",
               flag="cluster_proceed_on_restore_failure", key="cluster.proceed_on_restore_failure", default="false",
               key_meaning="No effect"),
        Option("cluster.raft_heartbeat_timeout_ns", DURATION,
               "Together with `raft_election_timeout`, sets how long a follower waits for a leader before it starts "
               "an election", key="cluster.raft_heartbeat_timeout", default="600ms", valid=_POSITIVE),
        Option("cluster.raft_election_timeout_ns", DURATION,
               "A follower waits at least the shorter of this and `raft_heartbeat_timeout`, and at most their sum",
               key="cluster.raft_election_timeout", default="800ms", valid=_POSITIVE),
        Option("cluster.raft_lease_timeout_ns", DURATION,
               "A leader stops serving if no quorum has confirmed its leadership for this long",
               key="cluster.raft_lease_timeout", default="500ms", valid=_POSITIVE),
        Option("cluster.raft_commit_timeout_ns", DURATION, "Interval between the heartbeats of an idle leader",
               key="cluster.raft_commit_timeout", default="150ms", valid=_POSITIVE),
        Option(SECRET_FILE_TARGET, STRING, "File with the shared secret that authenticates the nodes of the cluster",
               flag="cluster_secret_file", key="cluster.secret_file",
               key_meaning="File with the shared secret that authenticates the nodes"),
        Option(NO_TARGET, BOOL, "No effect: there is no bolt database", key="cluster.bolt_free_list_sync"),
        Option(NO_TARGET, BOOL, "No effect: there is no bolt database", key="cluster.bolt_free_list_map"),
        Option(NO_TARGET, BOOL, "No effect: one connection serves all nodes", key="cluster.nodes_connections"),
    ),
    "Streaming Server File Store Options": (
        Option("file.compact_enabled", BOOL,
               "Compact the store in the background when its share of free pages reaches --file_compact_frag",
               flag="file_compact_enabled", key="file.compact compact_enabled", default="true",
               key_meaning="Compact the store in the background when its share of free pages reaches `compact_frag`"),
        Option("file.compact_frag", INTEGER, "Percentage of free pages at which the store is compacted",
               flag="file_compact_frag", key="file.compact_frag compact_fragmentation", default="50",
               valid=Range(1, "compact fragmentation value must at least be 1")),
        Option("file.compact_interval_s", INTEGER, "Minimum time between two compactions, in seconds",
               flag="file_compact_interval", key="file.compact_interval", default="300",
               valid=Range(1, "compact interval value must at least be 1 seconds")),
        Option("file.compact_min_size", SIZE, "Minimum size of the store file before it is compacted",
               flag="file_compact_min_size", key="file.compact_min_size", default="1MB",
               valid=Range(0, "compact minimum file size value must be a positive number")),
        Option("file.buffer_size", SIZE, "No effect: messages that arrive together are batched automatically",
               flag="file_buffer_size", key="file.buffer_size", default="2MB",
               valid=Range(0, "buffer size value must be a positive number"), key_meaning="No effect"),
        Option("file.crc", BOOL, "No effect: checksums are always verified on read", flag="file_crc",
               key="file.crc do_crc", default="true"),
        Option("file.crc_poly", INTEGER, "No effect: checksums are always CRC-32C", flag="file_crc_poly",
               key="file.crc_poly", default="3988292384",
               valid=Range(1, "crc polynomial should be between 1 and 4294967295", 4294967295),
               key_meaning="No effect"),
        Option("file.sync", BOOL, "Fsync messages before acknowledging them", flag="file_sync",
               key="file.sync do_sync sync_on_flush", default="true"),
        Option("file.slice_max_msgs", INTEGER,
               "Max number of messages in a slice, the unit that is passed to the archive script",
               flag="file_slice_max_msgs", key="file.slice_max_msgs slice_max_count slice_msgs slice_count",
               default="0", valid=_SLICE),
        Option("file.slice_max_bytes", SIZE, "Max size of a slice", flag="file_slice_max_bytes",
               key="file.slice_max_bytes slice_max_size slice_bytes slice_size", default="64MB", valid=_SLICE,
               key_meaning="Max size of a slice, in bytes"),
        Option("file.slice_max_age_ns", DURATION,
               "Max time span of a slice; if all three slice limits are 0, a slice is a quarter of the channel's "
               "limits", flag="file_slice_max_age", key="file.slice_max_age slice_age slice_max_time slice_time_limit",
               default="0s", valid=_SLICE, key_meaning="Max time span of a slice"),
        Option("file.slice_archive_script", STRING,
               "Program to run on each slice of messages that the limits remove; it receives the slice as files",
               flag="file_slice_archive_script", key="file.slice_archive_script slice_archive slice_script"),
        Option("file.fds_limit", INTEGER, "No effect: the store uses only a few file descriptors",
               flag="file_fds_limit", key="file.file_descriptors_limit fds_limit", default="0",
               valid=Range(0, "file descriptor limit must be a positive number"), key_meaning="No effect"),
        Option("file.parallel_recovery", INTEGER, "No effect: channels are not recovered one by one",
               flag="file_parallel_recovery", key="file.parallel_recovery", default="1",
               valid=Range(1, "parallel recovery value must be at least 1"), key_meaning="No effect"),
        Option("file.truncate_bad_eof", BOOL,
               "Discard unreadable data to start from a damaged store; use for one start only, and not in a cluster",
               flag="file_truncate_bad_eof", default="false"),
        Option("file.read_buffer_size", SIZE, "Max bytes to read at once for delivery (0 for one message at a time)",
               flag="file_read_buffer_size", key="file.file_read_buffer_size read_buffer_size", default="2MB",
               valid=Range(0, "read buffer size value must be a positive number"),
               key_meaning="Max bytes to read at once for delivery"),
        Option("file.auto_sync_ns", DURATION, "Interval between fsyncs with --file_sync=false (0 for never)",
               flag="file_auto_sync", key="file.file_auto_sync auto_sync", default="1m0s",
               key_meaning="Interval between fsyncs if `sync` is false"),
    ),
    "Streaming Server SQL Store Options": (
        Option("sql.driver", STRING, "Database driver: mysql or postgres", flag="sql_driver", key="sql.driver"),
        Option("sql.source", STRING,
               "Data source name in the Go driver's format; prefer the configuration file if it contains a password",
               flag="sql_source", key="sql.source", key_meaning="Data source name in the Go driver's format"),
        Option("sql.no_caching", BOOL, "Write a separate row for each pending message", flag="sql_no_caching",
               key="sql.no_caching", default="false"),
        Option("sql.max_open_conns", INTEGER, "Max number of database connections (0 for unlimited)",
               flag="sql_max_open_conns", key="sql.max_open_conns max_conns", default="0"),
        Option("sql.bulk_insert_limit", INTEGER, "Max number of rows per INSERT, at least 5 (0 for unlimited)",
               flag="sql_bulk_insert_limit", key="sql.bulk_insert_limit", default="0",
               key_meaning="Max number of rows per INSERT (0 for unlimited)"),
    ),
    "Streaming Server TLS Options": (
        Option("client_tls.secure", BOOL, "Require TLS for connections to the NATS server, and verify its certificate",
               flag="secure", key="secure", default="false",
               key_meaning="Require TLS for connections to the NATS server"),
        Option("client_tls.key", STRING, "Private key file of the client certificate", flag="tls_client_key",
               key="tls.client_key"),
        Option("client_tls.cert", STRING, "Client certificate file to present to the NATS server",
               flag="tls_client_cert", key="tls.client_cert", key_meaning="Client certificate file"),
        Option("client_tls.ca", STRING, "CA certificate file for verifying the NATS server (system CAs if not given)",
               flag="tls_client_cacert", key="tls.client_ca client_cacert",
               key_meaning="CA certificate file for verifying the NATS server"),
        Option("client_tls.server_name", STRING, "Name expected in the NATS server's certificate",
               key="tls.server_name server_hostname"),
        Option("client_tls.skip_verify", BOOL, "Do not verify the NATS server's certificate",
               key="tls.skip_verify insecure", default="false"),
    ),
    "Streaming Server Logging Options": (
        Option("stan_debug", BOOL, "Enable streaming debug logging", flag="SD stan_debug", key="sd stan_debug",
               default="false"),
        Option("stan_trace", BOOL, "Enable streaming trace logging", flag="SV stan_trace", key="sv stan_trace",
               default="false"),
        Option(STAN_DEBUG_AND_TRACE_TARGET, BOOL, "Enable streaming debug and trace logging", flag="SDV"),
        Option("log_json", BOOL, "Write each log line as a JSON object", flag="log_json", key="log_json",
               default="false"),
        Option(NO_TARGET, STRING, "No effect: names the Windows event source in the original", flag="syslog_name",
               key="syslog_name"),
    ),
    "Embedded NATS Server Options": (
        Option("host", STRING, "Address to listen on", flag="a addr net", key="nats.host net", default=ANY_HOST),
        Option("port", INTEGER, "Port for clients (-1 for a random one)", flag="p port", key="nats.port",
               default=str(DEFAULT_PORT), valid=_PORT, key_meaning="Port for clients"),
        Option("nats:server_name", STRING, "Name of the NATS server (random if not given)", flag="n name server_name"),
        Option("nats:client_advertise", STRING, "Address to advertise to clients instead of the listen address",
               flag="client_advertise"),
        Option("pid_file", STRING, "File to write the process ID to", flag="P pid", key="nats.pid_file pidfile"),
        Option("ports_file_dir", STRING, "Directory in which to write a file that lists the ports in use",
               flag="ports_file_dir", key="nats.ports_file_dir"),
        Option("http_port", INTEGER, "Port for HTTP monitoring (0 for none, -1 for a random one)", flag="m http_port",
               key="nats.http_port monitor_port", default="0", valid=_PORT, key_meaning="Port for HTTP monitoring"),
        Option("https_port", INTEGER, "Port for HTTPS monitoring (0 for none, -1 for a random one)",
               flag="ms https_port", key="nats.https_port", default="0", valid=_PORT,
               key_meaning="Port for HTTPS monitoring"),
        Option(CONFIG_TARGET, STRING, "Configuration file", flag="c config"),
        Option(TEST_TARGET, BOOL, "Test the configuration, print the effective settings, and exit", flag="t",
               default="false"),
        Option(JSON_TARGET, BOOL, "With -t, print the settings as JSON", flag="json", default="false"),
        Option("nats:jetstream", BOOL, "Enable JetStream in the embedded NATS server", flag="js jetstream",
               default="false"),
        Option("nats:store_dir", STRING, "JetStream storage directory", flag="sd store_dir"),
        Option("nats:prof_port", INTEGER, "Profiling HTTP port of the NATS server", flag="profile"),
        Option("http_base_path", STRING, "URL path prefix of the NATS monitoring endpoints", key="nats.http_base_path"),
    ),
    "Logging Options": (
        Option("log_file", STRING, "Write the log to this file instead of stderr", flag="l log",
               key="nats.logfile log_file", key_meaning="Write the log to this file"),
        Option("log_size_limit", INTEGER, "Size in bytes at which the log file is rotated (0 for never)",
               flag="log_size_limit", key="nats.logfile_size_limit log_size_limit", default="0", valid=Range(0),
               key_meaning="Size in bytes at which the log file is rotated"),
        Option("logtime", BOOL, "Include timestamps in the log", flag="T logtime", key="nats.logtime", default="true"),
        Option("syslog", BOOL, "Log to the local syslog", flag="s syslog", key="nats.syslog", default="false"),
        Option("remote_syslog", STRING, "Log to a syslog server, e.g. udp://localhost:514", flag="r remote_syslog",
               key="nats.remote_syslog", key_meaning="Log to a syslog server"),
        Option("nats_debug", BOOL, "Enable NATS debug logging", flag="D debug", key="nats.debug", default="false"),
        Option("nats_trace", BOOL, "Enable NATS trace logging", flag="V trace", key="nats.trace", default="false"),
        Option(NATS_TRACE_VERBOSE_TARGET, BOOL, "Enable verbose NATS trace logging, which includes the system account",
               flag="VV"),
        Option(NATS_DEBUG_AND_TRACE_TARGET, BOOL, "Enable NATS debug and trace logging", flag="DV"),
        Option(NATS_DEBUG_AND_TRACE_VERBOSE_TARGET, BOOL, "Enable NATS debug and verbose trace logging", flag="DVV"),
        Option("nats:max_traced_msg_len", INTEGER,
               "Max bytes of a message to show in the NATS trace log (0 for unlimited)", flag="max_traced_msg_len",
               default="0"),
        Option("logtime_utc", BOOL, "Use UTC for log timestamps", key="nats.logtime_utc", default="false"),
        Option("log_files_max", INTEGER, "Max number of log files to keep, including the current one",
               key="nats.logfile_max_num log_max_num", default="0", valid=Range(0)),
    ),
    "Authorization Options": (
        Option("login.user", STRING, "User name required by the NATS server and used by this server", flag="user",
               key="username user", key_meaning="User name for authenticating to NATS"),
        Option("login.password", STRING, "Password for --user", flag="pass", key="password pass",
               key_meaning="Password for authenticating to NATS"),
        Option("login.token", STRING, "Token required by the NATS server and used by this server", flag="auth",
               key="token", key_meaning="Token for authenticating to NATS"),
    ),
    "TLS Options": (
        Option(TLS_TARGET, BOOL, "Enable TLS for clients of the NATS server", flag="tls", default="false"),
        Option("nats:tls.cert_file", STRING, "Certificate file of the NATS server", flag="tlscert"),
        Option("nats:tls.key_file", STRING, "Private key file of the NATS server's certificate", flag="tlskey"),
        Option("nats:tls.verify", BOOL, "Require and verify client certificates", flag="tlsverify", default="false"),
        Option("nats:tls.ca_file", STRING, "CA certificate file for verifying client certificates", flag="tlscacert"),
    ),
    "NATS Clustering Options": (
        Option(ROUTES_TARGET, LIST, "Route URLs of the other nodes' NATS servers, nats://[user:pass@]host:port",
               flag="routes", placeholder="url[,url]"),
        Option(LISTEN_TARGET, STRING,
               "URL on which the embedded NATS server listens for routes, nats://[user:pass@]host:port (port -1 for "
               "a random one)", flag="cluster cluster_listen", placeholder="url"),
        Option("nats:cluster.name", STRING, "Name of the NATS cluster (the cluster ID if not given)",
               flag="cluster_name"),
        Option("nats:cluster.cluster_advertise", STRING,
               "Route address to advertise to other NATS servers instead of the listen address",
               flag="cluster_advertise"),
        Option("nats:cluster.no_advertise", BOOL, "Do not advertise the other NATS servers to clients",
               flag="no_advertise", default="false"),
        Option("nats:cluster.connect_retries", INTEGER, "Number of connection retries for an implicit route",
               flag="connect_retries", default="0"),
    ),
    "Common Options": (
        Option(HELP_TARGET, BOOL, "Show this help and exit", flag="h help", placeholder=""),
        Option(VERSION_TARGET, BOOL, "Show the version and exit", flag="v version", placeholder=""),
        Option(HELP_TLS_TARGET, BOOL, "Show help on TLS and exit", flag="help_tls", placeholder=""),
    ),
}  # fmt: skip
"""The options under each heading of the help text, in order (O11). The help omits those without a flag."""

OPTIONS: Final = tuple(option for options in SECTIONS.values() for option in options)
BY_TARGET: Final = {option.target: option for option in OPTIONS if option.target}


def default(target: str) -> Any:
    return BY_TARGET[target].default_value


def check_ranges(model: object, group: str = "") -> None:
    """Raise OptionError if a field of `model` is out of range. `group` names a nested model, such as `cluster`."""
    for option in OPTIONS:
        prefix, _, name = option.target.rpartition(".")
        if option.valid is not None and prefix == group:
            option.check(getattr(model, name))
