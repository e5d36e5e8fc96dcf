"""The server's options as pydantic models, and their validation (O20-O33, O40, O82-O121).

`Options` is validated on construction. Times are in nanoseconds and sizes in bytes. Error messages are those of the
original wherever it has the same check.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal, Self, get_args

from pydantic import Field, SecretStr, ValidationInfo, field_validator, model_validator

from server.config.models.channel_limits import (
    ChannelLimits,
    EffectiveLimits,
    LimitRules,
    check_backoff,
    check_dead_letters,
    is_literal,
    is_pattern,
)
from server.config.models.checks import Frozen, check_subject
from server.config.models.client_tls import ClientTls
from server.config.models.cluster import ClusterOptions, check_cluster_id
from server.config.models.encryption import EncryptionOptions
from server.config.models.file_store import FileOptions
from server.config.models.jetstream import JetStreamOptions
from server.config.models.nats_checks import check_nats_settings
from server.config.models.sql import SqlOptions
from server.config.nats_urls import QueueGroupMode, complete
from server.config.ports import ANY_HOST, DEFAULT_PORT
from server.config.syntax.nats_tree import max_payload
from server.config.table.channel_settings import CHANNEL_SETTINGS
from server.config.table.option_table import check_ranges, default
from server.config.table.unknown_keys import UnknownLimit
from server.config.units import is_utf8, quote
from server.errors import OptionError
from server.protocol.names import length_note
from server.protocol.subjects import Subjects

StoreType = Literal["FILE", "MEMORY", "SQL"]

_CHANNELS: Final = "store_limits.channels"


class StoreLimits(Frozen):
    """The store limits (O23-O28, O174-O177, O500). 0 means unlimited. All but `max_channels` apply per channel."""

    max_channels: int = default("limits.max_channels")
    max_subs: int = default("limits.max_subs")
    max_msgs: int = default("limits.max_msgs")
    max_bytes: int = default("limits.max_bytes")
    max_age_ns: int = default("limits.max_age_ns")
    max_inactivity_ns: int = default("limits.max_inactivity_ns")
    max_deliveries: int = default("limits.max_deliveries")
    dead_letters: str = default("limits.dead_letters")
    redelivery_backoff_ns: tuple[int, ...] = default("limits.redelivery_backoff_ns")
    remove_acked: bool = default("limits.remove_acked")
    min_age_ns: int = default("limits.min_age_ns")
    refuse_when_full: bool = default("limits.refuse_when_full")
    single_active: bool = default("limits.single_active")
    keep_for: tuple[str, ...] = default("limits.keep_for")
    channels: Mapping[str, ChannelLimits] = Field(default_factory=dict)
    """Per-channel overrides of the limits, keyed by channel name or wildcard pattern (O176)."""

    def rules(self) -> LimitRules:
        values = {setting.field: getattr(self, setting.field) for setting in CHANNEL_SETTINGS}
        return LimitRules(EffectiveLimits(**values), self.channels)

    @field_validator("channels", mode="after")
    @classmethod
    def _channel_names(cls, channels: Mapping[str, ChannelLimits]) -> Mapping[str, ChannelLimits]:
        for name in channels:
            if not is_pattern(name):
                raise OptionError(f"invalid channel name {quote(name)}{length_note(name)}", option=_CHANNELS)
        return channels

    @model_validator(mode="after")
    def _validate(self) -> Self:
        check_ranges(self, "limits")
        if self.dead_letters:
            check_dead_letters(self.dead_letters)
        check_backoff(self.redelivery_backoff_ns)
        return self

    @model_validator(mode="after")
    def _channels_fit(self) -> Self:
        """Check that the channels listed by name do not exceed `max_channels`. Patterns do not count (O472, O507)."""
        count = sum(map(is_literal, self.channels))
        if self.max_channels and count > self.max_channels:
            raise OptionError(
                f"too many channels defined ({count}). The max channels limit is set to {self.max_channels}",
                option=_CHANNELS,
            )
        return self


class Options(Frozen):
    """The complete configuration of a server, with defaults filled in. Construction raises OptionError."""

    cluster_id: str = default("cluster_id")
    discover_prefix: str = default("discover_prefix")
    """Prefix of the subject of connect requests. The cluster ID is appended to it (B11, O155)."""
    store: StoreType = default("store")
    dir: str = default("dir")
    host: str = default("host")
    port: int = default("port")
    nats_urls: tuple[str, ...] = Field(default=(), repr=False)
    """Full URLs of the external NATS servers, including any credentials. Empty if the embedded server is used."""
    http_host: str = ""
    """The listen address of the monitoring port, or empty to use `host`."""
    http_port: int = default("http_port")
    """The HTTP monitoring port. 0 disables it, and -1 selects a random port."""
    https_port: int = default("https_port")
    """The HTTPS monitoring port, an alternative to `http_port`. 0 disables it, and -1 selects a random port."""
    http_base_path: str = default("http_base_path")
    """The URL path prefix of the NATS server's monitoring endpoints (O303)."""
    https_cert: str = ""
    https_key: str = ""
    ports_file_dir: str = default("ports_file_dir")
    """Directory in which to write the file that lists the ports in use (O121), or empty for no such file."""
    nats_settings: Mapping[str, object] = Field(default_factory=dict, repr=False)
    """Further settings for the embedded NATS server, structured like its configuration file. May contain secrets."""
    limits: StoreLimits = StoreLimits()
    partitioning: bool = default("partitioning")
    """Whether the server serves only the channels that are listed in `limits.channels` (O465)."""
    hb_interval_ns: int = default("hb_interval_ns")
    hb_timeout_ns: int = default("hb_timeout_ns")
    hb_fail_count: int = default("hb_fail_count")
    stan_debug: bool = default("stan_debug")
    stan_trace: bool = default("stan_trace")
    nats_debug: bool = default("nats_debug")
    nats_trace: bool = default("nats_trace")
    nats_trace_verbose: bool = False
    log_file: str = default("log_file")
    log_size_limit: int = default("log_size_limit")
    """Size in bytes at which the log file is rotated. 0 disables rotation (O194)."""
    log_files_max: int = default("log_files_max")
    """Maximum number of log files to keep, including the current one. 0 keeps all."""
    logtime: bool = default("logtime")
    logtime_utc: bool = default("logtime_utc")
    log_json: bool = default("log_json")
    syslog: bool = default("syslog")
    remote_syslog: str = default("remote_syslog")
    pid_file: str = default("pid_file")
    file: FileOptions = FileOptions()
    client_tls: ClientTls = ClientTls()
    encryption: EncryptionOptions = EncryptionOptions()
    credentials: str = default("credentials")
    """Path of the credentials file with which this server authenticates to NATS (O160)."""
    nkey_seed_file: str = default("nkey_seed_file")
    nats_queue_groups: QueueGroupMode = default("nats_queue_groups")
    """Whether the leader subscribes through NATS queue groups, to avoid requests sent before it took over (O766)."""
    demands_login: bool = True
    """Whether the embedded NATS server is set to require `user` and `password`, or `token`, from all clients.

    False if the credentials come from a configuration file, or if that file defines NATS users (O115).
    """
    user: str = default("login.user")
    password: SecretStr = SecretStr("")
    token: SecretStr = SecretStr("")
    sql: SqlOptions = SqlOptions()
    jetstream: JetStreamOptions = JetStreamOptions()
    ack_flush_interval_ns: int = default("ack_flush_interval_ns")
    replace_durable: bool = default("replace_durable")
    pacing: Literal["auto", "always", "never"] = default("pacing")
    """Which clients' deliveries are limited in bytes: those that NATS has dropped, all, or none (B465)."""
    allow_data_requests: bool = default("allow_data_requests")
    """Whether the data API is enabled, so that NATS requests can read, change and delete stored data."""
    console_payloads: bool = default("console_payloads")
    reload_certificates: bool = default("reload_certificates")
    nats_server_binary: str | None = None
    is_isolated: bool = False
    """Whether this is an isolated server of `stan.testing`, whose data need not outlive the test."""
    cluster: ClusterOptions | None = None
    """The clustering options, or None for a standalone server. Not allowed with the MEMORY store (O40, O400)."""
    ft_group: str = default("ft_group")
    """The name of this server's FT group (O34), or empty if fault tolerance is not used."""

    @property
    def cluster_group(self) -> str:
        """The name of this server's cluster group (O474), or empty if there are no cluster groups."""
        return "" if self.cluster is None else self.cluster.group

    @field_validator("store", mode="before")
    @classmethod
    def _known_store(cls, value: object) -> object:
        store = value.upper() if isinstance(value, str) else value
        if store in ("FILE", "MEMORY", "SQL"):
            return store
        raise OptionError(f"unsupported store type: {store}", option="--store")

    @field_validator("nats_queue_groups", "pacing", mode="before")
    @classmethod
    def _known_mode(cls, value: object, info: ValidationInfo) -> object:
        if value in get_args(QueueGroupMode):
            return value
        name = str(info.field_name)
        raise OptionError(f'{name} must be "auto", "always" or "never", got "{value}"', option=name)

    @field_validator("nats_urls", mode="after")
    @classmethod
    def _complete_urls(cls, urls: tuple[str, ...]) -> tuple[str, ...]:
        return complete(urls)

    @field_validator("host", mode="after")
    @classmethod
    def _default_host(cls, host: str) -> str:
        return host or ANY_HOST  # the NATS server reads an empty address as not set

    @field_validator("port", mode="after")
    @classmethod
    def _default_port(cls, port: int) -> int:
        return port or DEFAULT_PORT  # the NATS server reads 0 as not set

    @model_validator(mode="after")
    def _validate(self) -> Self:
        check_subject(self.cluster_id, "cluster ID", "--cluster_id")
        check_subject(self.discover_prefix, "discover prefix", "discover_prefix")
        if self.cluster is not None:
            self._check_clustered()
        if self.ft_group:
            self._check_ft_group()
        if self.partitioning and self.cluster is not None and not self.cluster_group:
            raise OptionError("stan: channels partitioning in clustering mode is not supported", option="partitioning")
        if self.cluster_group and not self.partitioning:
            raise OptionError(
                "option --cluster_group requires partitioning, which assigns channels to cluster groups",
                option="--cluster_group",
            )
        if self.partitioning and not (self.limits.channels or self.cluster_group):
            raise OptionError("stan: no configured channel", option="partitioning")
        if self.store == "FILE" and not self.dir:
            raise OptionError("for FILE stores, root directory must be specified", option="--dir")
        check_ranges(self)
        if self.store == "FILE":
            self.file.check()
        if self.store == "SQL":
            self.sql.data_source()  # validates the driver and the source
        self._check_monitoring()
        self._check_log()
        self._check_utf8()
        if not self.nats_urls:
            self._check_embedded_nats()
        return self

    def _check_embedded_nats(self) -> None:
        """Raise OptionError if the embedded NATS server's settings cannot work (O622, O623).

        The `max_payload` of an external NATS server is checked when the node connects.
        """
        limit = max_payload(self.nats_settings)
        if self.cluster is not None and limit is not None:
            self.cluster.check_max_payload(limit, self.cluster.node_id)
        check_nats_settings(self.nats_settings, Subjects(self.cluster_id, self.discover_prefix))

    def _check_monitoring(self) -> None:
        """Raise OptionError for conflicting monitoring ports, or HTTPS without a certificate (O86, O302)."""
        if self.http_port and self.https_port:
            raise OptionError(
                f"Can't start monitoring: can't specify both HTTP ({self.http_port}) "
                f"and HTTPs ({self.https_port}) ports",
                option="--https_port",
            )
        if self.https_port and not (self.https_cert and self.https_key):
            raise OptionError("Can't start monitoring: TLS cert and key required for HTTPS", option="--https_port")

    def _check_log(self) -> None:
        if self.log_json and not self.log_file and (self.syslog or self.remote_syslog):
            raise OptionError("option --log_json cannot be combined with syslog", option="--log_json")

    def _check_clustered(self) -> None:
        if self.store == "MEMORY":
            raise OptionError("stan: clustering mode not supported with MEMORY store type", option="--store")
        assert not self.file.truncate_bad_eof, "`remove_unusable` disables it in a cluster"
        check_cluster_id(self.cluster_id)
        if self.jetstream.is_used and not self.nats_urls and self.cluster is not None and not self.cluster.node_id:
            raise OptionError(
                "mirrors and sources require --cluster_node_id in a cluster: JetStream identifies nodes by it",
                option="--cluster_node_id",
            )

    def _check_ft_group(self) -> None:
        """Raise OptionError if the FT group's name is invalid, or the store type rules out FT (O400)."""
        if self.store == "MEMORY":
            raise OptionError("ft: only FILE or SQL stores supported in FT mode", option="--ft_group")
        check_subject(self.ft_group, "fault tolerance group", "--ft_group")

    def _check_utf8(self) -> None:
        """Raise OptionError if a value that is sent to NATS is not valid UTF-8, since it could not be encoded."""
        texts = (
            ("--addr", self.host),
            ("--nats_server", ",".join(self.nats_urls)),
            ("--user", self.user),
            ("--pass", self.password.get_secret_value()),
            ("--auth", self.token.get_secret_value()),
        )
        for option, text in texts:
            if not is_utf8(text):
                raise OptionError(f"option {option} must be valid UTF-8", option=option)


@dataclass(frozen=True, slots=True)
class Evaluation:
    """The validated options, and the warnings to log once the log is open."""

    options: Options
    warnings: tuple[str, ...]
    empty_file: str = ""
    """The path of the configuration file (`-c`) if that file has no settings, otherwise an empty string.

    A reload refuses an empty file, because an editor may be about to write it.
    """
    unknown_limits: tuple[UnknownLimit, ...] = ()
    """The unknown keys that may be meant as limits. Each also has an entry in `warnings`."""
    start_error: str = ""
    """Why a start with these options would fail, or "". Only a reload fills this in."""
