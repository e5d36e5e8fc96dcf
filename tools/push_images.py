"""Pushes the image archives of a release to a registry, under one multi-architecture tag for each image.

The tags are those of the archives, such as 1.2.3 and 1.2.3-drop-in. There is no floating tag such as `latest`, so
neither a pre-release nor a patch release of an older series changes what another tag means. Nothing is pushed until
every archive has been checked, and a repeated run pushes the same images again.

This needs skopeo, and uses the credentials that `skopeo login` has stored.
"""

import argparse
import gzip
import hashlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Final

PROJECT_FILE: Final = Path(__file__).resolve().parents[1] / "pyproject.toml"
ARCHITECTURES: Final = ("amd64", "arm64")

ARCHIVE: Final = "nats-streaming-server-{tag}-{architecture}.image.tar.gz"
"""The name that the session `image` in noxfile.py gives an archive."""

LIST_TYPE: Final = "application/vnd.docker.distribution.manifest.list.v2+json"
"""The images keep Docker's format, because a conversion to the OCI format would drop their health check."""


class PushError(Exception):
    """The release's files are incomplete or wrong, or skopeo has failed."""


def skopeo(*arguments: str) -> None:
    if subprocess.call(["skopeo", *arguments]):
        raise PushError(f"this command failed: skopeo {' '.join(arguments)}")


def checked_tags(directory: Path) -> list[str]:
    """Return the tags of the release's images. Each must have an intact archive for every architecture."""
    lines = (directory / "SHA256SUMS").read_text(encoding="utf-8").splitlines()
    sums = {name.lstrip(" *"): digest for digest, _, name in (line.partition(" ") for line in lines)}
    pattern = re.compile(ARCHIVE.format(tag="(.+)", architecture=r"\w+"))
    names = [*sums, *(path.name for path in directory.iterdir())]
    tags = sorted({match[1] for name in names if (match := pattern.fullmatch(name))})
    if not tags:
        raise PushError(f"{directory} has no image archive")
    for tag in tags:
        for architecture in ARCHITECTURES:
            path = directory / ARCHIVE.format(tag=tag, architecture=architecture)
            if not path.exists():
                raise PushError(f"the image {tag} has no archive for {architecture}: {path} is missing")
            with path.open("rb") as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
            if digest != (listed := sums.get(path.name, "no checksum for it")):
                raise PushError(f"{path} has the checksum {digest}, but SHA256SUMS lists {listed}")
    return tags


def unpack(archive: Path, architecture: str, version: str, layout: Path) -> dict[str, object]:
    """Add an archive's image to `layout`, and return its entry for the manifest list."""
    with tempfile.TemporaryDirectory(dir=layout.parent) as name:
        plain, image = Path(name, "image.tar"), Path(name, "image")
        with gzip.open(archive) as source, plain.open("wb") as target:  # skopeo 1.9 fails on some compressed archives
            shutil.copyfileobj(source, target)
        skopeo("copy", "--quiet", "--dest-compress", "--format=v2s2", f"docker-archive:{plain}", f"dir:{image}")
        shutil.copytree(image, layout, dirs_exist_ok=True)
    content = (layout / "manifest.json").read_bytes()
    manifest, digest = json.loads(content), hashlib.sha256(content).hexdigest()
    (layout / "manifest.json").rename(layout / f"{digest}.manifest.json")
    config = json.loads((layout / manifest["config"]["digest"].removeprefix("sha256:")).read_bytes())
    labelled = (config["config"].get("Labels") or {}).get("org.opencontainers.image.version")
    if (labelled, config["architecture"]) != (version, architecture):
        raise PushError(
            f"{archive} contains version {labelled} for {config['architecture']}, expected {version} for {architecture}"
        )
    return {
        "mediaType": manifest["mediaType"],
        "digest": f"sha256:{digest}",
        "size": len(content),
        "platform": {key: config[key] for key in ("architecture", "os", "variant") if key in config},
    }


def assemble(directory: Path, tag: str, version: str, layout: Path) -> None:
    """Write one multi-architecture image to `layout`, in the format of skopeo's transport `dir:`."""
    manifests = [
        unpack(directory / ARCHIVE.format(tag=tag, architecture=architecture), architecture, version, layout)
        for architecture in ARCHITECTURES
    ]
    content = json.dumps({"schemaVersion": 2, "mediaType": LIST_TYPE, "manifests": manifests})
    (layout / "manifest.json").write_text(content, encoding="utf-8")


def push(git_tag: str, directory: Path, repository: str, *, verifies_tls: bool) -> None:
    version = tomllib.loads(PROJECT_FILE.read_text(encoding="utf-8"))["project"]["version"]
    if git_tag != f"v{version}":
        raise PushError(f"the tag is {git_tag!r}, but the version in pyproject.toml requires v{version}")
    tags = checked_tags(directory)
    options = ("--quiet", "--all", "--preserve-digests", "--retry-times=3", f"--dest-tls-verify={verifies_tls}")
    with tempfile.TemporaryDirectory() as scratch:
        for tag in tags:
            assemble(directory, tag, version, Path(scratch, tag))
        for tag in tags:
            skopeo("copy", *options, f"dir:{scratch}/{tag}", f"docker://{repository}:{tag}")
            digest = hashlib.sha256(Path(scratch, tag, "manifest.json").read_bytes()).hexdigest()
            print(f"Pushed {repository}:{tag}@sha256:{digest}", flush=True)


def repository_name(text: str) -> str:
    """Return the name in lower case, as registries require. Without a host, skopeo would choose a public registry."""
    if not re.fullmatch(r"[\w-]+[.:][\w.:-]+(/[\w.-]+)+", text):
        raise argparse.ArgumentTypeError(f"got {text!r}, allowed: HOST[:PORT]/NAME, without a tag")
    return text.lower()


def main() -> None:
    parser = argparse.ArgumentParser(prog="tools/push_images.py", description=__doc__)
    parser.add_argument("tag", help="the release's Git tag, such as v1.2.3")
    parser.add_argument("directory", type=Path, help="the directory with the release's archives and SHA256SUMS")
    parser.add_argument("repository", type=repository_name, help="the destination, as HOST[:PORT]/NAME")
    parser.add_argument("--insecure", action="store_true", help="allow plain HTTP, for a local registry")
    options = parser.parse_args()
    try:
        push(options.tag, options.directory, options.repository, verifies_tls=not options.insecure)
    except (PushError, OSError) as error:
        sys.exit(f"{parser.prog}: {error}")


if __name__ == "__main__":
    main()
