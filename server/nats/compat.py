"""Makes asyncio-nats-client run on current Python versions, and checks that the supported version is installed.

The library passes `loop=` to asyncio functions that lost this parameter in Python 3.10. Its client module therefore
gets a proxy for `asyncio`, which forwards everything and drops `loop=`. The real asyncio module is not modified. The
library is used only to establish a connection (TCP and TLS). This module lists the private names that are needed for
that.
"""

import asyncio
import inspect
from collections.abc import Callable
from ipaddress import ip_address
from types import ModuleType
from typing import Any, Final

from server.errors import SelfCheckError

ALLOWED_VERSION: Final = "0.11.5"
"""The only version of the library that is tested, and its final one. It must match the pin in pyproject.toml."""

LOOP_FUNCTIONS: Final = ("Queue", "open_connection", "sleep", "wait_for")
"""Names in asyncio to which the library passes `loop=`, although they do not accept it since Python 3.10."""

OVERRIDDEN_METHODS: Final = (
    "_connect_command",
    "_flusher",
    "_ping_interval",
    "_process_info",
    "_read_loop",
    "_select_next_server",
)
"""Methods of the library's Client that `dial.py` overrides. If one were renamed, the override would have no effect."""

READ_ATTRIBUTES: Final = ("_bare_io_writer", "_io_reader", "_io_writer", "_server_info", "options")
"""Attributes that the library's `Client.__init__` must set, because `dial.py` reads them."""

NEXT_ADDRESS_S: Final = 0.25
"""Seconds before a host's next IP address is dialled in parallel, so that a dead one cannot use up the timeout."""

PROXY_NAME: Final = "asyncio without loop parameters"


class ClosingReaderProtocol(asyncio.StreamReaderProtocol):
    """A stream protocol that closes its transport at the end of the input.

    The base class asks to keep it open unless `connection_made` has seen TLS, but `start_tls` and `set_protocol` do not
    call that. TLS cannot stay half open, so asyncio would log a warning.
    """

    def eof_received(self) -> bool:
        super().eof_received()
        return False


def install(client_module: ModuleType) -> None:
    """Replace `asyncio` in `client_module` (`nats.aio.client`) with the proxy. Idempotent.

    Raises SelfCheckError, and changes nothing, if the module is not the supported version of the library.
    """
    current = getattr(client_module, "asyncio", None)
    if isinstance(current, ModuleType) and current.__name__ == PROXY_NAME:
        return
    check(client_module)
    client_module.asyncio = proxy()  # type: ignore[attr-defined]  # deliberate monkey patch


def check(client_module: ModuleType) -> None:
    """Raise SelfCheckError unless the library has the allowed version and every private name that this server uses."""
    version = getattr(client_module, "__version__", None)
    if version != ALLOWED_VERSION:
        raise SelfCheckError(f"asyncio-nats-client {version} is installed; allowed: exactly {ALLOWED_VERSION}")
    names = vars(client_module)
    missing = [name for name in ("asyncio", "Client") if name not in names]
    if not missing:
        methods = vars(names["Client"])
        missing = [name for name in OVERRIDDEN_METHODS if name not in methods]
        missing += [name for name in READ_ATTRIBUTES if name not in methods["__init__"].__code__.co_names]
    if missing:
        raise SelfCheckError(
            f"asyncio-nats-client {version} lacks {', '.join(missing)}; "
            f"allowed: an unmodified asyncio-nats-client {ALLOWED_VERSION}"
        )


def proxy() -> ModuleType:
    """Return a module that behaves like asyncio, except that `LOOP_FUNCTIONS` accept and ignore `loop=`."""
    module = ModuleType(PROXY_NAME)
    for name in LOOP_FUNCTIONS:
        function = _open_connection if name == "open_connection" else getattr(asyncio, name)
        setattr(module, name, _without_loop(function))
    module.__dict__["StreamReaderProtocol"] = ClosingReaderProtocol
    # asyncio.iscoroutinefunction is deprecated, and Python 3.16 removes it.
    module.__dict__["iscoroutinefunction"] = inspect.iscoroutinefunction
    module.__dict__["__getattr__"] = lambda name: getattr(asyncio, name)
    return module


async def _open_connection(host: str, port: int, **options: Any) -> Any:
    try:
        ip_address(host)
    except ValueError:  # only a name can have several addresses
        options["happy_eyeballs_delay"] = NEXT_ADDRESS_S
    return await asyncio.open_connection(host, port, **options)


def _without_loop(function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, loop: object = None, **options: Any) -> Any:  # noqa: ARG001  `loop` is discarded
        return function(*args, **options)

    return call
