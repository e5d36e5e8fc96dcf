"""The table of options."""

from collections import Counter

import pytest
from pydantic import SecretStr

from server.cli.flag_table import FLAGS
from server.cli.flags import Flag
from server.config.flag_kind import FlagKind
from server.config.models.client_tls import ClientTls
from server.config.models.cluster import ClusterOptions
from server.config.models.encryption import EncryptionOptions
from server.config.models.file_store import FileOptions
from server.config.models.jetstream import JetStreamOptions
from server.config.models.model import Options, StoreLimits
from server.config.models.sql import SqlOptions
from server.config.table.file_keys import CHANNELS_TARGET, KEYS, OWN_KEYS
from server.config.table.file_keys import SECTIONS as FILE_SECTIONS
from server.config.table.option_table import SECTIONS
from server.config.targets import (
    CHILD_PREFIX,
    CLUSTERED_TARGET,
    CONFIG_TARGET,
    HELP_TARGET,
    HELP_TLS_TARGET,
    JSON_TARGET,
    NATS_CONFIG_TARGET,
    NATS_DEBUG_AND_TRACE_TARGET,
    NATS_DEBUG_AND_TRACE_VERBOSE_TARGET,
    NATS_TRACE_VERBOSE_TARGET,
    NO_TARGET,
    SECRET_FILE_TARGET,
    SIGNAL_TARGET,
    STAN_CONFIG_TARGET,
    STAN_DEBUG_AND_TRACE_TARGET,
    TEST_TARGET,
    TLS_TARGET,
    VERSION_TARGET,
)
from server.config.units import parse_duration, parse_integer, parse_size
from tools.reference.options import NEW_NAMES

NO_FIELD = {
    CLUSTERED_TARGET,
    CONFIG_TARGET,
    HELP_TARGET,
    HELP_TLS_TARGET,
    JSON_TARGET,
    NATS_CONFIG_TARGET,
    NATS_DEBUG_AND_TRACE_TARGET,
    NATS_DEBUG_AND_TRACE_VERBOSE_TARGET,
    NATS_TRACE_VERBOSE_TARGET,
    NO_TARGET,
    SECRET_FILE_TARGET,
    SIGNAL_TARGET,
    STAN_CONFIG_TARGET,
    STAN_DEBUG_AND_TRACE_TARGET,
    TEST_TARGET,
    VERSION_TARGET,
    TLS_TARGET,
}
"""Targets that are no field of the options: they act on the command itself, or on several fields."""

GROUPS = {
    "limits": StoreLimits,
    "cluster": ClusterOptions,
    "file": FileOptions,
    "sql": SqlOptions,
    "client_tls": ClientTls,
    "encryption": EncryptionOptions,
    "jetstream": JetStreamOptions,
}
OPTIONS_OF_THE_ORIGINAL = """
    cid cluster_id st store dir mc max_channels msu max_subs mm max_msgs mb max_bytes ma max_age mi max_inactivity
    ns nats_server sc stan_config hbi hb_interval hbt hb_timeout hbf hb_fail_count ft_group sl signal encrypt
    encryption_cipher encryption_key replace_durable clustered cluster_node_id cluster_bootstrap cluster_peers
    cluster_log_path cluster_log_cache_size cluster_log_snapshots cluster_trailing_logs cluster_sync
    cluster_raft_logging cluster_allow_add_remove_node file_compact_enabled file_compact_frag file_compact_interval
    file_compact_min_size file_buffer_size file_crc file_crc_poly file_sync file_slice_max_msgs file_slice_max_bytes
    file_slice_max_age file_slice_archive_script file_fds_limit file_parallel_recovery file_truncate_bad_eof
    file_read_buffer_size file_auto_sync sql_driver sql_source sql_no_caching sql_max_open_conns sql_bulk_insert_limit
    secure tls_client_key tls_client_cert tls_client_cacert SD stan_debug SV stan_trace SDV syslog_name a addr net
    p port P pid m http_port ms https_port c config l log T logtime s syslog r remote_syslog D debug V trace DV VV DVV
    user pass auth tls tlsverify tlscert tlskey tlscacert routes cluster cluster_listen h help v version help_tls
    n name server_name client_advertise cluster_name cluster_advertise no_advertise connect_retries ports_file_dir
    log_size_limit max_traced_msg_len profile t js jetstream sd store_dir io_batch_size io_sleep_time
    cluster_proceed_on_restore_failure
"""
NEITHER = {
    "limits",
    "cluster",
    "file",
    "sql",
    "client_tls",
    "encryption",
    "jetstream",
    "nats_settings",
    "nats_server_binary",
    "demands_login",
}
"""Fields that are made of several values, or come from the environment."""
DERIVED = {
    "https_cert",
    "https_key",
    "nats_trace_verbose",
    "cluster.secret",
    "encryption.given_digest",
    "is_isolated",
    *NEITHER,
}


def fields() -> dict[str, object]:
    """Return the default of every option field, by its target name."""
    found: dict[str, object] = {
        ("login." + name if name in ("user", "password", "token") else name): field.default
        for name, field in Options.model_fields.items()
    }
    for group, model in GROUPS.items():
        found |= {f"{group}.{name}": field.default for name, field in model.model_fields.items()}
    return found


def test_flag_table_lists_every_option_of_nats_streaming_server_and_every_new_one_exactly_once() -> None:
    names = Counter(name for flag in FLAGS for name in flag.names)
    assert names == Counter([*OPTIONS_OF_THE_ORIGINAL.split(), *NEW_NAMES])


def test_every_option_and_key_maps_to_a_setting_or_is_marked_as_without_effect() -> None:
    keys = [*KEYS, *(key for section in FILE_SECTIONS for key in section.keys), *OWN_KEYS]
    targets = {flag.target for flag in FLAGS} | {key.target for key in keys}
    of_fields = {target for target in targets if not target.startswith(CHILD_PREFIX)} - NO_FIELD
    assert of_fields == fields().keys() - DERIVED - {"http_host", CHANNELS_TARGET}


@pytest.mark.spec("O11")
def test_every_option_belongs_to_a_section_of_the_help() -> None:
    assert list(dict.fromkeys(flag.section for flag in FLAGS)) == list(SECTIONS)


def test_help_marks_every_option_without_effect() -> None:
    assert [flag.names for flag in FLAGS if not flag.target and not flag.meaning.startswith("No effect")] == []


@pytest.mark.spec("O20-O33", "O41-O72", "O82-O96", "O418")
@pytest.mark.parametrize(
    "flag",
    [flag for flag in FLAGS if flag.target not in NO_FIELD and not flag.target.startswith(CHILD_PREFIX)],
    ids=lambda flag: flag.names[-1],
)
def test_documented_defaults_are_the_real_ones(flag: Flag) -> None:
    real = fields()[flag.target]
    match flag.kind:
        case FlagKind.BOOL:
            assert flag.default == str(bool(real)).lower()
        case FlagKind.DURATION:
            assert parse_duration(flag.default) == real
        case FlagKind.INTEGER:
            assert parse_integer(flag.default) == real
        case FlagKind.SIZE:
            assert parse_size(flag.default) == real
        case _:
            plain = real.get_secret_value() if isinstance(real, SecretStr) else real
            assert flag.default == (plain or "")
