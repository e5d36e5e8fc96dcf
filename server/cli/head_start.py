"""Opens the ports before the options are validated, if the command line is simple enough to be known valid (O610).

Importing pydantic and building the models is slow, and clients that connect right after launch would be refused. The
options that test suites and scripts typically pass are simple enough to configure the NATS server without pydantic.
With any other option, such as a configuration file or credentials, the ports open after validation.
"""

import asyncio
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from server.config.grammar import PlainValue
from server.config.nats_urls import ANY_HOST, DEFAULT_PORT, PORT_RANDOM
from server.config.option_table import (
    BY_TARGET,
    LISTEN_TARGET,
    NATS_DEBUG_AND_TRACE_TARGET,
    ROUTES_TARGET,
    STAN_DEBUG_AND_TRACE_TARGET,
)
from server.errors import ConfigError, ServerError
from server.monitoring.http.listener import MonitoringPort
from server.nats.address import Address, parse
from server.nats.embedded import binary
from server.nats.embedded.command import PORT_OFF, ChildConfig
from server.nats.lobby import Lobby
from server.node.listeners import HOLD_MAX_S, Listeners
from server.runtime import systemd
from server.runtime.loop_timing import TimedSelector

from . import typed_values
from .flag_table import BY_NAME
from .flags import FlagValue

_SWITCHES: Final = ("stan_debug", "stan_trace", STAN_DEBUG_AND_TRACE_TARGET, "logtime")
_NATS_SWITCHES: Final = ("nats_debug", "nats_trace", NATS_DEBUG_AND_TRACE_TARGET)
_PATHS: Final = ("dir", "log_file")
_NUMBERS: Final = (
    "port", "http_port", "hb_interval_ns", "hb_timeout_ns", "hb_fail_count",
    *(f"limits.max_{name}" for name in ("channels", "subs", "msgs", "age_ns", "inactivity_ns", "deliveries")),
)  # fmt: skip
_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")
_HOST: Final = re.compile(r"[A-Za-z0-9.:-]+")
_LOCAL_URL: Final = re.compile(r"nats://(localhost|127\.0\.0\.1):[0-9]+")
"""Matches the external NATS URLs to which the server may connect before validation: loopback, without credentials.

This early connection does not wait to learn whether NATS requires TLS, so it must not send credentials.
"""

_PRIVATE_VARIABLES: Final = ("NATS_STREAMING_ENCRYPTION_", *systemd.VARIABLES)
"""Name prefixes of the environment variables that the embedded NATS server must not inherit (O572).

They are removed only later in startup, so the NATS server is not started early if one of them is set.
"""


@dataclass(frozen=True, slots=True)
class Plan:
    """The ports to open before the options are validated. `http_port` is the public monitoring port, or 0 for none."""

    cluster_id: str
    child: ChildConfig
    http_port: int
    external: Address | None
    """The external NATS server to connect to instead of starting the embedded one, or None."""


@dataclass(frozen=True, slots=True)
class HeadStart:
    """The event loop of the process, and the listening ports if they were opened before the options were validated."""

    runner: asyncio.Runner
    loop_timing: TimedSelector
    listeners: Listeners | None


@contextmanager
def begin(given: Mapping[str, FlagValue], environ: Mapping[str, str]) -> Iterator[HeadStart]:
    """Create the event loop, and open the ports before option validation if the command line is simple enough.

    On exit, the ports are closed unless a server has taken them over.
    """
    loop_timing = TimedSelector()
    runner = asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(loop_timing))
    listeners = None
    try:
        if not sys.flags.optimize and (planned := plan(given, environ)):
            with suppress(ServerError, OSError):  # the regular start fails in the same way, and can log it
                listeners = runner.run(_open(planned, environ))
        yield HeadStart(runner, loop_timing, listeners)
    finally:
        if listeners is not None:
            runner.run(listeners.stop())
        runner.close()


def plan(given: Mapping[str, FlagValue], environ: Mapping[str, str]) -> Plan | None:
    """Return the ports that the validated options would open, or None if that cannot be known without validation."""
    values = {BY_NAME[name].target: value for name, value in given.items()}
    if not all(_is_simple(target, value) for target, value in values.items()):
        return None
    if any(name.startswith(_PRIVATE_VARIABLES) for name in environ):
        return None
    try:
        typed_values.check(values)
        urls = values.get("nats_urls")
        external = parse(str(urls[0])) if isinstance(urls, tuple) else None
        settings = _route_settings(values)
    except ConfigError:
        return None
    if str(values.get("store")).upper() == "FILE" and (settings or not values.get("dir")):  # see `opens_early`
        return None
    port = values.get("port") or DEFAULT_PORT
    http_port = values.get("http_port", PORT_OFF)
    assert isinstance(port, int)
    assert isinstance(http_port, int)
    cluster_id = str(values.get("cluster_id", BY_NAME["cluster_id"].default))
    child = ChildConfig(
        host=str(values.get("host", ANY_HOST)),
        port=port,
        http_port=PORT_RANDOM if http_port else PORT_OFF,
        debug=bool(values.get(NATS_DEBUG_AND_TRACE_TARGET, values.get("nats_debug"))),
        trace=bool(values.get(NATS_DEBUG_AND_TRACE_TARGET, values.get("nats_trace"))),
        cluster_name="" if settings else cluster_id,
        settings=settings,
    )
    return Plan(cluster_id, child, http_port, external)


def _route_settings(values: Mapping[str, FlagValue]) -> dict[str, PlainValue]:
    if values.keys().isdisjoint((LISTEN_TARGET, ROUTES_TARGET)):
        return {}
    from .nats_settings import settings_of  # noqa: PLC0415  other command lines need not wait for it

    return settings_of({}, values)[0]


def _is_simple(target: str, value: FlagValue) -> bool:
    """Return whether the ports can open before this setting is validated: `value` is valid and its effect is known."""
    if target in _NUMBERS:
        return isinstance(value, int) and value in (BY_TARGET[target].valid or ())
    if target in ("cluster_id", "host"):
        return (_HOST if target == "host" else _NAME).fullmatch(str(value)) is not None
    if target in ("nats_urls", LISTEN_TARGET, ROUTES_TARGET):
        return _LOCAL_URL.fullmatch(",".join(map(str, value)) if isinstance(value, tuple) else str(value)) is not None
    if target == "store":
        return str(value).upper() in ("MEMORY", "FILE")
    return target in _SWITCHES + _NATS_SWITCHES + _PATHS


async def _open(planned: Plan, environ: Mapping[str, str]) -> Listeners | None:
    """Open the monitoring port and start or connect to the NATS server, before the options are validated.

    Returns None if the external NATS server is unreachable, requires credentials or TLS, or lacks header support.
    """
    nats = planned.external or binary.find(environ.get(binary.VARIABLE))
    monitoring = await MonitoringPort.bind(planned.child.host, planned.http_port, None) if planned.http_port else None
    lobby = Lobby(planned.cluster_id, holds_publishes=not (planned.external or planned.child.settings))
    listeners = Listeners(lobby, monitoring)
    if isinstance(nats, Address):
        listeners.use_external(nats)
        await listeners.opened(HOLD_MAX_S)
        if not lobby.is_open:
            await listeners.stop()
            return None
    else:
        listeners.start_child(planned.child, nats)
        await listeners.opened()
    return listeners
