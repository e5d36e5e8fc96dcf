"""tools/setup finishes what an earlier run has left half done. The checkout has locks that need no package index."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.servers.server_process import REPOSITORY

pytestmark = pytest.mark.full

WHEEL_FILES = {
    "tea.py": "",
    "tea-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: tea\nVersion: 1\n",
    "tea-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "tea-1.dist-info/RECORD": "",
}

WITHOUT_ENSUREPIP = f"""#!/bin/sh
[ "$2" = venv ] || exec {sys.executable} "$@"
{sys.executable} "$@" --without-pip && rm .venv/bin/activate && exit 1
"""
"""A Python that leaves what Debian's does without its package for venv."""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    for name in ("tools", "requirements"):
        (tmp_path / name).mkdir()
    shutil.copy(REPOSITORY / "tools/setup", tmp_path / "tools")
    wheel = tmp_path / "tea-1-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, text in WHEEL_FILES.items():
            archive.writestr(name, text)
    (tmp_path / "requirements/build.txt").write_text("pip==0 ; python_version < '3'\n")
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    (tmp_path / "requirements/nox.txt").write_text(f"{wheel} --hash=sha256:{digest}\n")
    return tmp_path


def start(checkout: Path, python: str = sys.executable) -> subprocess.Popen[bytes]:
    return subprocess.Popen(["tools/setup", "nox"], cwd=checkout, env=os.environ | {"PYTHON": python})


def test_setup_recovers_from_a_failed_creation_and_from_an_interrupted_installation(checkout: Path) -> None:
    python = checkout / "python"
    python.write_text(WITHOUT_ENSUREPIP)
    python.chmod(0o755)
    assert start(checkout, str(python)).wait() == 1
    assert (checkout / ".venv/bin/python").exists()

    # A run that starts meanwhile must not take the new environment for a failed one.
    assert [run.wait() for run in (start(checkout), start(checkout))] == [0, 0]
    (packages,) = checkout.glob(".venv/lib/*/site-packages")
    assert (packages / "tea.py").exists()

    (packages / "other.py").touch()
    for path in (packages / "tea.py", packages / "tea-1.dist-info/INSTALLER", checkout / ".venv/.installed-nox.txt"):
        path.unlink()
    assert start(checkout).wait() == 0
    assert (packages / "tea.py").exists()
    assert (packages / "other.py").exists()


def test_setup_reinstalls_after_an_upgrade_of_the_system_python(checkout: Path) -> None:
    assert start(checkout).wait() == 0
    (library,) = checkout.glob(".venv/lib/python*")
    library.rename(library.with_name("python3.0"))

    assert start(checkout).wait() == 0
    assert (library / "site-packages/tea.py").exists()


def older_python(path: Path) -> str:
    """Write an interpreter that reports version 3.14.2, and is otherwise the one in the checkout's .venv."""
    older = "import sys; sys.version_info = (3, 14, 2)"
    path.write_text(f"""#!/bin/sh
[ "$1" != --version ] || exec echo Python 3.14.2
for code; do :; done
exec "$(dirname "$0")/python3.15" -c "{older}; $code"
""")
    path.chmod(0o755)
    return str(path)


def test_environment_of_an_older_python_is_replaced_but_only_by_a_suitable_one(checkout: Path) -> None:
    assert start(checkout).wait() == 0
    scripts = checkout / ".venv/bin"
    for name in ("python", "python3.15"):
        (scripts / name).unlink()
    (scripts / "python3.15").symlink_to(Path(sys.executable).resolve())
    older = older_python(scripts / "python")

    options = {"cwd": checkout, "env": os.environ | {"PYTHON": older}, "text": True}
    refused = subprocess.run(["tools/setup", "nox"], capture_output=True, check=False, **options)
    assert refused.returncode == 1
    assert f"Python 3.15 or newer is required, but {older} is Python 3.14.2" in refused.stderr
    assert list(checkout.glob(".venv/lib/*/site-packages/tea.py"))

    (selection,) = re.findall(r"export PYTHON=", refused.stderr)
    assert subprocess.call(["sh", "-c", f"{selection}{sys.executable}; tools/setup nox"], **options) == 0
    assert (scripts / "python").is_symlink()
    assert list(checkout.glob(".venv/lib/*/site-packages/tea.py"))
