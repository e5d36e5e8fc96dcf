"""The exceptions of `tools/audit`. The advisory IDs are placeholders, and no result depends on today's date."""

import datetime as dt
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tools.audit_exceptions import Entry, read

ROOT = Path(__file__).parents[3]

ENTRY = '[[exception]]\nid = "TEST-1"\npackage = "libstdc++6"\nreason = "Unused."\nexpires = 9999-12-31\n'

SCANNER = """#!/bin/sh
if [ "$1" = grype ]; then cat "$3"; else echo "$@"; fi
case "$*" in *drop-in*) exit 2 ;; esac
"""
"""A replacement for `tools/run`, because the scanners need their online databases."""


def audit(directory: Path, part: str, exceptions: str) -> subprocess.CompletedProcess[str]:
    (directory / "tools").mkdir()
    for name in ("tools/audit", "tools/audit_exceptions.py", "tools/run", "requirements.lock"):
        shutil.copy(ROOT / name, directory / name)
    (directory / "tools/run").write_text(SCANNER)
    (directory / "tools/audit-exceptions.toml").write_text(exceptions)
    (directory / "dist").mkdir()
    for target in ("default", "drop-in", "minimal"):
        (directory / f"dist/{target}.spdx.json").touch()
    environment = {**os.environ, "PYTHON": sys.executable}
    command = [directory / "tools/audit", part]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_committed_exceptions_and_the_documented_example_are_well_formed(tmp_path: Path) -> None:
    [example] = re.findall(r"(?s)```toml\n(\[\[exception.*?)```", (ROOT / "SECURITY.md").read_text(encoding="utf-8"))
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
@pytest.mark.slow  # it needs mktemp
def test_expired_exception_fails_the_audit(tmp_path: Path, part: str) -> None:
    done = audit(tmp_path, part, ENTRY.replace("9999", "0001"))
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.startswith("tools/audit-exceptions.toml: TEST-1 in libstdc++6 expired")


def test_pip_audit_gets_only_the_exceptions_for_libraries(tmp_path: Path) -> None:
    library = ENTRY.replace("TEST-1", "TEST-2").replace("libstdc++6", "Pydantic_Core")
    done = audit(tmp_path, "libraries", ENTRY + library)
    assert done.returncode == 0
    assert done.stdout.endswith("requirements.lock --ignore-vuln=TEST-2\n")


@pytest.mark.slow  # it needs mktemp
def test_every_image_is_scanned_with_the_exceptions_even_after_a_finding(tmp_path: Path) -> None:
    done = audit(tmp_path, "image", ENTRY)
    rule = {"vulnerability": "TEST-1", "include-aliases": True, "package": {"name": r"libstdc\+\+6"}}
    assert [json.loads(line) for line in done.stdout.splitlines()[1::2]] == [{"ignore": [rule]}] * 3
    assert done.returncode == 1
    assert done.stderr.endswith("the audit failed for dist/drop-in.spdx.json\n")
