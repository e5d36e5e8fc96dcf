"""Names the settings that code refers to. Each name is the `target` of an option in `option_table`."""

from typing import Final

CLUSTERED_TARGET: Final = "clustered"
SECRET_FILE_TARGET: Final = "cluster.secret_file"  # noqa: S105  names the option
HELP_TARGET: Final = "help"
VERSION_TARGET: Final = "version"
HELP_TLS_TARGET: Final = "help_tls"
SIGNAL_TARGET: Final = "signal"
TEST_TARGET: Final = "test_config"
JSON_TARGET: Final = "test_as_json"
NATS_CONFIG_TARGET: Final = "print_nats_config"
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
