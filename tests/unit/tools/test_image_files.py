"""Checks that the Dockerfile is consistent with the code. `tools/check --all containers` builds and runs the image."""

import re
from pathlib import Path

from server.cli import alive_command
from server.version import VERSION

ROOT = Path(__file__).parents[3]
DOCKERFILE = (ROOT / "Dockerfile").read_text(encoding="utf-8")


def test_image_label_has_the_version_of_the_server() -> None:
    assert re.findall(r'image\.version="(.*)"', DOCKERFILE) == [VERSION, VERSION]


def test_docker_health_check_runs_an_existing_module_and_outlasts_its_timeout() -> None:
    assert f'"{alive_command.__name__}"]' in DOCKERFILE
    (timeout_s,) = set(re.findall(r"--timeout=(\d+)s", DOCKERFILE))
    assert int(timeout_s) > alive_command.START_WAIT_S + alive_command.TIMEOUT_S


def test_the_final_image_has_bytecode_for_the_standard_library() -> None:
    """Compiling the standard library in the build stage would have no effect, because only the venv is copied."""
    installed = DOCKERFILE.partition(" AS installed\n")[2].partition("\nFROM ")[0]
    assert re.search(r'-m compileall .*\n.*get_path\("stdlib"\)', installed)
