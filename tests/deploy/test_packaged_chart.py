"""The chart that the Release workflow packages names the image that it pushes."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from server.version import VERSION
from tests.deploy.chart import CHART
from tests.support.servers.server_process import REPOSITORY


def package(checkout: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the session in a copy of its files, with a Helm that only prints the chart's values."""
    shutil.copytree(CHART, checkout / "deploy/helm/stan")
    (checkout / "tools").mkdir()
    for name in ("noxfile.py", "pyproject.toml", "tools/push_images.py"):
        shutil.copy(REPOSITORY / name, checkout / name)
    (checkout / "tools/run").write_text('#!/bin/sh\ncat "$4/values.yaml"\n')
    (checkout / "tools/run").chmod(0o755)
    command = [sys.executable, "-m", "nox", "-s", "chart", "--", *arguments]
    return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("arguments", "repository"),
    [((), "nats-streaming-server"), (("registry.example/Owner/Stan",), "registry.example/owner/stan")],
)
def test_only_the_default_repository_changes(tmp_path: Path, arguments: tuple[str, ...], repository: str) -> None:
    expected = yaml.safe_load((CHART / "values.yaml").read_text())
    expected["image"] |= {"repository": repository, "tag": VERSION}
    done = package(tmp_path, *arguments)
    assert yaml.safe_load(done.stdout) == expected, done.stderr


def test_repository_with_a_tag_is_refused(tmp_path: Path) -> None:
    done = package(tmp_path, "registry.example/stan:1")
    assert done.returncode == 1
    assert "without a tag" in done.stderr


def test_workflow_passes_the_same_repository_to_the_chart_and_the_push() -> None:
    workflow = (REPOSITORY / ".github/workflows/release.yml").read_text()
    packaged, pushed = re.findall(r"(?m)(?:-s chart|push_images.py) .* (\S+)$", workflow)
    assert packaged == pushed
