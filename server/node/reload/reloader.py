"""Reloads the configuration, applies the reloadable changes to each component and logs the result (O227).

Only one reload runs at a time. If a reload is rejected, all components keep their old settings. It is rejected if this
server could no longer log in to the embedded NATS server, or if an invalid certificate would replace a valid one. If
only the next start would fail, the reload reports an error but applies the changes, so that a missing directory cannot
keep the operator from revoking a user.

Log levels, limits, certificates and the embedded NATS server's settings can be reloaded. The rest requires a restart.
"""

import asyncio
import logging
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from server.config.models.model import Evaluation, Options
from server.config.table.unknown_keys import UnknownLimit, suggests
from server.config.units import quote
from server.errors import ChildError, ConfigError, OptionError
from server.monitoring.http.listener import MonitorCertificateError, MonitoringPort, tls_context
from server.nats.embedded.supervisor import Supervisor
from server.nats.pem_files import PemFile
from server.node.component_options import check_target_for, child_config, log_options, security
from server.node.nats_access import NatsAccess
from server.node.reload.own_certificates import check_replacements, describe_dates, describe_usages, is_any_expiring
from server.node.stream_storage import StreamStorage, check_reload, record_accounts
from server.node.trial_login import login_error
from server.protocol.local_socket import ReloadResult
from server.runtime.background import start_in_thread
from server.runtime.check_target import TargetFile
from server.runtime.logs import output
from server.runtime.notifications import Notifications

logger = logging.getLogger(__name__)


EXTERNAL_NATS_WARNING: Final = "Reload supported only for embedded NATS Server's configuration"
"""The original server's warning about a configuration reload with an external NATS server (O227)."""

STOPPING: Final = ReloadResult(errors=("the server is shutting down",))


ConfigReader = Callable[[], Evaluation]
"""A function that reads and evaluates the configuration again. It raises ConfigError."""


LOG_LEVEL_FIELDS: Final = ("stan_debug", "stan_trace", "nats_debug", "nats_trace", "nats_trace_verbose")

CHILD_FIELDS: Final = (
    "nats_settings",
    "nats_debug",
    "nats_trace",
    "nats_trace_verbose",
    "demands_login",
    "user",
    "password",
    "token",
)
"""The option fields that configure the embedded NATS server, except for its address, which cannot be reloaded."""

_MAX_PAYLOAD: Final = "max_payload"
_FILE_KEYS: Final = ("cert_file", "ca_file", "operator", "operators")
_CREDENTIALS: Final = ("user", "password", "token")
_RELOADABLE: Final = frozenset(
    (*LOG_LEVEL_FIELDS, "limits", "console_payloads", "https_cert", "https_key", *CHILD_FIELDS)
)
_PROTECTING_FIELDS: Final = ("refuse_when_full", "keep_for", "dead_letters", "min_age_ns")
"""The channel settings without which messages could be removed or dropped."""
_SECTIONS: Final[Mapping[str, str]] = {"client_tls": "tls", "file": "file_options", "limits": "store_limits"}
"""The configuration file's name for each option field that is called differently there."""


@dataclass(frozen=True, slots=True)
class ReloadPlan:
    """The changes that a reload applies. `options` is the old options with the reloadable changes merged in."""

    options: Options
    changes_levels: bool
    changes_limits: bool
    changes_child: bool
    """Whether the settings of the embedded NATS server change."""
    ignored: Mapping[str, object] = field(repr=False)
    """The new values of the settings that have changed but require a restart, by their names in the file."""


def plan(old: Options, new: Options) -> ReloadPlan:
    """Return the plan that applies every reloadable difference between `old` and `new`. Pure."""
    # NATS does not announce a new `max_payload` to its open connections, so this server would not learn of it.
    ignored: dict[str, object] = {}
    payload = new.nats_settings.get(_MAX_PAYLOAD)
    is_valid = isinstance(payload, int | None)  # NATS gets any other value, so that it rejects the whole reload
    if is_valid and not old.nats_urls and payload != old.nats_settings.get(_MAX_PAYLOAD):
        ignored[_MAX_PAYLOAD] = payload
        settings = {key: value for key, value in new.nats_settings.items() if key != _MAX_PAYLOAD}
        if _MAX_PAYLOAD in old.nats_settings:
            settings[_MAX_PAYLOAD] = old.nats_settings[_MAX_PAYLOAD]
        new = new.model_copy(update={"nats_settings": settings})

    differing = [name for name in Options.model_fields if getattr(old, name) != getattr(new, name)]
    applied = {name: getattr(new, name) for name in differing if name in _RELOADABLE}

    if old.partitioning and old.limits.channels.keys() != new.limits.channels.keys():
        applied.pop("limits")  # the set of served channels is agreed with the other servers at startup
    has_child = not old.nats_urls
    if not has_child:
        for name in _CREDENTIALS:
            applied.pop(name, None)

    for name in differing:
        if name not in applied:
            ignored[_SECTIONS.get(name, name.removesuffix("_ns"))] = getattr(new, name)

    return ReloadPlan(
        options=old.model_copy(update=applied),
        changes_levels=any(name in LOG_LEVEL_FIELDS for name in applied),
        changes_limits="limits" in applied,
        changes_child=has_child and any(name in CHILD_FIELDS for name in applied),
        ignored=ignored,
    )


class Reloadable(Protocol):
    """The receiver of reloaded limits and log levels. It stands for `RaftRole`, whose import would delay startup."""

    def check_reload(self, plan: ReloadPlan) -> None:
        """Raise ConfigError if the stored state rules out the changes."""

    def apply_reload(self, plan: ReloadPlan) -> None: ...

    async def finish_reload(self) -> str:
        """Wait until JetStream has the limits too, and return an error or "". The next reload tries again."""


@dataclass(slots=True)
class Reloader:
    """Holds the options that are in effect, and replaces them when a reload has succeeded."""

    read: ConfigReader
    options: Options
    nats: NatsAccess
    notifications: Notifications
    role: Reloadable | None = None
    """The node's `RaftRole`, or None until the store has been recovered."""
    stream_storage: StreamStorage = field(default_factory=StreamStorage)
    """The directory and the key with which the embedded JetStream was started."""
    monitoring: MonitoringPort | None = None
    target_file: TargetFile = field(default_factory=TargetFile)
    """The address for the health check. A reload can change whether the NATS port begins with TLS."""
    unknown_limits: tuple[UnknownLimit, ...] = ()
    """The unknown keys among the limits of the running configuration. A reload may not add to them."""
    awaiting_restart: Mapping[str, object] = field(default_factory=dict, repr=False)
    """The changes that the last successful reload could not apply. See `ReloadPlan.ignored`."""
    _task: asyncio.Task[None] | None = None
    _is_queued: bool = False
    _waiters: list[asyncio.Future[ReloadResult]] = field(default_factory=list)
    """The callers of `reload` that have no result yet, in the order of their calls."""
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Every kind of reload holds this lock, so that a renewal cannot restore settings that SIGHUP has just replaced."""

    def request(self) -> None:
        """Start a reload. If one is already running, run one more after it."""
        if self._task is not None and not self._task.done():
            self._is_queued = True
            return
        self._task = asyncio.create_task(self._run(self.nats.child), name="reload")

    async def reload(self) -> ReloadResult:
        """Return the result of a reload that begins after this call. Cancelling the call does not cancel the reload."""
        waiter: asyncio.Future[ReloadResult] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        self.request()
        return await asyncio.shield(waiter)

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))
        self._answer(len(self._waiters), STOPPING)

    def log_invalid_certificates(self) -> ReloadResult:
        """Log and return the reasons why peers will reject a loaded certificate.

        A missing usage is only a warning, because the node still accepts the routes that other nodes open.
        """
        of_nats = {} if self.nats.child is None else self.nats.child.tls_files
        of_monitoring = {} if self.monitoring is None else self.monitoring.tls_files
        errors = describe_dates(self.options, {**of_nats, **of_monitoring})
        for message in errors:
            logger.error("%s", message)
        warnings = describe_usages(self.options, of_nats)
        for message in warnings:
            logger.warning("%s", message)
        return ReloadResult(tuple(errors), tuple(warnings))

    async def reload_nats_certificates(self) -> str:
        """Make the embedded NATS server read its files again, with unchanged settings. Return an error or ""."""
        child = self.nats.child
        assert child is not None
        async with self._lock:
            if refusal := await _login_refusal(self.options):
                # An expired certificate locks out every client, whereas this server's connections survive a renewal.
                if not is_any_expiring(self.options, child.tls_files):
                    return refusal
                logger.error("Replacing an expiring certificate, although the next start would fail: %s", refusal)
            return await child.reload(child_config(self.options, self.stream_storage))

    async def reload_https_certificate(self) -> str:
        """Load the files of the HTTPS port again. Return an error or ""."""
        assert self.monitoring is not None
        async with self._lock:
            loading = start_in_thread(lambda: tls_context(self.options.https_cert, self.options.https_key))
            try:
                self.monitoring.ssl_context = await asyncio.wrap_future(loading)
            except MonitorCertificateError as error:
                return str(error)
        return ""

    async def _run(self, child: Supervisor | None) -> None:
        while True:
            self._is_queued = False
            # A later caller may have changed a file after this reload has read it, and so waits for the next one.
            callers = len(self._waiters)
            self.notifications.reloading()
            try:
                async with self._lock:
                    result = await self._reload(child)
            except Exception:  # a failed reload must not stop the server
                logger.exception("Reload: failed")
                result = ReloadResult(errors=("unexpected error: see the server's log",))
            self.notifications.reloaded()
            self._answer(callers, result)
            if not self._is_queued:
                return

    def _answer(self, callers: int, result: ReloadResult) -> None:
        """Pass `result` to the first `callers` waiters."""
        for waiter in self._waiters[:callers]:
            waiter.set_result(result)
        del self._waiters[:callers]

    def _loaded_files(self) -> dict[str, PemFile]:
        """Return the TLS files as they were loaded. If the HTTPS port shares one with NATS, the latter's counts."""
        of_nats = {} if self.nats.child is None else self.nats.child.tls_files
        of_monitoring = {} if self.monitoring is None else self.monitoring.tls_files
        return {**of_monitoring, **of_nats}

    def _check_stored_data(self, changes: ReloadPlan) -> None:
        """Raise ConfigError if the existing streams or channels rule out `changes`."""
        check_reload(self.options, changes.options, self.stream_storage)
        if self.role is not None:
            self.role.check_reload(changes)

    async def _reload(self, child: Supervisor | None) -> ReloadResult:
        # Read and check everything first, so that an error leaves all components with their old settings.
        old = self.options
        try:
            new = await asyncio.to_thread(self.read)  # it may run nats-server (O824)
            changes = plan(old, new.options)
            _refuse_empty(new.empty_file, changes)
            _refuse_misspelled(old, changes.options, new.warnings)
            _refuse_new_unknown_limits(self.unknown_limits, new.unknown_limits)
            await asyncio.to_thread(check_replacements, old, self._loaded_files(), changes.options)
            self._check_stored_data(changes)
            identity = security(changes.options) if changes.changes_child else None
            https = tls_context(changes.options.https_cert, changes.options.https_key) if old.https_port else None
        except (ConfigError, MonitorCertificateError) as error:
            return _reject(str(error))
        warnings = _log_warnings(old, new, changes)
        errors = []

        # The NATS server goes first, because it can still reject its settings.
        # A file can change under the same name, as when a certificate is renewed. Windows has no reload signal.
        rereads_files = child is not None and sys.platform != "win32" and names_files(old.nats_settings)
        if child is not None and (changes.changes_child or rereads_files):
            reason = await _login_refusal(changes.options)
            reason = reason or await child.reload(child_config(changes.options, self.stream_storage))
            if reason and changes.changes_child:
                return _reject(reason)
            if reason:
                logger.warning("Reload: the NATS server keeps its certificates and keys: %s", reason)
                errors.append(f"the NATS server keeps its certificates and keys: {reason}")
                rereads_files = False

        if self.monitoring is not None:
            self.monitoring.ssl_context = https
        if changes.changes_levels:
            output.set_levels(log_options(changes.options))
        self.options = changes.options
        record_accounts(self.options, self.stream_storage)
        self.unknown_limits = new.unknown_limits
        self.nats.apply_reload(changes.options, identity)
        if self.role is not None:
            self.role.apply_reload(changes)
        self.target_file.update(check_target_for(changes.options))
        certificates = self.log_invalid_certificates()
        errors += certificates.errors
        warnings += certificates.warnings
        if self.role is not None and (reason := await self.role.finish_reload()):
            logger.error("Reload: %s", reason)
            errors.append(reason)

        parts = {
            "log levels": changes.changes_levels,
            "limits": changes.changes_limits,
            "NATS server": changes.changes_child,
            "certificates and keys": rereads_files or https is not None,
        }
        changed = [name for name, is_changed in parts.items() if is_changed]
        logger.info("Reloaded: %s", ", ".join(changed) or "nothing has changed")
        if new.start_error and not errors:
            logger.error("Reload: the next start would fail: %s", new.start_error)
            errors.append(f"the next start would fail: {new.start_error}")
        return self._result(changes.ignored, changed, errors, warnings)

    def _result(
        self, ignored: Mapping[str, object], changed: Sequence[str], errors: list[str], warnings: list[str]
    ) -> ReloadResult:
        """Record the changes that await a restart, and return the result of a reload that has applied the others.

        Only the reload that introduces such a change fails, or every later hook for renewed certificates would too.
        """
        is_introduced = any((name, value) not in self.awaiting_restart.items() for name, value in ignored.items())
        self.awaiting_restart = ignored

        if ignored:
            (errors if is_introduced else warnings).append(
                f"not applied: {', '.join(ignored)}. Applied: {', '.join(changed) or 'nothing'}."
                " Restart the server to apply the rest"
            )
        elif errors and changed:
            warnings.append(f"reloaded despite the error: {', '.join(changed)}")
        return ReloadResult(tuple(errors), tuple(warnings))


async def _login_refusal(options: Options) -> str:
    """Return why the embedded NATS server would refuse this server, or "" if it would not or that is unknown."""
    try:
        # A server whose mirror is denied a subject still serves, and must be able to revoke users and renew
        # certificates. A reload reports that denial as its `start_error`.
        return await asyncio.to_thread(login_error, options, tries_jetstream=False)
    except (OSError, ChildError) as error:  # a busy machine must not keep the operator from revoking a user
        logger.warning("Reload: %s", error)
        return ""
    except ConfigError as error:
        return str(error)


def _reject(reason: str) -> ReloadResult:
    logger.error("Reload: %s", reason)
    return ReloadResult(errors=(f"no setting has changed: {reason}",))


def _log_warnings(old: Options, new: Evaluation, changes: ReloadPlan) -> list[str]:
    """Log the warnings of a reload, and return those that are about the contents of the files."""
    if old.nats_urls:
        logger.warning("%s", EXTERNAL_NATS_WARNING)

    for warning in new.warnings:
        logger.warning("%s", warning)
    if changes.ignored:
        logger.warning("Reload: changes that need a restart are ignored: %s", ", ".join(changes.ignored))
    return list(new.warnings)


def names_files(settings: object) -> bool:
    """Return whether the NATS server's settings may name a file that it reads again on a reload."""
    if isinstance(settings, Mapping):
        return any(key.lower() in _FILE_KEYS or names_files(value) for key, value in settings.items())
    return isinstance(settings, list | tuple) and any(map(names_files, settings))


def _refuse_empty(path: str, changes: ReloadPlan) -> None:
    """Raise ConfigError if an empty configuration file would change settings. `path` is "" unless the file is empty.

    An editor may be about to write the file, and replacing its limits with the defaults could delete messages.
    """
    if path and (changes.changes_limits or changes.changes_child or changes.changes_levels or changes.ignored):
        text = f"configuration file {path} is empty, keeping the current settings"
        raise OptionError(text, option="--config")


def _refuse_new_unknown_limits(running: Sequence[UnknownLimit], new: Sequence[UnknownLimit]) -> None:
    """Raise ConfigError if the limits have an unknown key that the running configuration does not have."""
    if added := [key.warning for key in new if key not in running]:
        text = f"a mistyped limit can remove messages, so correct or remove the new key: {'; '.join(added)}"
        raise OptionError(text, option="--config")


def _refuse_misspelled(old: Options, new: Options, warnings: Sequence[str]) -> None:
    """Raise ConfigError if a setting that protects messages is turned off while an unknown key resembles it."""
    for name in _PROTECTING_FIELDS:
        key = name.removesuffix("_ns")
        warning = next((text for text in warnings if suggests(text, key)), None)
        if warning is None:
            continue

        before = old.limits.rules()
        after = new.limits.rules()
        pairs = {"store_limits": (before.global_limits, after.global_limits)}
        for entry in sorted(old.limits.channels.keys() & new.limits.channels.keys()):
            pairs[quote(entry)] = before.limits_of_entry(entry), after.limits_of_entry(entry)

        for place, (current, wanted) in pairs.items():
            if getattr(current, name) and not getattr(wanted, name):
                text = f"keeping the current settings, because {key} would be turned off for {place}: {warning}"
                raise OptionError(text, option="--config")
