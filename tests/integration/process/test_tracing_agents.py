"""The commands run on a platform that injects a tracing agent, with its own protobuf, through PYTHONPATH."""

import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import google.protobuf
import pytest

from server.cli.processes import PROC, program_of, read_proc
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
ADVICE = "turn off the injection of Python tracing agents"


@pytest.fixture
def python(tmp_path: Path) -> Path:
    """The interpreter of a virtual environment that has this project and its dependencies."""
    venv.create(tmp_path / "venv", symlinks=True)
    (packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (packages / "project.pth").write_text(f"{ROOT}\n{sysconfig.get_path('purelib')}\n")
    (tmp_path / "venv/bin/nats-server").symlink_to(Path(sysconfig.get_path("scripts"), "nats-server"))
    return tmp_path / "venv/bin/python"


def write_agent(directory: Path, *, is_outdated: bool = True) -> dict[str, str]:
    """Write an agent, and return the environment that injects it."""
    shutil.copytree(google.protobuf.__path__[0], directory / "google/protobuf")
    lines = ["from google.protobuf import runtime_version", "print('agent started')"]
    if is_outdated:
        lines.append("runtime_version.MAJOR = 4")
    (directory / "sitecustomize.py").write_text("\n".join(lines))
    return os.environ | {"PYTHONPATH": str(directory)}


def image_command(python: Path, module: str, function: str) -> str:
    command_text = runpy.run_path(str(ROOT / "deploy/docker/install.py"))["command_text"]
    command = python.with_name("nats-streaming-server")
    command.write_text(command_text(python, command.name, f"{module}:{function}"))
    command.chmod(0o755)
    return str(command)


@pytest.mark.spec("O1089")
def test_server_and_health_check_of_the_image_do_not_run_the_agent(python: Path, tmp_path: Path) -> None:
    environment = write_agent(tmp_path / "agent")
    command = image_command(python, "nats_streaming_commands", "server")
    (check,) = set(re.findall(r"HEALTHCHECK .*\n +CMD (.*)", (ROOT / "Dockerfile").read_text()))
    with ServerProcess(store="MEMORY", command=[command], environment=environment) as server:
        output = subprocess.check_output([python, *json.loads(check)[1:], str(server.pid)], env=environment, text=True)
        assert output.startswith("alive")

        (argv,) = (process.argv for process in read_proc(PROC) if process.pid == server.pid)
        assert program_of(argv)[0] == command
        assert Path(argv[1]).name == "nats-streaming-server", "BusyBox's pidof and killall would not find the server"


@pytest.mark.spec("O1089", "O887")
@pytest.mark.parametrize("others", ["", ":", ":.:missing:missing", f":{sysconfig.get_path('stdlib')}"], ids=range(4))
def test_commands_of_the_image_keep_pythonpath_and_other_variables(python: Path, tmp_path: Path, others: str) -> None:
    (tmp_path / "pytest.py").write_text("raise SystemExit('searched first')")
    (tmp_path / "extra.py").write_text("import sys, pytest\ndef main(): print(sys.stdout.write_through, sys.prefix)")
    environment = os.environ | {"PYTHONPATH": f"{tmp_path}{others}", "PYTHONUNBUFFERED": "1"}
    output = subprocess.check_output([image_command(python, "extra", "main")], env=environment, text=True)
    assert output == f"True {tmp_path / 'venv'}\n"


@pytest.mark.spec("O1090")
@pytest.mark.parametrize(("function", "is_outdated"), [("server", True), ("pub", True), ("server", False)])
def test_other_installations_name_the_agent_only_if_it_is_at_fault(tmp_path: Path, function: str, is_outdated: bool):
    environment = write_agent(tmp_path, is_outdated=is_outdated)
    command = [sys.executable, "-c", f"from nats_streaming_commands import {function}; {function}()"]
    url = f"nats://{HOST}:{free_port()}"
    arguments = ["-ns", url] if function == "server" else ["-s", url, "orders", "tea"]
    done = subprocess.run(command + arguments, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    last_line = done.stderr.splitlines()[-1]
    assert (ADVICE in last_line and f"{tmp_path}/google/protobuf" in last_line) == is_outdated, done.stderr
