"""Plain `pytest` runs the quick tests, and an explicit selection includes the slow ones."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.servers.server_process import REPOSITORY

pytestmark = pytest.mark.slow

FILES = {
    "tests/unit/test_unit.py": "import pytest\ndef test_quick(): ...\n@pytest.mark.slow\ndef test_marked(): ...",
    "tests/unit/test_large.py": "import pytest\n@pytest.mark.full\ndef test_large(): ...",
    "tests/deploy/test_deploy.py": "print('deploy is imported')\ndef test_chart(): ...",
}


@pytest.mark.parametrize(
    ("arguments", "effort", "expected"),
    [
        ([], "1", {"quick"}),
        (["tests"], "1", {"quick", "marked", "large", "chart"}),
        (["-m", "slow"], "1", {"marked", "large", "chart"}),
        (["-m", "slow"], "0", {"marked", "chart"}),
        (["-k", "chart"], "1", {"chart"}),
    ],
)
@pytest.mark.full
def test_slow_tests_are_left_out_only_without_a_selection(
    tmp_path: Path, arguments: list[str], effort: str, expected: set[str]
) -> None:
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(REPOSITORY / name, tmp_path / name)
    (tmp_path / "tests/support").symlink_to(REPOSITORY / "tests/support")

    command = [sys.executable, "-m", "pytest", "--collect-only", "-qs", *arguments]
    environment = os.environ | {"PYTHONPATH": str(REPOSITORY), "TEST_EFFORT": effort}
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert set(re.findall(r"::test_(\w+)", output)) == expected
    assert ("deploy is imported" in output) == bool(arguments)
