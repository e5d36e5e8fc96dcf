"""The detection of missing interpreters, compared with what happens when the script is executed."""

import subprocess
import sys
from pathlib import Path

import pytest

from server.errors import ChildError
from server.nats.embedded import binary
from server.runtime.interpreters import interpreter_error


def write_script(directory: Path, first_line: str) -> str:
    script = directory / "script"
    script.write_text(f"{first_line}\n")
    script.chmod(0o700)
    return str(script)


@pytest.mark.spec("O946")
@pytest.mark.linux
@pytest.mark.parametrize(
    ("first_line", "expected"),
    [
        ("#!/bin/sh", ""),
        ("#! /bin/sh\t-e ", ""),
        ("#!/usr/bin/env sh ", ""),
        ("#!/usr/bin/env -S A=1 sh -e", ""),
        ("#!/missing/sh -e", 'its interpreter "/missing/sh" is not installed'),
        ("#!/missing/env sh", 'its interpreter "/missing/env" is not installed'),
        ("#!/usr/bin/env missing-sh", 'its interpreter "missing-sh" is not installed'),
        ("#!/bin/sh\r", "its first line ends with a carriage return"),
        ("#!/usr/bin/env sh\r", "its first line ends with a carriage return"),
    ],
)
def test_error_is_reported_exactly_if_the_script_cannot_run(tmp_path: Path, first_line: str, expected: str) -> None:
    script = write_script(tmp_path, first_line)
    assert interpreter_error(script).partition(":")[0] == expected
    done = subprocess.run(["/usr/bin/env", script], capture_output=True, check=False)
    assert bool(done.returncode) == bool(expected)


def test_compiled_program_needs_no_interpreter() -> None:
    assert interpreter_error(sys.executable) == ""


@pytest.mark.spec("O946")
def test_wrapper_of_nats_server_without_its_interpreter_is_explained(tmp_path: Path) -> None:
    with pytest.raises(ChildError, match=r'cannot run .*script: its interpreter "/missing/sh" is not installed'):
        binary.find(write_script(tmp_path, "#!/missing/sh"))
