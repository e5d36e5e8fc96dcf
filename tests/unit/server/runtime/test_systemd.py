"""Notifications to systemd, with a real socket in place of the service manager."""

import os
import re
import secrets
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.runtime.systemd import VARIABLES, Notifier
from tests.support.clocks.moved_loop import MovedLoop

pytestmark = pytest.mark.linux

ROOT = Path(__file__).parents[4]
PID = 4711

OUT_OF_DESCRIPTORS = """
import os, resource
from server.runtime.systemd import Notifier
notifier = Notifier.from_environment(os.environ, None)
resource.setrlimit(resource.RLIMIT_NOFILE, (64, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
try:
    while True:
        os.dup(0)
except OSError:
    notifier.watchdog()
"""


class Manager:
    """A fake service manager that records notifications."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(f"\0{address[1:]}" if address.startswith("@") else address)
        self._socket.setblocking(False)

    def told(self) -> list[str]:
        """Return the datagrams received since the last call."""
        found = []
        while True:
            try:
                found.append(self._socket.recv(65536).decode())
            except BlockingIOError:
                return found

    def close(self) -> None:
        self._socket.close()


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[Manager]:
    manager = Manager(str(tmp_path / "notify"))
    yield manager
    manager.close()


@pytest.fixture
def loop() -> MovedLoop:
    return MovedLoop()


@pytest.fixture
def notifier(manager: Manager, loop: MovedLoop) -> Iterator[Notifier]:
    """A notifier for `manager`, with a watchdog timeout of 3 seconds."""
    notifier = Notifier.from_environment({"NOTIFY_SOCKET": manager.address, "WATCHDOG_USEC": "3000000"}, loop)
    yield notifier
    notifier.close()


def test_each_notification_is_one_datagram(manager: Manager, notifier: Notifier) -> None:
    notifier.ready()
    notifier.watchdog()
    notifier.stopping()
    assert manager.told() == ["READY=1", "WATCHDOG=1", "STOPPING=1"]


def test_reload_notification_has_the_monotonic_time(manager: Manager, notifier: Notifier) -> None:
    notifier.reloading()
    notifier.reloading()
    times = []
    for told in manager.told():
        found = re.fullmatch(r"RELOADING=1\nMONOTONIC_USEC=([0-9]+)", told)
        assert found
        times.append(int(found[1]))
    assert 0 < times[0] <= times[1]


@pytest.mark.skipif(sys.platform != "linux", reason="abstract names are Linux's")
def test_abstract_socket_address_is_supported() -> None:
    manager = Manager(f"@streaming-test-{secrets.token_hex(8)}")
    notifier = Notifier.from_environment({"NOTIFY_SOCKET": manager.address}, None)
    notifier.ready()
    assert manager.told() == ["READY=1"]
    notifier.close()
    manager.close()


@pytest.mark.parametrize(
    "environ",
    [
        {},
        {"NOTIFY_SOCKET": ""},
        {"NOTIFY_SOCKET": "relative/path"},
        {"NOTIFY_SOCKET": "vsock:2:7"},
        {"NOTIFY_SOCKET": "/no/such/folder/notify"},
        {"NOTIFY_SOCKET": f"/{'x' * 300}"},
        {"NOTIFY_SOCKET": "@"},
    ],
)
def test_notifications_without_a_usable_socket_do_nothing(
    environ: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    notifier = Notifier.from_environment(environ, None)
    notifier.ready()
    notifier.reloading()
    notifier.watchdog()
    notifier.stopping()
    notifier.close()
    notifier.close()
    notifier.watchdog()
    assert all(record.levelname != "ERROR" for record in caplog.records)


@pytest.mark.slow
def test_full_queue_drops_pings_but_no_state_change(manager: Manager) -> None:
    loop = MovedLoop()
    notifier = Notifier.from_environment({"NOTIFY_SOCKET": manager.address}, loop)
    for _ in range(100_000):
        notifier.watchdog()
    notifier.ready()
    loop.move(1.0)
    assert set(manager.told()) == {"WATCHDOG=1"}
    notifier.stopping()
    loop.move(1.0)
    assert manager.told() == ["READY=1", "STOPPING=1"]
    notifier.close()


def test_notifications_reach_a_restarted_service_manager(tmp_path: Path, manager: Manager, notifier: Notifier) -> None:
    manager.close()
    notifier.watchdog()
    Path(manager.address).unlink()
    notifier.watchdog()
    again = Manager(manager.address)
    notifier.watchdog()
    assert again.told() == ["WATCHDOG=1"]
    again.close()


def test_notifying_needs_no_free_file_descriptor(manager: Manager) -> None:
    done = subprocess.run(
        [sys.executable, "-c", OUT_OF_DESCRIPTORS],
        cwd=ROOT, env={**os.environ, "NOTIFY_SOCKET": manager.address}, check=False, timeout=60,
    )  # fmt: skip
    assert done.returncode == 0
    assert manager.told() == ["WATCHDOG=1"]


@pytest.mark.parametrize(
    ("variables", "interval_s"),
    [
        ({"WATCHDOG_USEC": "30000000"}, 15.0),
        ({"WATCHDOG_USEC": "1"}, 0.0000005),
        ({"WATCHDOG_USEC": "30000000", "WATCHDOG_PID": str(PID)}, 15.0),
        ({"WATCHDOG_USEC": "30000000", "WATCHDOG_PID": str(PID + 1)}, None),
        ({"WATCHDOG_USEC": "30000000", "WATCHDOG_PID": ""}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({"WATCHDOG_USEC": ""}, None),
        ({"WATCHDOG_USEC": "-5"}, None),
        ({"WATCHDOG_USEC": "5s"}, None),
        ({"WATCHDOG_USEC": "\u0665"}, None),
        ({"WATCHDOG_USEC": "9" * 5000}, None),
        ({"WATCHDOG_PID": str(PID)}, None),
        ({}, None),
    ],
)
def test_watchdog_interval_is_half_the_timeout_if_meant_for_this_process(
    variables: dict[str, str], interval_s: float | None, manager: Manager
) -> None:
    notifier = Notifier.from_environment({"NOTIFY_SOCKET": manager.address, **variables}, None, pid=PID)
    assert notifier.watchdog_interval_s == interval_s
    notifier.close()


def test_watchdog_is_disabled_without_a_socket() -> None:
    notifier = Notifier.from_environment({"WATCHDOG_USEC": "30000000"}, None)
    assert notifier.watchdog_interval_s is None


def test_watchdog_pid_is_compared_with_the_own_pid_by_default(manager: Manager) -> None:
    environ = {"NOTIFY_SOCKET": manager.address, "WATCHDOG_USEC": "3000000", "WATCHDOG_PID": str(os.getpid())}
    notifier = Notifier.from_environment(environ, None)
    assert notifier.watchdog_interval_s == 1.5
    notifier.close()


def test_variables_that_children_must_not_inherit_are_listed() -> None:
    """A child process with these variables could notify systemd as if it were this server."""
    assert set(VARIABLES) == {"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"}


def test_watchdog_pings_at_each_interval_until_stopped(manager: Manager, notifier: Notifier, loop: MovedLoop) -> None:
    notifier.start_watchdog(lambda: True)
    assert manager.told() == ["WATCHDOG=1"]
    loop.move(1.4)
    assert manager.told() == []
    loop.move(3.2)
    assert manager.told() == ["WATCHDOG=1"] * 3
    notifier.stop_watchdog()
    notifier.stop_watchdog()
    loop.move(10)
    assert manager.told() == []
    assert loop.timers() == []


def test_watchdog_does_not_ping_while_unhealthy(
    manager: Manager, notifier: Notifier, loop: MovedLoop, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    healthy = [True]
    notifier.start_watchdog(lambda: healthy[0])
    manager.told()
    healthy[0] = False
    loop.move(6)
    assert manager.told() == []
    healthy[0] = True
    loop.move(3)
    assert manager.told() == ["WATCHDOG=1"] * 2
    notifier.stop_watchdog()
    assert [(record.levelname, record.message.partition(":")[0]) for record in caplog.records] == [
        ("ERROR", "not healthy"),
        ("INFO", "healthy again"),
    ]


def test_watchdog_continues_after_an_exception_in_the_health_check(
    manager: Manager, notifier: Notifier, loop: MovedLoop
) -> None:
    answers: list[bool | Exception] = [True, ZeroDivisionError("bug"), True]

    def look() -> bool:
        answer = answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    notifier.start_watchdog(look)
    loop.move(3)
    notifier.stop_watchdog()
    assert manager.told() == ["WATCHDOG=1"] * 2
    assert [type(error["exception"]) for error in loop.errors] == [ZeroDivisionError]


def test_watchdog_without_interval_does_nothing() -> None:
    loop = MovedLoop()
    notifier = Notifier.from_environment({}, loop)
    notifier.start_watchdog(lambda: True)
    assert loop.timers() == []
    notifier.stop_watchdog()
