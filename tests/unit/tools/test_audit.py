"""The exceptions of the audits. The advisory IDs are placeholders, and no result depends on today's date."""

import datetime as dt
import json
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tools.audit_exceptions import Entry, read

ROOT = Path(__file__).parents[3]

ENTRY = '[[exception]]\nid = "TEST-1"\npackage = "libstdc++6"\nreason = "Unused."\nexpires = 9999-12-31\n'

SCANNER = """#!/bin/sh
if [ "$1" = grype ]; then cat "$3"; else echo "$@"; fi
case "$*" in *drop-in*) exit 2 ;; esac
"""
"""A replacement for `tools/run` and pip-audit, because the scanners need their online databases."""


def audit(directory: Path, part: str, exceptions: str) -> subprocess.CompletedProcess[str]:
    for name in ("tools", "requirements"):
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("noxfile.py", "pyproject.toml"):
        shutil.copy(ROOT / name, directory)
    (directory / "tools/run").write_text(SCANNER)
    venv.create(directory / ".nox/audit-libraries", symlinks=True)
    shutil.copy(directory / "tools/run", directory / ".nox/audit-libraries/bin/pip-audit")
    (directory / "tools/audit-exceptions.toml").write_text(exceptions)
    (directory / "dist").mkdir()
    for target in ("default", "drop-in", "minimal"):
        (directory / f"dist/{target}.spdx.json").touch()
    command = [sys.executable, "-m", "nox", "-R", "-s", f"audit-{part}"]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


def test_committed_exceptions_and_the_documented_example_are_well_formed(tmp_path: Path) -> None:
    [example] = re.findall(
        r"(?s)```toml\n(\[\[exception.*?)```", (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")
    )
    path = tmp_path / "exceptions.toml"
    path.write_bytes((ROOT / "tools/audit-exceptions.toml").read_bytes() + f"\n{example}".encode())
    assert read(path, dt.date.min)[-1].package == "python"


def test_exception_applies_through_its_last_day(tmp_path: Path) -> None:
    path = tmp_path / "exceptions.toml"
    path.write_text(ENTRY.replace("9999", "2020"), encoding="utf-8-sig", newline="\r\n")
    last_day = dt.date(2020, 12, 31)
    assert read(path, last_day) == [Entry("TEST-1", "libstdc++6", "Unused.", last_day)]
    with pytest.raises(ValueError, match=r"TEST-1 in libstdc\+\+6 expired after 2020-12-31: remove"):
        read(path, dt.date(2021, 1, 1))


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("[[exception]]", "[exception]", "in double brackets"),
        ("exception", "exceptions", "unknown key 'exceptions'"),
        ("expires", "expiry", "exception 1: unknown key 'expiry', allowed: id, package, reason, expires"),
        ("expires", "#", "expires is missing"),
        ("Unused.", " ", "reason is ' '"),
        ("TEST-1", "", "id is ''"),
        ('"TEST-1"', "1", "id is 1"),
        ("libstdc++6", ".*", "package is '.*'"),
        ("9999-12-31", '"never"', "expires is 'never', allowed: a date"),
        ("12-31", "12-31T00:00:00", "allowed: a date"),
        ("12-31", "02-30", "line 5"),
    ],
)
def test_malformed_exception_is_refused(tmp_path: Path, old: str, new: str, error: str) -> None:
    path = tmp_path / "exceptions.toml"
    path.write_text(ENTRY.replace(old, new))
    with pytest.raises(ValueError, match=re.escape(error)):
        read(path, dt.date.min)


@pytest.mark.parametrize("part", ["libraries", "image"])
@pytest.mark.slow
def test_expired_exception_fails_the_audit(tmp_path: Path, part: str) -> None:
    done = audit(tmp_path, part, ENTRY.replace("9999", "0001"))
    assert (done.returncode, done.stdout) == (1, "")
    assert "tools/audit-exceptions.toml: TEST-1 in libstdc++6 expired" in done.stderr


@pytest.mark.slow
def test_pip_audit_gets_only_the_exceptions_for_libraries(tmp_path: Path) -> None:
    library = ENTRY.replace("TEST-1", "TEST-2").replace("libstdc++6", "Pydantic_Core")
    done = audit(tmp_path, "libraries", ENTRY + library)
    assert done.returncode == 0
    assert done.stdout.endswith("requirements/runtime.txt --ignore-vuln=TEST-2\n")


@pytest.mark.slow
def test_every_image_is_scanned_with_the_exceptions_even_after_a_finding(tmp_path: Path) -> None:
    done = audit(tmp_path, "image", ENTRY)
    rule = {"vulnerability": "TEST-1", "include-aliases": True, "package": {"name": r"libstdc\+\+6"}}
    assert [json.loads(line) for line in done.stdout.splitlines()] == [{"ignore": [rule]}] * 3
    assert done.returncode == 1
    assert re.search(r"the audit failed for dist/drop-in.spdx.json[^,]", done.stderr)
