"""Plain `pytest` runs the quick tests, and an explicit selection includes the slow ones."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.server_process import REPOSITORY

pytestmark = pytest.mark.slow

FILES = {
    "tests/unit/test_unit.py": "import pytest\ndef test_quick(): ...\n@pytest.mark.slow\ndef test_marked(): ...",
    "tests/deploy/test_deploy.py": "print('deploy is imported')\ndef test_chart(): ...",
}


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], {"quick"}),
        (["tests"], {"quick", "marked", "chart"}),
        (["-m", "slow"], {"marked", "chart"}),
        (["-k", "chart"], {"chart"}),
    ],
)
def test_slow_tests_are_left_out_only_without_a_selection(
    tmp_path: Path, arguments: list[str], expected: set[str]
) -> None:
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(REPOSITORY / name, tmp_path / name)
    (tmp_path / "tests/support").symlink_to(REPOSITORY / "tests/support")

    command = [sys.executable, "-m", "pytest", "--collect-only", "-qs", *arguments]
    output = subprocess.check_output(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": str(REPOSITORY)}, text=True)
    assert set(re.findall(r"::test_(\w+)", output)) == expected
    assert ("deploy is imported" in output) == bool(arguments)
