"""The patches that let asyncio-nats-client run on current Python versions, and their self-check."""

import asyncio
import inspect
from types import ModuleType

import nats.aio.client
import pytest

from server.errors import SelfCheckError
from server.nats import compat


def copy_of_library() -> ModuleType:
    """Return a copy of the library's client module, which a test may modify."""
    module = ModuleType("copy")
    module.__dict__.update(vars(nats.aio.client))
    module.asyncio = asyncio
    return module


def client_with(**changes: object) -> type:
    """A class like the library's Client with some members replaced; None removes one."""
    members = dict(vars(nats.aio.client.Client)) | changes
    return type("Client", (), {name: member for name, member in members.items() if member is not None})


def test_installed_library_passes_the_check() -> None:
    compat.check(nats.aio.client)


def test_other_library_version_is_refused() -> None:
    module = copy_of_library()
    module.__version__ = "0.12.0"
    with pytest.raises(SelfCheckError, match=r"0\.12\.0 is installed; allowed: exactly 0\.11\.5"):
        compat.install(module)
    assert module.asyncio is asyncio


@pytest.mark.parametrize("name", compat.OVERRIDDEN_METHODS)
def test_self_check_fails_if_the_library_lacks_an_overridden_method(name: str) -> None:
    module = copy_of_library()
    module.Client = client_with(**{name: None})
    with pytest.raises(SelfCheckError, match=f"lacks {name};"):
        compat.check(module)


@pytest.mark.parametrize("name", compat.READ_ATTRIBUTES)
def test_self_check_fails_if_the_library_lacks_a_used_attribute(name: str) -> None:
    module = copy_of_library()
    others = [other for other in compat.READ_ATTRIBUTES if other != name]
    namespace: dict[str, object] = {}
    exec("def __init__(self):\n" + "".join(f"    self.{other} = None\n" for other in others), namespace)
    module.Client = client_with(__init__=namespace["__init__"])
    with pytest.raises(SelfCheckError, match=f"lacks {name};"):
        compat.check(module)


@pytest.mark.parametrize("name", ["asyncio", "Client"])
def test_self_check_fails_if_the_library_lacks_a_module_member(name: str) -> None:
    module = copy_of_library()
    delattr(module, name)
    with pytest.raises(SelfCheckError, match=f"lacks {name};"):
        compat.install(module)


def test_install_is_idempotent_and_leaves_asyncio_alone() -> None:
    module = copy_of_library()
    before = dict(vars(asyncio))
    compat.install(module)
    first = module.asyncio
    compat.install(module)
    assert module.asyncio is first
    assert first is not asyncio
    assert dict(vars(asyncio)) == before


@pytest.mark.parametrize("name", compat.LOOP_FUNCTIONS)
def test_asyncio_no_longer_accepts_a_loop_argument(name: str) -> None:
    """The NATS client library still passes `loop`, so our compatibility wrapper around asyncio must drop it."""
    assert "loop" not in inspect.signature(getattr(asyncio, name)).parameters


@pytest.mark.asyncio
async def test_queue_ignores_the_loop_argument() -> None:
    queue = compat.proxy().Queue(maxsize=3, loop=asyncio.get_running_loop())
    assert queue.maxsize == 3


@pytest.mark.asyncio
async def test_sleep_ignores_the_loop_argument() -> None:
    assert await compat.proxy().sleep(0, "result", loop=asyncio.get_running_loop()) == "result"


@pytest.mark.asyncio
async def test_wait_for_ignores_the_loop_argument() -> None:
    assert await compat.proxy().wait_for(asyncio.sleep(0, 7), 5, loop=asyncio.get_running_loop()) == 7


@pytest.mark.asyncio
async def test_open_connection_ignores_the_loop_argument() -> None:

    async def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"hello\n")
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        reader, writer = await compat.proxy().open_connection(
            "127.0.0.1", port, loop=asyncio.get_running_loop(), limit=4096
        )
        assert await reader.readline() == b"hello\n"
        writer.close()
        await writer.wait_closed()


def test_asyncio_wrapper_provides_iscoroutinefunction_if_asyncio_lacks_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """The NATS client library calls this function on each connect, and Python 3.16 removes it."""
    monkeypatch.delattr(asyncio, "iscoroutinefunction", raising=False)
    assert compat.proxy().iscoroutinefunction(asyncio.sleep)
    assert not compat.proxy().iscoroutinefunction(print)


def test_other_attributes_are_forwarded_to_asyncio() -> None:
    proxy = compat.proxy()
    assert proxy.CancelledError is asyncio.CancelledError
    assert proxy.Future is asyncio.Future
    with pytest.raises(AttributeError):
        _ = proxy.no_such_member
