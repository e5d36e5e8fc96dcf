"""Finds out why a start with some options would fail, for `-t` and for a reload (O622).

A running server survives some changes that a start does not, because it keeps its connections and its open store. The
mistake would then show only at the next restart, perhaps months later.
"""

import asyncio
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

lazy from psycopg import OperationalError

from raft.errors import RaftError
from server.config import jetstream_routes
from server.config.model import Options
from server.config.nats_tree import OPERATOR_KEYS
from server.config.ports import PORT_RANDOM
from server.errors import ChildError, ConfigError, DataError
from server.nats.address import Address
from server.nats.dial import DialError, Security, dial
from server.nats.embedded import binary, spawn
from server.nats.embedded.command import LOOPBACK, ChildConfig, has_key
from server.nats.embedded.starting import EarlyChild
from server.node.component_options import child_config, jetstream_security, security
from server.node.stream_storage import check_directory
from store.errors import IdentityError, StoreError
lazy from raft.journal.identity import read_identity
lazy from server.storage.directory.location import find_data_paths
lazy from store.sql.libpq import connection_arguments

from .nats_check import nats_config_error

_ADMISSION_KEYS: Final = (
    "authorization", "accounts", "no_auth_user", "tls", "allow_non_tls",
    "system_account", "system", "no_system_account", "no_system", "no_sys_acc",
)  # fmt: skip
"""The settings of nats-server that decide whether a client may connect."""

_REMOTE_ADMISSION_KEYS: Final = (*OPERATOR_KEYS, "auth_callout", "ocsp_peer")
"""The settings with which that decision depends on other servers, which a check must not contact."""

_LOGIN_ADVICE: Final = (
    "set `user` and `password`, or other credentials that it accepts, in the `streaming` section. For `tls.verify`, set"
    " `streaming.tls.client_cert` and `client_key`"
)

_LOGIN_FIELDS: Final = ("nats_urls", "user", "password", "token", "credentials", "nkey_seed_file", "client_tls")


def start_error(options: Options, *, runs_nats: bool = True) -> str:
    """Return the reason why the server would not start, or "". This blocks while it runs nats-server.

    Raises OSError or TimeoutExpired if the check itself fails.
    """
    try:
        check_directory(options)
        _check_cluster_id(options)
        if options.nats_urls or not runs_nats:
            return ""
        return nats_config_error(options) or jetstream_routes.startup_error(options) or _login_error(options)
    except (ChildError, ConfigError, IdentityError) as error:
        return str(error)


def restart_error(options: Options, started: Options) -> str:
    """Return why a server that has started with `started` would not start with `options`, or "" if that is unknown."""
    # Another nats-server may not fit into a small container, so it runs only if its verdict can have changed.
    has_same_login = all(getattr(options, name) == getattr(started, name) for name in _LOGIN_FIELDS)
    is_proven = has_same_login and child_config(options) == child_config(started)
    try:
        return secrets_error(options) or start_error(options, runs_nats=not is_proven)
    except OSError, subprocess.TimeoutExpired:  # a busy machine must not keep the operator from revoking a user
        return ""


def secrets_error(options: Options) -> str:
    """Return why a certificate or credentials file would prevent a start on this machine, or ""."""
    try:
        security(options)
        if options.jetstream.is_used:
            jetstream_security(options)
        if options.store == "SQL" and options.sql.driver == "postgres":
            try:
                connection_arguments(options.sql.data_source())
            except OperationalError as error:
                return str(error)
    except ConfigError as error:
        return str(error)
    return ""


def _check_cluster_id(options: Options) -> None:
    """Raise IdentityError if the file store is on this machine, and belongs to another cluster ID."""
    identity = None
    if options.store == "FILE":
        with suppress(DataError, StoreError, RaftError, OSError):  # a start creates, imports or repairs the data
            identity = read_identity(find_data_paths(Path(options.dir)).journal)
    if identity is not None and identity.cluster_id != options.cluster_id:
        raise IdentityError("cluster ID", options.cluster_id, identity.cluster_id)


def _login_error(options: Options) -> str:
    """Return why the embedded NATS server would refuse this server's connection, or "" if it would not or is unknown.

    Only nats-server knows all rules for users, hashed passwords, keys and certificates, so a trial server decides.
    """
    config = child_config(options)
    settings = {key: value for key, value in config.settings.items() if key.lower() in _ADMISSION_KEYS}
    admits_all = not settings and not options.client_tls.is_required
    if admits_all or has_key(config.settings, _REMOTE_ADMISSION_KEYS):
        return ""
    try:
        identity = security(options)
    except ConfigError:  # see `secrets_error`
        return ""

    trial = ChildConfig(
        LOOPBACK,
        PORT_RANDOM,
        user=config.user,
        password=config.password,
        token=config.token,
        settings={**settings, "ocsp": False},
    )
    with ExitStack() as stack:
        child = EarlyChild(trial, binary.find(options.nats_server_binary))
        stack.callback(child.directory.remove)
        stack.callback(spawn.release, child.spawned.guard_handle)
        stack.callback(stack.enter_context(child.spawned.process).kill)
        port = child.wait_for_port()
        refusal = asyncio.run(_refusal(Address(LOOPBACK, port, tls_name=config.connect_host), identity)) if port else ""
    return refusal and f"the embedded NATS server would refuse this server's connection ({refusal}): {_LOGIN_ADVICE}"


async def _refusal(address: Address, identity: Security) -> str:
    try:
        connection = await dial(address, "configuration check", identity)
    except DialError as error:
        return "" if "timeout" in str(error).lower() else str(error)  # a busy machine proves nothing
    await connection.close()
    return ""
