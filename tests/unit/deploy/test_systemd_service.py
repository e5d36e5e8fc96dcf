"""The systemd unit file is valid and consistent with the program."""

import configparser
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.runtime.held_signals import EXIT_TERMINATED
from tests.architecture.checkout import PACKAGES, files

ROOT = Path(__file__).parents[3]
UNIT = ROOT / "deploy" / "systemd" / "nats-streaming-server.service"
PROGRAM = "/opt/nats-streaming-server/bin/nats-streaming-server"


@pytest.fixture
def service() -> configparser.SectionProxy:
    """Return the settings of the unit's service section."""
    parser = configparser.RawConfigParser(delimiters=("=",), comment_prefixes=("#",))
    parser.optionxform = str  # type: ignore[method-assign, assignment]
    parser.read(UNIT)
    return parser["Service"]


@pytest.mark.spec("O1", "O9")
def test_server_accepts_the_command_line_of_the_unit(service: configparser.SectionProxy) -> None:
    program, *arguments = service["ExecStart"].split()
    assert program == PROGRAM
    line = parse(arguments, FLAGS)
    assert line.given == {"c": "/etc/nats-streaming-server.conf"}
    assert line.words == ()


@pytest.mark.spec("O225", "O1235")
def test_unit_uses_the_signals_and_exit_statuses_of_the_server(service: configparser.SectionProxy) -> None:
    """A reload waits for its result, and SIGINT stops. Both exit statuses of a graceful stop count as success."""
    assert service["ExecReload"] == f"{PROGRAM} -sl reload=${{MAINPID}}"
    assert (service["KillSignal"], service["SuccessExitStatus"]) == ("SIGINT", str(EXIT_TERMINATED))


def test_unit_uses_readiness_notification_and_the_watchdog(service: configparser.SectionProxy) -> None:
    assert (service["Type"], service["NotifyAccess"]) == ("notify", "main")
    assert int(service["WatchdogSec"]) > 0


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd on this machine")
def test_systemd_analyze_accepts_the_unit_file(tmp_path: Path) -> None:
    copy = tmp_path / UNIT.name
    true = shutil.which("true")
    assert true is not None
    copy.write_text(UNIT.read_text().replace(f"={PROGRAM} ", f"={true} "))
    done = subprocess.run(
        ["systemd-analyze", "verify", str(copy)], capture_output=True, text=True, check=False, timeout=60
    )
    # systemd also reports on other units, and on features that a container lacks.
    assert [line for line in done.stderr.splitlines() if UNIT.name in line] == []
    assert done.returncode == 0, done.stderr


def system_calls(names: list[str]) -> set[str]:
    """Expand the groups in a system call filter, such as `@system-service`, with systemd's own lists."""
    calls = {name for name in names if not name.startswith("@")}
    if groups := set(names) - calls:
        listing = subprocess.check_output(["systemd-analyze", "syscall-filter", *groups], text=True, timeout=60)
        calls |= system_calls(re.findall(r"(?m)^ +([@\w-]+)$", listing))
    return calls


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd on this machine")
def test_filter_allows_the_system_calls_that_the_source_names(service: configparser.SectionProxy) -> None:
    """The server falls back to a slower method when some calls are denied, so no error would reveal that."""
    source = "".join(path.read_text(encoding="utf-8") for path in files(*PACKAGES, suffix=".py"))
    functions = re.findall(r'\b(?:os|fcntl|resource|signal|library|CDLL\([^)]*\))(?:\.|, ")(\w+)', source)
    used = set(functions) & system_calls(["@known"])
    used.discard("execv")  # a system call only on SPARC; the C library's function calls execve
    assert used >= {"mincore", "fallocate", "prctl", "fsync"}
    assert used - system_calls(service["SystemCallFilter"].split()) == set()
