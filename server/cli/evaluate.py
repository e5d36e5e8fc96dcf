"""Builds validated options from the parsed command line and the configuration files (O14-O17, O109, O115).

The files are read first, command line options override them, and `Options` then validates the result. Without
`--clustered`, the other clustering options are ignored (O40) and listed in a warning. An error is a single line (O10).
If the invalid value came from a file, the error begins with its position.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from server.config.embedded import jetstream_routes, nats_jetstream
from server.config.embedded.nats_jetstream import NatsJetStream
from server.config.flag_kind import FlagKind
from server.config.models.client_tls import ClientTls
from server.config.models.cluster import ClusterOptions
from server.config.models.encryption import EncryptionOptions
from server.config.models.file_store import FileOptions
from server.config.models.jetstream import JetStreamOptions
from server.config.models.model import Evaluation, Options, StoreLimits
from server.config.models.nats_checks import payload_warnings
from server.config.models.sql import SqlOptions
from server.config.models.work_queue_checks import check_work_queues, keep_for_warnings
from server.config.reading import isolation
from server.config.reading.files import FileSettings, read_files, read_secret
from server.config.syntax.lexer import FilePosition
from server.config.targets import (
    CHILD_PREFIX,
    CLUSTERED_TARGET,
    CONFIG_TARGET,
    DEAD_LETTERS_TARGET,
    JSON_TARGET,
    NATS_DEBUG_AND_TRACE_TARGET,
    NATS_DEBUG_AND_TRACE_VERBOSE_TARGET,
    NATS_TRACE_VERBOSE_TARGET,
    NO_TARGET,
    SECRET_FILE_TARGET,
    STAN_CONFIG_TARGET,
    STAN_DEBUG_AND_TRACE_TARGET,
    TEST_TARGET,
    TLS_TARGET,
)
from server.config.units import SIZE_ALLOWED, parse_size, quote
from server.errors import OptionError
from server.nats.embedded import binary
from server.protocol.subjects import Subjects

from . import dead_letter_warnings, tolerated, typed_values
from .flag_table import BY_NAME, FLAGS, is_enabled
from .flags import Flag, FlagValue
from .nats_settings import settings_of

_CREDENTIAL_FIELDS: Final = ("user", "password", "token")

_COMBINED_FLAGS: Final[Mapping[str, tuple[str, ...]]] = {
    STAN_DEBUG_AND_TRACE_TARGET: ("stan_debug", "stan_trace"),
    NATS_DEBUG_AND_TRACE_TARGET: ("nats_debug", "nats_trace"),
    NATS_TRACE_VERBOSE_TARGET: ("nats_trace", "nats_trace_verbose"),
    NATS_DEBUG_AND_TRACE_VERBOSE_TARGET: ("nats_debug", "nats_trace", "nats_trace_verbose"),
}
"""Flags that set several fields at once. They override the individual flags regardless of order (O79, O93)."""

_EMBEDDED_NATS_ONLY: Final = (
    "host",
    "port",
    "nats_debug",
    "nats_trace",
    "ports_file_dir",
    NATS_DEBUG_AND_TRACE_TARGET,
    NATS_TRACE_VERBOSE_TARGET,
    NATS_DEBUG_AND_TRACE_VERBOSE_TARGET,
)


@dataclass(slots=True)
class _Values:
    """The merged values of the configuration files and the command line, keyed by target."""

    by_target: dict[str, object] = field(default_factory=dict)
    positions: dict[str, FilePosition] = field(default_factory=dict)
    """The file position of each value that came from a configuration file, keyed by target."""

    def group(self, name: str) -> dict[str, object]:
        """Return the settings whose names begin with `name.`, such as `cluster.`, keyed by the rest of the name."""
        prefix = f"{name}."
        return {
            target.removeprefix(prefix): value for target, value in self.by_target.items() if target.startswith(prefix)
        }


def evaluate(given: Mapping[str, FlagValue], environ: Mapping[str, str]) -> Evaluation:
    """Return the validated options and the warnings for a command line and the configuration files that it names.

    `given` maps each flag name, as typed, to its value. Raises ConfigError.
    """
    flags = _flag_values(given)
    value_warnings = typed_values.check(flags, keys={})
    _check_dead_letters(flags.get(DEAD_LETTERS_TARGET))
    files = read_files(str(flags.get(CONFIG_TARGET, "")), str(flags.get(STAN_CONFIG_TARGET, "")), environ)
    if environ.get(isolation.DIRECTORY_VARIABLE):
        isolation.isolate(files, flags, environ[isolation.DIRECTORY_VARIABLE])
    values = _merged(files, flags)
    if files.misplaced and not values.by_target.get("nats_urls"):
        raise OptionError(files.misplaced, option="jetstream")
    try:
        of_files = {target: values.by_target[target] for target in values.positions}
        value_warnings += typed_values.check(of_files, keys=files.nats.own.keys | files.streaming.keys)
        value_warnings += tuple(typed_values.check_nats_secrets(files.nats.child))
        value_warnings += tolerated.remove_unusable(values.by_target)
        evaluation = _build_options(values, files, flags, given, environ)
        return replace(evaluation, warnings=(*value_warnings, *evaluation.warnings))
    except OptionError as error:
        position = _position_of(error.option, values.positions)
        if position is None:
            raise
        raise OptionError(f"{position}: {error}", option=error.option) from error


def _build_options(
    values: _Values,
    files: FileSettings,
    flags: Mapping[str, FlagValue],
    given: Mapping[str, FlagValue],
    environ: Mapping[str, str],
) -> Evaluation:
    is_clustered = bool(values.by_target.get(CLUSTERED_TARGET))
    encryption = EncryptionOptions.from_fields(values.group("encryption"), environ)
    encryption.check()
    file_fields = values.group("file")
    file_options = FileOptions.model_validate(file_fields)
    client_tls = ClientTls.model_validate(values.group("client_tls"))
    cluster, secret_warnings = _cluster(values) if is_clustered else (None, ())
    settings, nats_warnings = settings_of(files.nats.child, flags)
    if values.by_target.get("nats_trace_verbose"):
        settings["trace_verbose"] = True
    tls = settings.get("tls")
    fields = {target: value for target, value in values.by_target.items() if target in Options.model_fields}
    options = Options.model_validate(
        {
            **fields,
            **_credentials(files, flags, is_external=bool(fields.get("nats_urls"))),
            "limits": StoreLimits.model_validate(values.group("limits")),
            "cluster": cluster,
            "file": file_options,
            "sql": SqlOptions.model_validate(values.group("sql")),
            "jetstream": JetStreamOptions.model_validate(values.group("jetstream")),
            "client_tls": client_tls,
            "encryption": encryption,
            "nats_settings": settings,
            "https_cert": tls.get("cert_file", "") if isinstance(tls, dict) else "",
            "https_key": tls.get("key_file", "") if isinstance(tls, dict) else "",
            "nats_server_binary": environ.get(binary.VARIABLE) or None,
            "is_isolated": bool(environ.get(isolation.DIRECTORY_VARIABLE)),
        }
    )
    check_work_queues(options.limits)
    warnings = (
        *files.warnings,
        *files.streaming.warnings,
        *files.nats.own.warnings,
        *nats_warnings,
        *_warnings(given, options),
        *_ineffective(given, files),
        *_inapplicable(values.by_target, options),
        *keep_for_warnings(options.limits),
        *dead_letter_warnings.warnings(
            options.limits, is_partitioned=options.partitioning, is_cluster_group=bool(options.cluster_group)
        ),
        *(file_options.warnings(file_fields, is_clustered=is_clustered) if options.store == "FILE" else ()),
        *(options.sql.warnings() if options.store == "SQL" else ()),
        *((files.misplaced,) if files.misplaced and not options.jetstream.is_used else ()),
        *options.jetstream.warnings(),
        *nats_jetstream.warnings(options),
        *jetstream_routes.warnings(options),
        *client_tls.warnings(),
        *encryption.warnings(),
        *secret_warnings,
    )
    return Evaluation(options, warnings, files.empty_file, tuple(files.streaming.unknown_limits))


def _flag_values(given: Mapping[str, FlagValue]) -> dict[str, FlagValue]:
    """Return the flag values keyed by target, with sizes parsed. If a target is given twice, the last value wins."""
    values: dict[str, FlagValue] = {}
    for name, value in given.items():
        flag = BY_NAME[name]
        if flag.kind is FlagKind.SIZE:
            # If a size is given under both of its names, the first name in the table wins regardless of order (O7).
            size = _size(name, str(value))
            if name != flag.names[0] and flag.names[0] in given:
                continue
            values[flag.target] = size
        else:
            values[flag.target] = value
    for target, fields in _COMBINED_FLAGS.items():
        if target in values:
            values |= dict.fromkeys(fields, values.pop(target))
    return values


def _check_dead_letters(value: FlagValue | None) -> None:
    """Reject a `--dead_letters` value that is empty or looks like an option (O684).

    An unset shell variable produces both cases, and an empty value would silently drop messages.
    """
    if isinstance(value, str) and (not value or value.startswith("-")):
        raise OptionError(
            f'option --dead_letters needs a channel name such as "dead.{{channel}}", '
            f"got {quote(value.partition('=')[0])}",
            option="--dead_letters",
        )


def _merged(files: FileSettings, flags: Mapping[str, FlagValue]) -> _Values:
    """Merge the values from the configuration files with the command line, which takes precedence (O15)."""
    values = _Values()
    for settings in (files.nats.own, files.streaming):
        values.by_target |= settings.values
        values.positions |= settings.positions
    urls = values.by_target.get("nats_urls")
    if isinstance(urls, str):
        values.by_target["nats_urls"] = tuple(url.strip() for url in urls.split(",") if url.strip())
    for target, value in flags.items():
        values.by_target[target] = value
        values.positions.pop(target, None)
    return values


def _cluster(values: _Values) -> tuple[ClusterOptions, tuple[str, ...]]:
    """Return the cluster options, with the secret read from its file, and any warnings about that file."""
    fields = values.group("cluster")
    warnings: tuple[str, ...] = ()
    secret_file = fields.pop(SECRET_FILE_TARGET.partition(".")[2], None)
    if secret_file is not None:
        fields["secret"], warnings = read_secret(str(secret_file))
    return ClusterOptions.model_validate(fields), warnings


def _credentials(files: FileSettings, flags: Mapping[str, FlagValue], *, is_external: bool) -> dict[str, object]:
    """Return the `Options` fields for this server's NATS credentials (O245).

    The credentials come from the command line, else from the `streaming` section, else from the single user or token in
    the NATS `authorization` section. `demands_login` is true if the embedded NATS server must be configured to require
    the same credentials from every client. The file completes a user or password that is given alone (O821).
    """
    by_flag = {name: flags[f"login.{name}"] for name in _CREDENTIAL_FIELDS if flags.get(f"login.{name}")}
    streaming, nats = (
        {name: values[prefix + name] for name in _CREDENTIAL_FIELDS if values.get(prefix + name)}
        for prefix, values in (("login.", files.streaming.values), ("nats_login.", files.nats.own.values))
    )
    in_file = streaming or nats
    demands_login = not files.nats.has_users
    if not by_flag:
        return {**in_file, "demands_login": False} if in_file else {}
    if by_flag.keys() == {"password"}:
        return {**(nats or streaming), **by_flag, "demands_login": demands_login and "user" in nats}
    is_same_user = by_flag.keys() == {"user"} and in_file.get("user") in (None, by_flag["user"])
    if is_same_user and (is_external or not demands_login):
        return {"password": in_file.get("password", ""), **by_flag, "demands_login": demands_login}
    return {**by_flag, "demands_login": demands_login}


def _size(name: str, text: str) -> int:
    try:
        return parse_size(text)
    except ValueError as error:
        raise OptionError(
            f"{name} should be a size, got '{quote(text)[1:-1]}': {SIZE_ALLOWED}", option=f"--{name}"
        ) from error


def _position_of(option: str, positions: Mapping[str, FilePosition]) -> FilePosition | None:
    """Return the file position of the value of `option`, a flag or key name, or None if no file set it."""
    name = option.lstrip("-").rpartition(".")[2]
    targets = [flag.target for flag in FLAGS if name in flag.names]
    targets += [target for target in positions if target.rpartition(".")[2].removesuffix("_ns") == name]
    return next((positions[target] for target in targets if target in positions), None)


def _warnings(given: Mapping[str, FlagValue], options: Options) -> tuple[str, ...]:
    warnings: list[str] = []
    if "." in options.cluster_id:
        warnings.append(
            f"Cluster ID {quote(options.cluster_id)} contains dots: a cluster whose ID is the part before a dot would "
            "receive this cluster's publishes and reject them"
        )
    if options.password.get_secret_value() and not options.user:
        warnings.append("Option --pass has no effect without --user: it does not enable authentication")
    if options.user and options.token.get_secret_value() and options.demands_login and not options.nats_urls:
        warnings.append("Option --user has no effect together with --auth: clients must present the token")
    if not options.nats_urls:
        warnings += payload_warnings(options.nats_settings, Subjects(options.cluster_id, options.discover_prefix))
    if options.cluster is not None:
        warnings += options.cluster.warnings()
    if options.ft_group and not (options.nats_urls or "cluster" in options.nats_settings):
        warnings.append(
            "Fault tolerance group without routes (--cluster, --routes): the other servers cannot receive this "
            "server's heartbeats, and clients must find the active server themselves"
        )
    used = _used_by_monitoring(options)
    unused = [
        BY_NAME[name].dashed(name)
        for name in given
        if _affects_embedded_nats(BY_NAME[name]) and BY_NAME[name].target not in used
    ]
    if options.nats_urls and unused:
        warnings.append(f"Options without effect together with --nats_server: {' '.join(unused)}")
    return tuple(warnings)


def _ineffective(given: Mapping[str, FlagValue], files: FileSettings) -> tuple[str, ...]:
    """Return a warning that lists the given flags and keys that have no effect in any mode, if there are any."""
    names = [BY_NAME[name].dashed(name) for name in given if BY_NAME[name].target == NO_TARGET]
    if is_enabled(given, JSON_TARGET) and not is_enabled(given, TEST_TARGET):
        names.append("--json")
    names += files.streaming.ineffective
    return (f"Options without effect: {' '.join(names)}",) if names else ()


def _inapplicable(targets: Collection[str], options: Options) -> tuple[str, ...]:
    """Return the warnings about options that do not apply to the store type or to a standalone server.

    `targets` names the settings that were given on the command line or in a configuration file. The original ignores
    such options silently (O40, O67), but forgetting `--store FILE` or `--clustered` can lose messages.
    """
    is_clustered = options.cluster is not None
    unused: list[str] = []
    if options.store != "FILE":
        unused.append("file.")
    if options.store != "SQL":
        unused.append("sql.")
    nats = NatsJetStream.of(options)
    holds_streams = options.jetstream.is_used and nats.is_enabled and not nats.store_dir
    if (options.store == "MEMORY" or (options.store == "SQL" and not is_clustered)) and not holds_streams:
        unused.append("dir")
    store = "MEMORY, which loses all data on exit" if options.store == "MEMORY" else options.store
    reasons = (
        (f"with --store {store}", tuple(unused)),
        ("unless --clustered is given", () if is_clustered else ("cluster.",)),
    )
    by_reason = ((reason, _flag_names(targets, prefixes)) for reason, prefixes in reasons)
    return tuple(f"Options without effect {reason}: {' '.join(names)}" for reason, names in by_reason if names)


def _flag_names(targets: Collection[str], prefixes: tuple[str, ...]) -> list[str]:
    return [f"--{flag.names[-1]}" for flag in FLAGS if flag.target in targets and flag.target.startswith(prefixes)]


def _used_by_monitoring(options: Options) -> set[str]:
    """Return the names of the embedded NATS server's settings that the monitoring port also uses (O82, O99, O100)."""
    used = set()
    if (options.http_port or options.https_port) and not options.http_host:
        used.add("host")
    if options.https_port:
        used |= {f"{CHILD_PREFIX}tls.cert_file", f"{CHILD_PREFIX}tls.key_file"}
    return used


def _affects_embedded_nats(flag: Flag) -> bool:
    """Return whether `flag` configures the embedded NATS server (O82, O83, O92, O93, O102, O103, O107)."""
    return flag.target in _EMBEDDED_NATS_ONLY or flag.target.startswith(CHILD_PREFIX) or flag.target == TLS_TARGET
