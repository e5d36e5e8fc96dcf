"""The compose files build the server's image from the checkout, once, and publish its ports on loopback."""

import re
import subprocess
from pathlib import Path
from typing import Final

import pytest
import yaml

ROOT: Final = Path(__file__).parents[2]
FILES: Final = (ROOT / "docker-compose.yml", *sorted(ROOT.glob("deploy/**/docker-compose.yml")))


def assert_one_service_builds_each_tag(text: str, directory: Path) -> None:
    """With Docker's containerd image store, services that export one tag at once can fail with `already exists`."""
    services = yaml.safe_load(text)["services"].values()
    builds = [(one["image"], (directory / one["build"]).resolve()) for one in services if "build" in one]
    node_images = {one["image"] for one in services if "profiles" not in one}
    assert sorted(builds) == [(image, ROOT) for image in sorted(node_images)], f"{len(builds)} services build an image"


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.relative_to(ROOT)))
def test_one_service_builds_each_tag(file: Path) -> None:
    assert_one_service_builds_each_tag(file.read_text(), file.parent)


@pytest.mark.parametrize(("directory", "builds"), [(".", 3), ("deploy/docker/three-groups", 9)])
def test_files_of_0_8_0_fail_because_every_node_builds_the_image(directory: str, builds: int) -> None:
    command = ["git", "show", f"fd849eb:{directory}/docker-compose.yml"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"{' '.join(command)}: {done.stderr}")
    with pytest.raises(AssertionError, match=f"^{builds} services build an image"):
        assert_one_service_builds_each_tag(done.stdout, ROOT / directory)


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.relative_to(ROOT)))
def test_services_that_mount_files_of_the_checkout_are_in_its_group(file: Path) -> None:
    """After a clone with umask 027, no other user can read those files."""
    for name, service in yaml.safe_load(file.read_text())["services"].items():
        if any(volume.startswith(".") for volume in service["volumes"]):
            assert service.get("group_add") == ["${CHECKOUT_GID:-0}"], name


def assert_published_on_loopback(mappings: list[str]) -> None:
    """Docker publishes a port without an address on all interfaces. Only the client ports may follow the variable."""
    assert mappings
    for mapping in mappings:
        address, _, container_port = mapping.rsplit(":", 2)
        is_for_clients = container_port.startswith("422")
        assert address == ("${STREAMING_BIND:-127.0.0.1}" if is_for_clients else "127.0.0.1"), mapping


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.relative_to(ROOT)))
def test_compose_file_publishes_its_ports_on_loopback(file: Path) -> None:
    services = yaml.safe_load(file.read_text())["services"].values()
    assert_published_on_loopback([mapping for service in services for mapping in service.get("ports", ())])


def test_manual_publishes_the_ports_of_containers_on_loopback() -> None:
    text = "".join(page.read_text() for page in (ROOT / "README.md", ROOT / "SECURITY.md", *ROOT.glob("docs/**/*.md")))
    commands = re.findall(r"(?:docker|podman) run .*", text.replace("\\\n", ""))
    assert_published_on_loopback(re.findall(r' (?:-p|--publish) "?([^\s"]+:\d+)', " ".join(commands)))
