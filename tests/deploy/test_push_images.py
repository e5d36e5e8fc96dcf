"""The Release workflow's push of the images, with tiny images and a real registry on loopback."""

import hashlib
import io
import json
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.version import VERSION
from tests.support.monitoring.pages import fetch
from tests.support.network.ports import free_port, wait_served
from tests.support.servers.server_process import REPOSITORY
from tools.push_images import ARCHITECTURES, ARCHIVE

pytestmark = pytest.mark.skipif(
    not (shutil.which("skopeo") and shutil.which("docker-registry")), reason="needs skopeo and docker-registry"
)

TAGS = (VERSION, f"{VERSION}-drop-in")
LAST = ARCHIVE.format(tag=TAGS[-1], architecture="arm64")
"""The archive that is checked last."""


def tar(files: dict[str, bytes], mode: str) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=mode) as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def write_image(path: Path, architecture: str, version: str = VERSION) -> bytes:
    """Write an archive in the format of `docker save`, and return the image's configuration."""
    layer = tar({"name": path.name.encode()}, "w")
    settings = {"Labels": {"org.opencontainers.image.version": version}, "Healthcheck": {"Test": ["CMD", "true"]}}
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = json.dumps({"architecture": architecture, "os": "linux", "config": settings, "rootfs": rootfs}).encode()
    manifest = json.dumps([{"Config": "config.json", "Layers": ["layer.tar"]}]).encode()
    path.write_bytes(tar({"manifest.json": manifest, "config.json": config, "layer.tar": layer}, "w:gz"))
    return config


def write_sums(dist: Path) -> None:
    names = [path.name for path in dist.glob("*.gz")]
    (dist / "SHA256SUMS").write_bytes(subprocess.check_output(["sha256sum", "--", *names], cwd=dist))


def write_release(dist: Path) -> dict[tuple[str, str], bytes]:
    """Return the configuration of each image, by tag and architecture."""
    configs = {
        (tag, architecture): write_image(dist / ARCHIVE.format(tag=tag, architecture=architecture), architecture)
        for tag in TAGS
        for architecture in ARCHITECTURES
    }
    write_sums(dist)
    return configs


def push(dist: Path, repository: str, tag: str = f"v{VERSION}") -> subprocess.CompletedProcess[str]:
    command = [sys.executable, REPOSITORY / "tools/push_images.py", "--insecure", tag, dist, repository]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Run a registry, and provide its address."""
    directory, port = tmp_path_factory.mktemp("registry"), free_port()
    address = f"127.0.0.1:{port}"
    config = {"version": "0.1", "storage": {"filesystem": {"rootdirectory": str(directory)}}, "http": {"addr": address}}
    (directory / "config.yml").write_text(json.dumps(config))
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(["docker-registry", "serve", directory / "config.yml"], stdout=log, stderr=log) as process,
    ):
        try:
            wait_served(port, served=True, timeout_s=30)
            yield address
        finally:
            process.kill()


def test_each_tag_serves_the_unchanged_image_of_each_architecture(registry: str, tmp_path: Path) -> None:
    configs = write_release(tmp_path)
    first, repeated = (push(tmp_path, f"{registry}/Owner/Server") for _ in range(2))
    assert (first.returncode, repeated.returncode, repeated.stdout) == (0, 0, first.stdout), (first, repeated)
    assert sorted(json.loads(fetch(f"http://{registry}/v2/owner/server/tags/list").text)["tags"]) == list(TAGS)
    for (tag, architecture), config in configs.items():
        inspect = ("skopeo", f"--override-arch={architecture}", "inspect", "--tls-verify=false", "--config", "--raw")
        assert subprocess.check_output([*inspect, f"docker://{registry}/owner/server:{tag}"]) == config


@pytest.mark.parametrize(
    ("fault", "text"),
    [
        ("tag", f"the tag is 'v0.0.1', but the version in pyproject.toml requires v{VERSION}"),
        ("missing", f"the image {TAGS[-1]} has no archive for arm64"),
        ("replaced", f"{LAST} has the checksum"),
        ("architecture", f"{LAST} contains version {VERSION} for amd64, expected {VERSION} for arm64"),
        ("version", f"{LAST} contains version 0.0.1 for arm64, expected {VERSION} for arm64"),
    ],
)
def test_faulty_release_pushes_nothing(registry: str, tmp_path: Path, fault: str, text: str) -> None:
    write_release(tmp_path)
    match fault:
        case "missing":
            (tmp_path / LAST).unlink()
        case "architecture":
            write_image(tmp_path / LAST, "amd64")
        case "version" | "replaced":
            write_image(tmp_path / LAST, "arm64", "0.0.1")
    if fault != "replaced":
        write_sums(tmp_path)
    done = push(tmp_path, f"{registry}/{fault}", "v0.0.1" if fault == "tag" else f"v{VERSION}")
    assert (done.returncode, text in done.stderr) == (1, True), done
    assert fetch(f"http://{registry}/v2/{fault}/tags/list").status == 404
