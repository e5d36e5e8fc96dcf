"""The compose files build the server's image from the checkout, once."""

from pathlib import Path
from typing import Final

import pytest
import yaml

ROOT: Final = Path(__file__).parents[2]
FILES: Final = (ROOT / "docker-compose.yml", *sorted(ROOT.glob("deploy/**/docker-compose.yml")))


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.relative_to(ROOT)))
def test_one_service_builds_each_tag(file: Path) -> None:
    """With Docker's containerd image store, services that export one tag at once can fail with `already exists`."""
    services = yaml.safe_load(file.read_text())["services"].values()
    builds = [(one["image"], (file.parent / one["build"]).resolve()) for one in services if "build" in one]
    node_images = {one["image"] for one in services if "profiles" not in one}
    assert sorted(builds) == [(image, ROOT) for image in sorted(node_images)]
