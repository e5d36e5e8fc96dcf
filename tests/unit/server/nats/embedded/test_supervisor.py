"""Supervision of the embedded NATS server (the child), with the real nats-server and with faulty programs."""

import asyncio
import itertools
import os
import re
import shlex
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from ctypes.util import find_library
from pathlib import Path

import pytest
import pytest_asyncio

from server.errors import ChildError, ChildStartError
from server.nats.address import Login, parse
from server.nats.dial import DialError, Security, dial
from server.nats.embedded import supervisor
from server.nats.embedded.binary import find
from server.nats.embedded.command import ChildConfig
from server.nats.embedded.starting import keep_private, write_private
from server.nats.embedded.supervisor import (
    DELAY_MAX_NS,
    DELAY_MIN_NS,
    QUICK_FAILURES_MAX,
    STABLE_NS,
    Backoff,
    Supervisor,
)
from tests.support.clocks.steady_loop import steady_loop
from tests.support.network.ports import HOST, is_served, wait_served
from tests.support.network.raw_nats import RawNats
from tests.unit.server.nats.harness import Changes

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[5]
CONFIG = ChildConfig(host=HOST, port=-1, http_port=-1)


class Watched:
    """A supervisor, and a record of its callbacks."""

    def __init__(self, config: ChildConfig, program: Path | None = None) -> None:
        self.lines: list[tuple[str, str]] = []
        self.exits: list[str] = []
        self.fatal: list[ChildError] = []
        self._changes = Changes()
        self.supervisor = Supervisor(config, program or find(), self)

    def child_logged(self, level: str, text: str) -> None:
        self._record(self.lines, (level, text))

    def child_exited(self, text: str) -> None:
        self._record(self.exits, text)

    def child_failed(self, error: ChildError) -> None:
        self._record(self.fatal, error)

    async def until(self, condition: Callable[[], object]) -> None:
        """Return when `condition` is true; raises TimeoutError."""
        await self._changes.until(condition)

    def _record(self, events: list, event: object) -> None:
        events.append(event)
        self._changes.tell()


def script(path: Path, text: str) -> Path:
    """An executable shell script."""
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


@pytest.fixture(autouse=True)
def private_temp(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A separate temporary directory, so that tests can check that the child's files are removed."""
    folder = tmp_path / "temp"
    folder.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    return folder


@pytest_asyncio.fixture
async def watched() -> AsyncIterator[Watched]:
    """A running child with `CONFIG`."""
    started = Watched(CONFIG)
    await started.supervisor.start()
    yield started
    await started.supervisor.stop()


@pytest.mark.spec("O110", "O111")
@pytest.mark.asyncio
async def test_start_serves_clients_and_stop_cleans_up(private_temp: Path) -> None:
    watched = Watched(ChildConfig(host=HOST, port=-1, http_port=-1, settings={"server_name": "n1"}))
    child = watched.supervisor
    await child.start()
    statistics = child.statistics()
    assert statistics.is_running
    assert statistics.starts == 1
    assert child.url == f"nats://{HOST}:{child.port}"
    assert is_served(child.http_port)
    async with await RawNats.connect(child.url) as client:
        assert client.server_info["server_name"] == "n1"
    await child.stop()
    await child.stop()
    assert not is_served(child.port)
    assert not child.statistics().is_running
    assert ("INF", "Server is ready") in watched.lines
    assert watched.exits == []
    assert list(private_temp.iterdir()) == []


@pytest.mark.spec("O115")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "config",
    [
        ChildConfig(host=HOST, port=-1, user='ü"x', password="a$b\\c#{}\n\t\x01 'q\""),
        ChildConfig(host=HOST, port=-1, token='$HOME\\"'),
    ],
)
async def test_credentials_reach_the_child_but_no_command_line_or_leftover_file(
    config: ChildConfig, private_temp: Path
) -> None:
    watched = Watched(config)
    await watched.supervisor.start()
    try:
        login = Login(token=config.token) if config.token else Login(user=config.user, password=config.password)
        address = parse(watched.supervisor.url)
        await (await dial(address, "n", Security(login=login))).close()
        with pytest.raises(DialError):
            await dial(address, "n", Security(login=Login(user=config.user, password=config.password + "x")))
        command_line = Path(f"/proc/{watched.supervisor.statistics().pid}/cmdline").read_text()
        assert (config.token or config.password) not in command_line
        assert not list(private_temp.rglob("*.conf"))
        (folder,) = private_temp.iterdir()
        assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    finally:
        await watched.supervisor.stop()


@pytest.mark.spec("O112")
def test_configuration_file_has_mode_0600_even_if_it_existed(tmp_path: Path) -> None:
    path = tmp_path / "c"
    path.write_text("old")
    path.chmod(0o666)
    write_private(path, "new")
    assert path.read_text() == "new"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.spec("O116", "O111")
@pytest.mark.asyncio
async def test_port_in_use_is_reported_with_host_and_port(private_temp: Path) -> None:
    with socket.socket() as taken:
        taken.bind((HOST, 0))
        taken.listen()
        port = taken.getsockname()[1]
        watched = Watched(ChildConfig(host=HOST, port=port))
        with pytest.raises(ChildStartError) as caught:
            await watched.supervisor.start()
    assert str(caught.value) == f"unable to start a NATS Server on {HOST}:{port}"
    assert any(level == "FTL" and str(port) in text and "in use" in text for level, text in watched.lines)
    assert list(private_temp.iterdir()) == []
    assert watched.fatal == []


@pytest.mark.asyncio
async def test_program_that_cannot_be_executed_is_reported(tmp_path: Path) -> None:
    broken = tmp_path / "broken"
    broken.write_bytes(b"\x7fELF nonsense")
    broken.chmod(0o755)
    watched = Watched(ChildConfig(host=HOST, port=-1), broken)
    with pytest.raises(ChildStartError):
        await watched.supervisor.start()
    assert watched.lines == [("FTL", f"cannot run {broken}: Exec format error")]
    assert watched.supervisor.statistics().last_exit == "exit status 127"


@pytest.mark.spec("O111")
@pytest.mark.asyncio
async def test_child_that_never_becomes_ready_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "READY_TIMEOUT_S", 0.5)
    monkeypatch.setattr(supervisor, "STOP_TIMEOUT_S", 0.1)
    stubborn = script(tmp_path / "stubborn", "trap '' TERM; echo waiting; while :; do read -r _ || sleep 1; done")
    watched = Watched(ChildConfig(host=HOST, port=4999), stubborn)
    steady_loop().is_clock_stopped = True  # until the child ignores SIGTERM
    starting = asyncio.create_task(watched.supervisor.start())
    await watched.until(lambda: watched.lines)
    steady_loop().is_clock_stopped = False
    with pytest.raises(ChildStartError):
        await starting
    assert watched.lines[0] == ("INF", "waiting")
    assert watched.supervisor.statistics().last_exit == "killed by SIGKILL"


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the timeouts, and make the child's CPU time grow with every reading, so that it appears busy."""
    readings = itertools.count()
    monkeypatch.setattr(supervisor, "cpu_s", lambda _pid: next(readings))
    monkeypatch.setattr(supervisor, "READY_TIMEOUT_S", 0.1)
    monkeypatch.setattr(supervisor, "STOP_TIMEOUT_S", 0.1)


def until_there(path: Path) -> str:
    """Return a shell command that runs until the file exists, to simulate a long recovery or save."""
    return f'while [ ! -e "{path}" ]; do sleep 0.01; done'


def is_awaited(line: tuple[str, str], doing: str) -> bool:
    """Return whether `line` reports waiting for a busy child. The duration varies with the machine's load."""
    return re.fullmatch(rf"nats-server {doing} after \d+ s, but is still busy: waiting", line[1]) is not None


@pytest.mark.spec("O111")
@pytest.mark.asyncio
async def test_start_waits_beyond_the_timeout_for_a_busy_nats_server(tmp_path: Path, busy: None) -> None:
    """With JetStream data to recover, the embedded NATS server may need minutes before it listens."""
    slow = script(tmp_path / "slow", f'{until_there(tmp_path / "go")}; exec "{find()}" "$@"')
    watched = Watched(ChildConfig(host=HOST, port=-1), slow)
    starting = asyncio.create_task(watched.supervisor.start())
    await watched.until(lambda: len(watched.lines) >= 2)
    assert is_awaited(watched.lines[1], "is not accepting clients")
    (tmp_path / "go").touch()
    assert await starting
    assert is_served(watched.supervisor.port)
    await watched.supervisor.stop()


@pytest.mark.spec("O234")
@pytest.mark.asyncio
async def test_cancelled_start_terminates_the_child_and_cleans_up(
    tmp_path: Path, private_temp: Path, busy: None
) -> None:
    watched = Watched(ChildConfig(host=HOST, port=-1), script(tmp_path / "slow", "echo recovering; exec sleep 600"))
    given_up = asyncio.get_running_loop().create_future()
    starting = asyncio.create_task(watched.supervisor.start(given_up))
    await watched.until(lambda: ("INF", "recovering") in watched.lines)
    given_up.set_result(0)
    assert not await starting
    assert watched.supervisor.statistics().last_exit == "killed by SIGTERM"
    assert list(private_temp.iterdir()) == []


@pytest.mark.spec("O234")
@pytest.mark.asyncio
async def test_stop_waits_beyond_the_timeout_for_a_busy_nats_server(tmp_path: Path, busy: None) -> None:
    """The embedded NATS server may need a long time to save its JetStream data."""
    ready = (
        """echo '{"nats": ["nats://127.0.0.1:1"]}' >"$(dirname "$2")/stand-in_$$.ports"; while :; do sleep 0.01; done"""
    )
    slow = script(tmp_path / "slow", f"trap '{until_there(tmp_path / 'saved')}; exit 0' TERM; {ready}")
    watched = Watched(ChildConfig(host=HOST, port=-1), slow)
    await watched.supervisor.start()
    watched.lines.clear()
    stopping = asyncio.create_task(watched.supervisor.stop())
    await watched.until(lambda: watched.lines)
    assert is_awaited(watched.lines[0], "has not exited")
    (tmp_path / "saved").touch()
    await stopping
    assert watched.supervisor.statistics().last_exit == "exit status 0"


@pytest.mark.spec("O118")
@pytest.mark.asyncio
async def test_killed_child_is_restarted_on_the_same_ports() -> None:
    watched = Watched(ChildConfig(host=HOST, port=-1, http_port=-1))
    child = watched.supervisor
    await child.start()
    try:
        before, ports = child.statistics(), (child.port, child.http_port)
        os.kill(before.pid, signal.SIGKILL)
        await watched.until(lambda: watched.exits)
        assert watched.exits == [
            (
                "nats-server exited unexpectedly: killed by SIGKILL. It is restarted automatically: "
                f"to free its port, stop nats-streaming-server (process {os.getpid()}) instead"
            )
        ]
        await watched.until(lambda: watched.lines.count(("INF", "Server is ready")) == 2)
        async with await RawNats.connect(child.url):
            after = child.statistics()
        assert (child.port, child.http_port) == ports
        assert after.pid != before.pid
        assert after.starts == 2
        assert after.last_exit == "killed by SIGKILL"
        assert watched.fatal == []
    finally:
        await child.stop()


@pytest.mark.spec("O118", "O1237")
@pytest.mark.asyncio
async def test_child_that_alone_gets_a_stop_signal_is_reported_and_restarted(watched: Watched) -> None:
    os.kill(watched.supervisor.statistics().pid, signal.SIGINT)
    await watched.until(lambda: watched.lines.count(("INF", "Server is ready")) == 2)
    (text,) = watched.exits
    assert text.startswith("nats-server exited unexpectedly: exit status 0. ")


@pytest.mark.spec("O1237")
@pytest.mark.asyncio
async def test_crash_during_a_shutdown_is_reported_without_a_restart() -> None:
    watched = Watched(ChildConfig(host=HOST, port=-1))
    stopping = asyncio.get_running_loop().create_future()
    await watched.supervisor.start(stopping)
    try:
        stopping.set_result(None)
        os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
        await watched.until(lambda: watched.exits)
        assert watched.exits == ["nats-server exited during the shutdown: killed by SIGKILL"]
    finally:
        await watched.supervisor.stop()


@pytest.mark.asyncio
async def test_repeated_child_failures_are_fatal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "DELAY_MIN_NS", 1_000_000)
    real = find()
    flag = tmp_path / "started"
    once = script(tmp_path / "once", f'[ -e "{flag}" ] && exit 3; touch "{flag}"; exec "{real}" "$@"')
    watched = Watched(ChildConfig(host=HOST, port=-1), once)
    await watched.supervisor.start()
    os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
    await watched.until(lambda: watched.fatal)
    (error,) = watched.fatal
    assert str(error) == f"nats-server on {HOST}:{watched.supervisor.port} keeps exiting, giving up"
    assert len(watched.exits) == 1 + QUICK_FAILURES_MAX
    assert all("failed to restart" in text for text in watched.exits[1:])
    assert watched.supervisor.statistics().last_exit == "exit status 3"
    await watched.supervisor.stop()


@pytest.mark.asyncio
async def test_stop_during_a_restart_leaves_no_child(private_temp: Path) -> None:
    watched = Watched(ChildConfig(host=HOST, port=-1))
    await watched.supervisor.start()
    port = watched.supervisor.port
    os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
    await watched.until(lambda: watched.exits)
    await watched.supervisor.stop()
    assert not is_served(port)
    assert not watched.supervisor.statistics().is_running
    assert list(private_temp.iterdir()) == []


@pytest.mark.spec("O119")
@pytest.mark.asyncio
async def test_embedded_nats_server_runs_in_its_own_process_session(watched: Watched) -> None:
    """The terminal must send Ctrl-C only to the streaming server, not to its NATS child."""
    pid = watched.supervisor.statistics().pid
    assert os.getsid(pid) == pid != os.getsid(0)


PARENT = """
import asyncio, sys, types
from pathlib import Path
from server.nats.embedded.command import ChildConfig
from server.nats.embedded.supervisor import Supervisor
async def main():
    child = Supervisor(ChildConfig(host="127.0.0.1", port=-1), program=Path(sys.argv[1]),
        owner=types.SimpleNamespace(child_logged=lambda *_: None, child_exited=print, child_failed=print))
    await child.start()
    print(child.port, child.statistics().pid, flush=True)
    await asyncio.Event().wait()
asyncio.run(main())
"""


def orphaned(program: Path, *, unguarded: bool = False) -> int:
    """Start a child from a process that is then killed, and return its port. `unguarded` kills the guard first."""
    with subprocess.Popen(
        [sys.executable, "-c", PARENT, str(program)],
        cwd=ROOT,
        env=os.environ | {"TMPDIR": tempfile.gettempdir()},
        stdout=subprocess.PIPE,
        text=True,
    ) as parent:
        assert parent.stdout is not None
        port, pid = (int(number) for number in parent.stdout.readline().split())
        assert is_served(port)
        if unguarded:
            guard = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
            os.kill(guard, signal.SIGKILL)
        parent.kill()
    return port


@pytest.mark.spec("O119")
def test_child_exits_when_its_parent_is_killed() -> None:
    wait_served(orphaned(find()), served=False, timeout_s=20)


@pytest.mark.spec("O119")
@pytest.mark.skipif(sys.platform != "linux", reason="the death signal is Linux's")
def test_parent_death_signal_alone_stops_an_orphaned_child() -> None:
    wait_served(orphaned(find(), unguarded=True), served=False, timeout_s=20)


@pytest.mark.spec("O119")
def test_orphaned_nats_server_is_stopped_even_without_the_parent_death_signal(tmp_path: Path) -> None:
    """Linux clears PR_SET_PDEATHSIG when it executes a program that has file capabilities."""
    clear = "import ctypes, os, sys; ctypes.CDLL(None).prctl(1, 0); os.execv(sys.argv[1], sys.argv[1:])"
    deaf = script(tmp_path / "deaf", f"exec '{sys.executable}' -I -S -c '{clear}' '{find()}' \"$@\"")
    wait_served(orphaned(deaf), served=False, timeout_s=20)


@pytest.mark.spec("O228")
@pytest.mark.asyncio
async def test_child_does_not_inherit_ignored_signals(tmp_path: Path) -> None:
    before = signal.signal(signal.SIGALRM, signal.SIG_IGN)
    try:
        watched = Watched(ChildConfig(host=HOST, port=-1), script(tmp_path / "p", "grep SigIgn /proc/self/status"))
        with pytest.raises(ChildStartError):
            await watched.supervisor.start()
    finally:
        signal.signal(signal.SIGALRM, before)
    ignored = int(watched.lines[0][1].split()[1], 16)
    assert not ignored & 1 << (signal.SIGALRM - 1)
    assert ignored & 1 << (signal.SIGPIPE - 1)


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_reload_keeps_random_ports_and_survives_invalid_settings(watched: Watched) -> None:
    port, http_port = watched.supervisor.port, watched.supervisor.http_port
    assert await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 2_000_000})) == ""
    refused = await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": "abc"}))
    assert refused.startswith('configuration, key "max_payload": ')
    assert await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 3_000_000})) == ""
    dialled = await dial(parse(watched.supervisor.url), "test", Security())
    assert dialled.info["max_payload"] == 3_000_000
    await dialled.close()
    assert (watched.supervisor.port, watched.supervisor.http_port) == (port, http_port)


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_nats_reload_reports_its_own_result_despite_concurrent_sighups(watched: Watched) -> None:
    """`systemctl kill -s HUP` also signals the embedded NATS server, which causes additional reloads."""
    pid = watched.supervisor.statistics().pid

    async def hang_up() -> None:
        while True:
            os.kill(pid, signal.SIGHUP)
            await asyncio.sleep(0.001)

    signalling = asyncio.create_task(hang_up())
    try:
        for size in range(100_000, 100_030):
            assert "max_payload" in await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": "abc"}))
            assert await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": size})) == ""
            async with await RawNats.connect(watched.supervisor.url) as client:
                assert client.server_info["max_payload"] == size
    finally:
        signalling.cancel()
    assert [text for level, text in watched.lines if level == "ERR" and "max_payload" not in text] == []


@pytest.mark.spec("O227", "O118")
@pytest.mark.asyncio
async def test_restarted_child_uses_the_reloaded_settings(watched: Watched) -> None:
    port = watched.supervisor.port
    assert await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 2_000_000})) == ""
    os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
    await watched.until(
        lambda: (
            watched.supervisor.statistics().starts == 2
            and any("Server is ready" in text for _, text in watched.lines[-6:])
        )
    )
    async with asyncio.timeout(20):
        while not is_served(port):
            await asyncio.sleep(0)
    dialled = await dial(parse(watched.supervisor.url), "test", Security())
    assert dialled.info["max_payload"] == 2_000_000
    await dialled.close()
    assert await watched.supervisor.reload(CONFIG) == ""


@pytest.mark.spec("O118", "O227")
@pytest.mark.asyncio
async def test_reload_and_restart_survive_removal_of_the_temporary_directory(private_temp: Path) -> None:
    config = ChildConfig(host=HOST, port=-1)
    watched = Watched(config)
    await watched.supervisor.start()
    try:
        (folder,) = private_temp.iterdir()
        shutil.rmtree(folder)
        assert await watched.supervisor.reload(config._replace(settings={"max_payload": 2_000_000})) == ""
        assert stat.S_IMODE(folder.stat().st_mode) == 0o700
        shutil.rmtree(folder)
        folder.write_text("nothing can be written below a file")
        reason = await watched.supervisor.reload(config)
        assert reason.startswith("the configuration of nats-server cannot be written: ")
        os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
        await watched.until(lambda: len(watched.exits) == 2)
        assert watched.exits[1].startswith("nats-server failed to restart: unable to start a NATS Server on ")
        assert str(folder) in watched.exits[1]
        folder.unlink()
        await watched.until(lambda: ("INF", "Server is ready") in watched.lines[-1:])
        assert await watched.supervisor.reload(config) == ""
        assert watched.fatal == []
    finally:
        await watched.supervisor.stop()


@pytest.mark.spec("O115")
def test_nats_config_directory_of_another_user_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The directory's owner could replace the configuration file that the embedded NATS server reads."""
    keep_private(tmp_path)
    other = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other)
    with pytest.raises(PermissionError, match="is owned by another user"):
        keep_private(tmp_path)


@pytest.mark.spec("O227", "O118")
@pytest.mark.asyncio
async def test_reload_during_a_restart_is_applied_once_the_child_is_ready(watched: Watched) -> None:
    os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
    async with asyncio.timeout(20):
        while watched.supervisor.statistics().starts == 1:
            await asyncio.sleep(0)
    assert await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 2_000_000})) == ""
    dialled = await dial(parse(watched.supervisor.url), "test", Security())
    assert dialled.info["max_payload"] == 2_000_000
    await dialled.close()


@pytest.mark.spec("O227", "O118")
@pytest.mark.asyncio
async def test_invalid_reload_while_the_child_is_down_does_not_prevent_its_restart(watched: Watched) -> None:
    os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
    await watched.until(lambda: watched.exits)
    assert not watched.supervisor.statistics().is_running
    refused = await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": "abc"}))
    assert refused.startswith('configuration, key "max_payload": ')
    assert watched.supervisor.statistics().is_running
    assert len(watched.exits) == 1


@pytest.mark.spec("O227", "O118")
@pytest.mark.asyncio
async def test_reload_fails_at_once_if_the_child_dies_during_it(watched: Watched) -> None:
    pid = watched.supervisor.statistics().pid
    os.kill(pid, signal.SIGSTOP)
    reload = asyncio.create_task(watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 2_000_000})))
    await asyncio.sleep(0)
    os.kill(pid, signal.SIGKILL)
    assert await reload == "nats-server exited during the reload"
    assert await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 3_000_000})) == ""
    await watched.until(lambda: watched.supervisor.statistics().starts == 2)
    assert await watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 3_000_000})) == ""


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_slow_reload_is_reported_as_applied(watched: Watched) -> None:
    """nats-server checks the bcrypt password of every connected client again, which can take minutes."""
    pid = watched.supervisor.statistics().pid
    os.kill(pid, signal.SIGSTOP)
    reload = asyncio.create_task(watched.supervisor.reload(CONFIG._replace(settings={"max_payload": 2_000_000})))
    await asyncio.sleep(0)
    steady_loop().now_s += 600
    await asyncio.sleep(0)
    os.kill(pid, signal.SIGCONT)
    assert await reload == ""
    async with await RawNats.connect(watched.supervisor.url) as client:
        assert client.server_info["max_payload"] == 2_000_000


WITHOUT_NETLINK = """
import ctypes, errno, os, socket, sys
ALLOW, FAIL, EQUAL = 0x7FFF0000, 0x50000 | errno.EAFNOSUPPORT, 4
library = ctypes.CDLL("libseccomp.so.2")
library.seccomp_init.restype = ctypes.c_void_p
rules = ctypes.c_void_p(library.seccomp_init(ALLOW))
is_netlink = (ctypes.c_uint32 * 6)(0, EQUAL, socket.AF_NETLINK)
assert library.seccomp_rule_add_array(rules, FAIL, library.seccomp_syscall_resolve_name(b"socket"), 1, is_netlink) == 0
assert library.seccomp_load(rules) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""
"""Runs a program as systemd does with `RestrictAddressFamilies=AF_INET AF_INET6`."""


@pytest.mark.spec("O111", "O118")
@pytest.mark.skipif(find_library("seccomp") is None, reason="libseccomp is not installed")
@pytest.mark.parametrize("is_random", [False, True])
@pytest.mark.asyncio
async def test_child_starts_and_restarts_without_netlink(tmp_path: Path, is_random: bool) -> None:
    """It cannot list the machine's addresses then, so its ports file has no URL for a listener on all of them."""
    if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
        pytest.skip("network namespaces are not permitted")
    command = shlex.join(["unshare", "--net", sys.executable, "-c", WITHOUT_NETLINK, str(find())])
    config = ChildConfig(host="0.0.0.0", port=-1 if is_random else 4333)  # in a namespace of its own
    watched = Watched(config, script(tmp_path / "p", f'exec {command} "$@"'))
    await watched.supervisor.start()
    try:
        listening = ("INF", f"Listening for client connections on 0.0.0.0:{watched.supervisor.port}")
        os.kill(watched.supervisor.statistics().pid, signal.SIGKILL)
        await watched.until(lambda: watched.lines.count(listening) == 2)
        assert await watched.supervisor.reload(config) == ""  # it waits until the child is ready
        assert len(watched.exits) == 1
    finally:
        await watched.supervisor.stop()


@pytest.mark.spec("O227")
@pytest.mark.asyncio
async def test_reload_before_the_start_applies_to_the_start() -> None:
    config = ChildConfig(host=HOST, port=-1)
    watched = Watched(config)
    assert await watched.supervisor.reload(config._replace(settings={"max_payload": 2_000_000})) == ""
    await watched.supervisor.start()
    try:
        dialled = await dial(parse(watched.supervisor.url), "test", Security())
        assert dialled.info["max_payload"] == 2_000_000
        await dialled.close()
    finally:
        await watched.supervisor.stop()


def test_restart_delay_doubles_up_to_a_limit_and_then_gives_up() -> None:
    backoff = Backoff()
    delays = [backoff.next_delay_ns(0) for _ in range(QUICK_FAILURES_MAX)]
    assert delays == [min(DELAY_MIN_NS * 2**number, DELAY_MAX_NS) for number in range(QUICK_FAILURES_MAX)]
    assert delays[-1] == DELAY_MAX_NS
    assert backoff.next_delay_ns(0) is None
    assert backoff.next_delay_ns(STABLE_NS - 1) is None


def test_stable_run_resets_the_backoff() -> None:
    backoff = Backoff(failures=QUICK_FAILURES_MAX)
    assert backoff.next_delay_ns(STABLE_NS) == DELAY_MIN_NS
    assert backoff.next_delay_ns(STABLE_NS - 1) == 2 * DELAY_MIN_NS


@pytest.mark.spec("O1171")
@pytest.mark.parametrize(
    ("level", "text", "is_fault"),
    [
        ("ERR", "JetStream out of space, will be DISABLED", True),
        ("ERR", "JetStream out of resources, will be DISABLED", True),
        ("ERR", "JetStream out of File resources, will be DISABLED", True),
        ("ERR", "JetStream stream '$G > s' critical write error: no space left on device", True),
        ("ERR", "JetStream resource limits exceeded for server", False),
        ("ERR", 'cid:5 - Publish Violation - Subject "JetStream out of space, will be DISABLED"', False),
        ("TRC", "JetStream out of space, will be DISABLED", False),
    ],
)
def test_jetstream_fault_lasts_until_jetstream_starts_again(level: str, text: str, is_fault: bool) -> None:
    child = Watched(CONFIG).supervisor
    child._relay_line(f"[7] [{level}] {text}")
    child._relay_line("[7] [INF] Starting JetStream cluster")
    assert child.statistics().jetstream_fault == (text if is_fault else "")
    child._relay_line("[8] [INF] Starting JetStream")
    assert child.statistics().jetstream_fault == ""


def test_first_jetstream_fault_is_kept_because_it_names_the_cause() -> None:
    child = Watched(CONFIG).supervisor
    for reason in ("no space left on device", "expected sequence does not match store"):
        child._relay_line(f"[7] [ERR] JetStream stream '$G > s' critical write error: {reason}")
    assert child.statistics().jetstream_fault.endswith("no space left on device")


@pytest.mark.spec("O117", "O1197")
def test_consecutive_trace_lines_are_relayed_together_and_other_lines_are_redacted(monkeypatch) -> None:
    child = Watched(CONFIG).supervisor
    logged = []
    monkeypatch.setattr(child._owner, "child_logged", lambda level, text: logged.append((level, text)))
    child._relay_lines(["[7] [TRC] a [TRC] b", "[7] [TRC] c", "[7] [ERR] [TRC] nats://u:secret@h", "[7] [TRC] d"])
    assert logged == [("TRC", "a [TRC] b\nc"), ("ERR", "[TRC] nats://[REDACTED]@h"), ("TRC", "d")]
