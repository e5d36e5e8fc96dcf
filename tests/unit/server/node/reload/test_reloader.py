"""Which changes a reload applies, and what it reports to systemd. See also tests/integration/process/test_reload.py."""

import asyncio
import queue
import socket
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import Evaluation, Options, StoreLimits
from server.errors import OptionError
from server.node.nats_access import NatsAccess
from server.node.reload.reloader import STOPPING, Reloader, plan
from server.node.shutdown import Shutdown
from server.protocol.local_socket import ReloadResult
from server.runtime.notifications import Notifications

DEADLINE_S = 20


@pytest.mark.spec("O227")
@pytest.mark.asyncio
@pytest.mark.linux
async def test_reload_notifies_systemd_only_while_the_server_is_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    reloads: asyncio.Queue[None] = asyncio.Queue()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        notifications = Notifications(loop, ports_file_dir="", is_healthy=lambda: True)
        reloader = Reloader(
            lambda: Evaluation(Options(), ()),
            Options(),
            NatsAccess(Options(), Shutdown(loop, Options())),
            notifications,
            SimpleNamespace(check_reload=lambda _plan: None, apply_reload=lambda _plan: reloads.put_nowait(None)),
        )

        async def told_by(act: Callable[[], None]) -> list[str]:
            """Return the notifications that the service manager gets from `act` and a subsequent reload."""
            act()
            reloader.request()
            async with asyncio.timeout(DEADLINE_S):
                await reloads.get()
            await reloader.stop()
            found = []
            while True:
                try:
                    found.append(manager.recv(4096).decode().partition("\n")[0])
                except BlockingIOError:
                    return found

        assert await told_by(notifications.starting) == []
        assert await told_by(notifications.ready) == ["READY=1", "RELOADING=1", "READY=1"]
        assert await told_by(notifications.stopping) == ["STOPPING=1"]
        notifications.close()


class PausedReads:
    """A reloader whose reads of the configuration wait for the test, which supplies an error message or ""."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.begun: asyncio.Queue[None] = asyncio.Queue()
        self.errors: queue.Queue[str] = queue.Queue()
        nats = NatsAccess(Options(), Shutdown(self._loop, Options()))
        notifications = Notifications(self._loop, ports_file_dir="", is_healthy=lambda: True)
        self.reloader = Reloader(self._read, Options(), nats, notifications)

    def _read(self) -> Evaluation:
        self._loop.call_soon_threadsafe(self.begun.put_nowait, None)
        if error := self.errors.get(timeout=DEADLINE_S):
            raise OptionError(error, option="--config")
        return Evaluation(Options(), ())


@pytest.mark.spec("O1235")
@pytest.mark.asyncio
async def test_each_caller_gets_the_result_of_a_reload_that_began_after_its_call() -> None:
    reads = PausedReads()
    async with asyncio.timeout(DEADLINE_S):
        first = asyncio.create_task(reads.reloader.reload())
        await reads.begun.get()
        abandoned, second = (asyncio.create_task(reads.reloader.reload()) for _ in range(2))
        await asyncio.sleep(0)
        abandoned.cancel()

        reads.errors.put("")
        reads.errors.put("a brace is missing")
        assert await first == ReloadResult()
        assert await second == ReloadResult(errors=("no setting has changed: a brace is missing",))


@pytest.mark.spec("O1235")
@pytest.mark.asyncio
async def test_shutdown_fails_a_reload_that_has_not_finished() -> None:
    reads = PausedReads()
    async with asyncio.timeout(DEADLINE_S):
        caller = asyncio.create_task(reads.reloader.reload())
        await reads.begun.get()
        await reads.reloader.stop()
        reads.errors.put("")
        assert await caller == STOPPING


def options(**fields: object) -> Options:
    return Options.model_validate(fields)


def test_reload_with_equal_options_changes_nothing() -> None:
    steps = plan(options(), options())
    assert (steps.changes_levels, steps.changes_limits, steps.changes_child, tuple(steps.ignored)) == (
        False,
        False,
        False,
        (),
    )
    assert steps.options == options()


@pytest.mark.spec("O227")
@pytest.mark.parametrize(
    ("field", "value", "parts"),
    [
        ("stan_debug", True, (True, False, False)),
        ("stan_trace", True, (True, False, False)),
        ("nats_debug", True, (True, False, True)),
        ("nats_trace", True, (True, False, True)),
        ("limits", StoreLimits(max_msgs=5), (False, True, False)),
        ("nats_settings", {"max_connections": 5000}, (False, False, True)),
        ("nats_settings", {"cluster": {"port": 1}}, (False, False, True)),
    ],
)
def test_reload_applies_log_levels_limits_and_nats_settings(
    field: str, value: object, parts: tuple[bool, bool, bool]
) -> None:
    new = options(**{field: value})
    steps = plan(options(), new)
    assert (steps.changes_levels, steps.changes_limits, steps.changes_child) == parts
    assert steps.options == new
    assert tuple(steps.ignored) == ()


@pytest.mark.parametrize(
    ("fields", "name"),
    [
        ({"port": 5}, "port"),
        ({"cluster_id": "x"}, "cluster_id"),
        ({"hb_interval_ns": 5}, "hb_interval"),
        ({"log_file": "x"}, "log_file"),
        ({"store": "FILE", "dir": "d"}, "store"),
    ],
)
def test_settings_that_need_a_restart_are_reported_and_left_unchanged(fields: dict[str, object], name: str) -> None:
    steps = plan(options(), options(**fields, stan_debug=True))
    assert name in steps.ignored
    assert steps.options == options(stan_debug=True)


@pytest.mark.spec("O227")
@pytest.mark.parametrize(
    ("old", "new"),
    [({}, {"max_payload": 5000}), ({"max_payload": 5000}, {}), ({"max_payload": 5000}, {"max_payload": 6000})],
)
def test_max_payload_needs_a_restart_but_other_nats_settings_apply(old: dict[str, int], new: dict[str, int]) -> None:
    steps = plan(options(nats_settings=old), options(nats_settings=new | {"max_connections": 9}))
    assert steps.ignored == {"max_payload": new.get("max_payload")}
    assert steps.options.nats_settings == old | {"max_connections": 9}


@pytest.mark.spec("O227", "O467")
def test_reload_cannot_change_the_channel_list_of_a_partitioned_server() -> None:
    """The list was announced to the other servers at startup. The limits can still change."""
    entries = {"foo": ChannelLimits()}
    old = options(partitioning=True, limits=StoreLimits(channels=entries))
    other_limits = options(partitioning=True, limits=StoreLimits(channels={"foo": ChannelLimits(max_msgs=5)}))
    steps = plan(old, other_limits)
    assert (steps.options, steps.changes_limits, tuple(steps.ignored)) == (other_limits, True, ())
    steps = plan(old, options(partitioning=True, limits=StoreLimits(channels={**entries, "bar": ChannelLimits()})))
    assert (steps.options, steps.changes_limits, tuple(steps.ignored)) == (old, False, ("store_limits",))


@pytest.mark.spec("O227")
def test_nats_settings_are_not_reloaded_with_an_external_nats_server() -> None:
    """Not even the credentials with which this server connects are reloaded."""
    external = {"nats_urls": ("nats://h:1",)}
    steps = plan(options(**external), options(**external, user="u", nats_settings={"max_payload": 5000}))
    assert not steps.changes_child
    assert tuple(steps.ignored) == ("user",)
