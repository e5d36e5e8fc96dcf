"""The systemd unit file is valid and consistent with the program."""

import configparser
import shutil
import subprocess
from pathlib import Path

import pytest

from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.runtime.signals import EXIT_TERMINATED

ROOT = Path(__file__).parents[3]
UNIT = ROOT / "deploy" / "systemd" / "nats-streaming-server.service"
PROGRAM = "/opt/nats-streaming-server/bin/nats-streaming-server"


@pytest.fixture
def service() -> configparser.SectionProxy:
    """The settings of the service."""
    parser = configparser.RawConfigParser(delimiters=("=",), comment_prefixes=("#",))
    parser.optionxform = str  # type: ignore[method-assign, assignment]
    parser.read(UNIT)
    return parser["Service"]


def test_options_of_the_command_exist(service: configparser.SectionProxy) -> None:
    """A line that the program would refuse never starts (O1, O9)."""
    program, *arguments = service["ExecStart"].split()
    assert program == PROGRAM
    line = parse(arguments, FLAGS)
    assert line.given == {"c": "/etc/nats-streaming-server.conf"}
    assert line.words == ()


def test_signals_are_ours(service: configparser.SectionProxy) -> None:
    """Reload by SIGHUP, stop by SIGINT; both statuses of an orderly stop count as success (O225, O227)."""
    assert service["ExecReload"].split() == ["/bin/kill", "-HUP", "$MAINPID"]
    assert (service["KillSignal"], service["SuccessExitStatus"]) == ("SIGINT", str(EXIT_TERMINATED))


def test_server_speaks_with_systemd(service: configparser.SectionProxy) -> None:
    """The server itself tells that it is ready and lives."""
    assert (service["Type"], service["NotifyAccess"]) == ("notify", "main")
    assert int(service["WatchdogSec"]) > 0


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd on this machine")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    """No unknown setting and no bad value; only the program is one that exists here."""
    copy = tmp_path / UNIT.name
    true = shutil.which("true")
    assert true is not None
    copy.write_text(UNIT.read_text().replace(f"ExecStart={PROGRAM} ", f"ExecStart={true} "))
    done = subprocess.run(
        ["systemd-analyze", "verify", str(copy)], capture_output=True, text=True, check=False, timeout=60
    )
    # systemd also tells of other units of the machine, and of what a container has not.
    assert [line for line in done.stderr.splitlines() if UNIT.name in line] == []
    assert done.returncode == 0, done.stderr
