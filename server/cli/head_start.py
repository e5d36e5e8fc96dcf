"""Opens the ports of a `Plan` before the event loop exists, and before the options are validated (O610, O1420).

Clients that connect right after launch are refused until then, so every import of this module delays them. It and the
modules that it uses avoid asyncio, logging, dataclasses and the option table. The steps are those of `Listeners`, in
the same order and through the same functions, but they block. `event_loop` then passes the results to `Listeners`.
"""

import socket
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

from server.errors import ServerError
from server.monitoring.http import binding
from server.nats.embedded import binary
from server.nats.embedded.starting import EarlyChild
from server.nats.greeting import STEP_TIMEOUT_S, EarlyConnection, Greeting

from .start_plan import Plan

EXTERNAL_TIMEOUT_S: Final = 1.0
"""How long an external NATS server may take to confirm the lobby's subscription, before the regular start is used."""


class OpenPorts(NamedTuple):
    """What `open_ports` has opened. `child` is None with an external NATS server."""

    plan: Plan
    monitoring: socket.socket | None
    child: EarlyChild | None
    lobby: EarlyConnection | None
    """The lobby's connection, or None if the embedded NATS server has failed or is still starting."""


def open_ports(plan: Plan, environ: Mapping[str, str]) -> OpenPorts | None:
    """Bind the monitoring port, start or connect to the NATS server, subscribe the lobby, and listen for monitoring.

    Return None, with nothing left open, if a step before the start of nats-server fails, or if the external NATS server
    is unreachable, requires credentials or TLS, or lacks header support. The regular start then handles or logs that.
    """
    child = None
    monitoring = None
    try:
        with ExitStack() as on_failure:
            greeting = Greeting(plan.cluster_id, holds_publishes=plan.holds_publishes)
            if plan.http_port:
                monitoring = binding.bind(plan.child.host, plan.http_port)
                on_failure.callback(monitoring.close)
            if plan.external:
                lobby: EarlyConnection | None = greeting.confirm(*plan.external, EXTERNAL_TIMEOUT_S)
            else:
                child = EarlyChild(plan.child, binary.find(environ.get(binary.VARIABLE)))
                lobby = _subscribe(child, greeting, plan.child.connect_host)
            on_failure.pop_all()
    except ServerError, OSError:
        return None

    if monitoring is not None and lobby is not None:
        with suppress(OSError):  # `Listeners` retries, and raises the error
            monitoring.listen(binding.BACKLOG)
    return OpenPorts(plan, monitoring, child, lobby)


def _subscribe(child: EarlyChild, greeting: Greeting, host: str) -> EarlyConnection | None:
    """Connect the lobby as soon as `child` listens. Return None if that fails, which its supervisor then handles."""
    with suppress(OSError):
        if port := child.wait_for_port():
            return greeting.confirm(host, port, STEP_TIMEOUT_S)
    return None
