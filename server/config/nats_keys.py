"""The top-level keys of a configuration file, which are those of the NATS server (O113, O114)."""

from typing import Final

from .file_keys import keys_of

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

JETSTREAM_KEY_NAMES: Final = ("key", "ek", "encryption_key")
"""The names of the encryption key in the NATS server's `jetstream` section."""
