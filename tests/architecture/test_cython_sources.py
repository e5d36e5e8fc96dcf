"""The modules that Cython compiles avoid `except A, B:`, which it reads as `except A as B:` without a warning."""

import ast
import runpy
import subprocess
import sys

import pytest

from tests.architecture.checkout import ROOT

SOURCES = [name for name in runpy.run_path(str(ROOT / "tools/c_modules.py"))["sources"](ROOT) if name.endswith(".py")]


@pytest.mark.parametrize("name", SOURCES)
def test_source_has_no_newer_syntax_than_cython_knows(name: str) -> None:
    assert ast.parse((ROOT / name).read_text(encoding="utf-8"), name, feature_version=(3, 11)).body


@pytest.mark.parametrize("name", SOURCES)
def test_ruff_has_an_older_target_for_the_source(name: str) -> None:
    """Otherwise, the formatter would remove the parentheses from `except (A, B):`."""
    command = [sys.executable, "-m", "ruff", "check", "--no-cache", f"--stdin-filename={name}"]
    clause = "try:\n    pass\nexcept KeyError, OSError:\n    pass\n"
    done = subprocess.run(command, input=clause, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "invalid-syntax" in done.stdout, f"add {name} to per-file-target-version in pyproject.toml"
