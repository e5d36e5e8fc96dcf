"""The keys of a configuration file: in the `streaming` section (O154-O179) and at the top level (O113, O114).

The top-level keys are those of the NATS server. The keys that this server interprets derive from `option_table`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from server.config.flag_kind import FlagKind
from server.config.table.option_table import OPTIONS


class KeyType(StrEnum):
    """The type of a key's value. The basic types have their Go names, which appear in error messages (O153)."""

    STRING = "string"
    BOOL = "bool"
    INTEGER = "int64"
    DURATION = "duration"
    """A duration, written as a string in the file."""
    STRINGS = "slice"
    URLS = "URLs"
    """A list of URLs, written in the file as an array of strings or as one string with commas between them."""
    DURATIONS = "slice of durations"
    """A list of durations, written as an array of strings in the file."""
    STORE = "store type"
    """The string `MEMORY`, `FILE` or `SQL`, in any case."""

    @property
    def expected(self) -> str:
        """The Go name of the type in which the value is written in the file, such as `string` for a duration."""
        if self in (KeyType.DURATIONS, KeyType.URLS):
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
STORE_TYPES: Final = ("MEMORY", "FILE", "SQL")
"""The valid store types, which are matched case-insensitively (O21)."""

_TYPES: Final = {
    FlagKind.STRING: KeyType.STRING,
    FlagKind.BOOL: KeyType.BOOL,
    FlagKind.INTEGER: KeyType.INTEGER,
    FlagKind.SIZE: KeyType.INTEGER,
    FlagKind.DURATION: KeyType.DURATION,
    FlagKind.DURATIONS: KeyType.DURATIONS,
    FlagKind.LIST: KeyType.STRINGS,
}
_TYPES_BY_TARGET: Final = {"store": KeyType.STORE, "nats_urls": KeyType.STRING, "jetstream.url": KeyType.URLS}
"""The settings whose type in a configuration file differs from their type on the command line, by target."""

_LISTED_FIRST: Final = {
    "": (
        "id discover_prefix store dir sd sv log_json ns credentials username password token nkey_seed_file secure "
        "hb_interval hb_timeout hb_fail_count ft_group partitioning syslog_name encrypt encryption_cipher "
        "encryption_key replace_durable pacing allow_data_requests console_payloads"
    ),
    "tls": ("client_cert"),
    "cluster": (
        "node_id group bootstrap peers log_path log_cache_size log_snapshots trailing_logs sync "
        "proceed_on_restore_failure allow_add_remove_node"
    ),
    "nats": (
        "debug trace logtime logtime_utc logfile logfile_size_limit logfile_max_num syslog remote_syslog pid_file "
        "ports_file_dir http_port https_port http_base_path host port"
    ),
}
"""For each configuration block, the keys that the reference manual lists first. The rest follow in `--help` order."""


def keys_of(block: str) -> tuple[Key, ...]:
    """Return the keys of one block of a configuration file, such as `cluster`, in the order of the reference page."""
    first = _LISTED_FIRST.get(block, "").split()
    keys = []
    for option in OPTIONS:
        prefix, _, names = option.key.rpartition(".")
        if names and prefix == block:
            kind = _TYPES_BY_TARGET.get(option.target, _TYPES[option.kind])
            keys.append(Key(tuple(names.split()), kind, option.target, option.key_meaning or option.meaning))
    return tuple(sorted(keys, key=lambda key: first.index(key.names[0]) if key.names[0] in first else len(first)))


def by_name(keys: Iterable[Key]) -> dict[str, Key]:
    return {name: key for key in keys for name in key.names}


KEYS: Final = keys_of("")

TLS: Final = Section(("tls",), keys_of("tls"), "TLS for connections to the NATS server")
LIMITS: Final = Section(
    ("store_limits", "limits", "storelimits"),
    keys_of("limits"),
    "Store limits. All except `max_channels` apply to each channel, and 0 means unlimited",
)
CLUSTER: Final = Section(
    ("cluster",), keys_of("cluster"), "The presence of this section enables clustering, even if it is empty"
)
FILE: Final = Section(("file_options", "file"), keys_of("file"), "Options of the FILE store")
SQL: Final = Section(("sql_options", "sql"), keys_of("sql"), "Options of the SQL store")
JETSTREAM: Final = Section(
    ("jetstream",), keys_of("jetstream"), "Mirrors of channels in JetStream, and streams as sources of channels"
)

CHANNEL_KEYS: Final = tuple(
    replace(key, target=key.target.removeprefix("limits."))
    for key in LIMITS.keys
    if key.target != "limits.max_channels"
)
"""The keys of one channel or pattern under `channels`. An absent limit is inherited, and 0 is unlimited (O177)."""

SECTIONS: Final = (TLS, CLUSTER, LIMITS, FILE, SQL, JETSTREAM)


SECTIONS_BY_NAME: Final = {name: section for section in SECTIONS for name in section.names}

STREAMING_NAMES: Final = (*by_name(KEYS), *SECTIONS_BY_NAME)
"""The names that are valid directly in `streaming`, or at the top level of a file without that section."""

OWN_KEYS: Final = keys_of("nats")
"""The top-level NATS keys that this server interprets itself (O114, O180)."""

ADDRESS_KEYS: Final = {
    "listen": ("host", "port", "Listen address for clients"),
    "http": ("http_host", "http_port", "Listen address for HTTP monitoring"),
    "https": ("http_host", "https_port", "Listen address for HTTPS monitoring"),
}
"""The configuration keys that take a port or `host:port` (O145).

Each maps to the name of the host setting, the name of the port setting, and a description.
"""

CHILD_KEYS: Final = frozenset(
    [
        "client_advertise",
        "server_name",
        "trace_verbose",
        "trace_headers",
        "mappings",
        "maps",
        "disable_sublist_cache",
        "no_sublist_cache",
        "accounts",
        "default_sentinel",
        "authorization",
        "cluster",
        "gateway",
        "leaf",
        "leafnodes",
        "store_dir",
        "storedir",
        "jetstream",
        "prof_port",
        "prof_block_rate",
        "max_control_line",
        "max_payload",
        "max_pending",
        "proxy_protocol",
        "max_connections",
        "max_conn",
        "max_traced_msg_len",
        "max_subscriptions",
        "max_subs",
        "max_sub_tokens",
        "max_subscription_tokens",
        "ping_interval",
        "ping_max",
        "tls",
        "ocsp",
        "ocsp_cache",
        "allow_non_tls",
        "write_deadline",
        "write_timeout",
        "lame_duck_duration",
        "lame_duck_grace_period",
        "operator",
        "operators",
        "root",
        "roots",
        "root_operator",
        "root_operators",
        "resolver",
        "account_resolver",
        "accounts_resolver",
        "resolver_tls",
        "resolver_preload",
        "resolver_pinned_accounts",
        "no_auth_user",
        "system_account",
        "system",
        "no_system_account",
        "no_system",
        "no_sys_acc",
        "no_header_support",
        "trusted",
        "trusted_keys",
        "connect_error_reports",
        "reconnect_error_reports",
        "websocket",
        "ws",
        "mqtt",
        "server_tags",
        "server_metadata",
        "feature_flags",
        "default_js_domain",
        "no_fast_producer_stall",
        "max_closed_clients",
        "proxies",
    ]
)
"""The top-level keys that are passed to the embedded NATS server: those in O113 that this server does not interpret."""

TOP_NAMES: Final = (STREAMING_NAME, *by_name(OWN_KEYS), *ADDRESS_KEYS, *sorted(CHILD_KEYS))
"""The names that are valid at the top level of every configuration file."""
