"""Copies what the installed server needs into a new directory, which becomes the root of the minimal image.

usage: python minimal_root.py DIRECTORY

The Dockerfile runs this script with the server's Python, which may be a Debian package or a separate installation, as
in the official Python images. Every Debian package that contributes a file is recorded in the new root's dpkg
database, where scanners look for it.
"""

# ruff: noqa: INP001  this file is a script, not part of a package

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

DPKG = Path("/var/lib/dpkg")
STANDARD_LIBRARY = Path(sysconfig.get_path("stdlib"))

DEVELOPMENT_TOOLS = ("site-packages", "ensurepip", "venv", "config-*", "idlelib", "test", "turtledemo")
"""The omitted directories of the standard library. The first two contain pip."""

UNUSED_MODULES = ("_bz2", "_curses", "_dbm", "_gdbm", "_lzma", "_sqlite3", "_tkinter", "_uuid", "readline")
"""The name prefixes of the omitted extension modules. Each would add a system library that the server does not need."""

SYSTEM_FILES = (
    "/etc/debian_version",  # scanners select their advisories by this file or the next
    "/etc/os-release",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/ssl/certs",
    "/usr/lib/psycopg-openssl",
    "/usr/lib/ssl/cert.pem",
    "/usr/lib/ssl/certs",
    "/usr/share/common-licenses",
    "/usr/share/zoneinfo",
)

NEW_FILES = {
    "/etc/group": "root:x:0:\nnogroup:x:65534:\n",
    "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    "/etc/passwd": "root:x:0:0:root:/root:\nnobody:x:65534:65534:nobody:/nonexistent:\n",
}
NEW_DIRECTORIES = {"data": 0o755, "root": 0o700, "run": 0o755, "tmp": 0o1777, "var/tmp": 0o1777}
SERVER_USER = 1000


class Root:
    """The new root directory. The methods take the absolute paths that the files have in the image."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.files: set[Path] = set()
        """The resolved paths of the regular files that have been copied."""

    def copy(self, path: Path) -> None:
        """Copy a file, and every symbolic link that leads to it. A directory is copied without its contents."""
        if path == path.parent or not path.exists():
            return
        self.copy(path.parent)
        source = path.parent.resolve() / path.name
        target = self._directory / source.relative_to("/")
        if os.path.lexists(target):
            return
        if source.is_symlink():
            target.symlink_to(source.readlink())
            self.copy(source.parent / source.readlink())
        elif source.is_dir():
            target.mkdir()
        else:
            shutil.copy2(source, target)  # bytecode is valid only while its source keeps its modification time
            self.files.add(source)

    def write(self, path: Path, content: bytes) -> None:
        target = self._directory / path.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(content)


def output_of(*command: str, check: bool = True) -> str:
    return subprocess.run(command, capture_output=True, check=check, encoding="utf-8").stdout  # noqa: S603  fixed programs


def needed_paths() -> Iterator[Path]:
    """Yield the paths of the server, of Python and of the system's data files."""
    trees = [Path(name) for name in ("/nats-streaming-server", sys.prefix, *SYSTEM_FILES)]
    for path in STANDARD_LIBRARY.iterdir():
        if path.name == "lib-dynload":
            trees += [module for module in path.iterdir() if not module.name.startswith(UNUSED_MODULES)]
        elif not any(path.match(pattern) for pattern in DEVELOPMENT_TOOLS):
            trees.append(path)
    for tree in trees:
        yield tree
        yield from tree.rglob("*")


def needed_libraries(files: set[Path]) -> set[Path]:
    """Return the shared libraries that these files load, directly or indirectly."""
    programs = [str(file) for file in files if is_elf(file)]
    listing = output_of("ldd", *programs, check=False)  # it fails for static programs, such as nats-server
    names = re.findall(r"(/\S+) \(0x", listing)
    # glibc loads some of its libraries on demand, and an updated wheel may link to others.
    names += re.findall(r"^.*/lib[^/]*\.so\.\d+$", output_of("dpkg-query", "--listfiles", "libc6"), re.MULTILINE)
    return {Path(name) for name in names}


def is_elf(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def record_packages(root: Root) -> None:
    """Write the status, the file list and the licence of each Debian package that owns a copied file."""
    packages = []
    for listing in sorted(DPKG.glob("info/*.list")):
        paths = [Path(os.fsdecode(line)) for line in listing.read_bytes().splitlines()]
        # Before Debian 13, packages list their files under /lib, which is a link to /usr/lib.
        if not any(path.parent.resolve() / path.name in root.files for path in paths):
            continue
        packages.append(listing.stem)
        root.copy(listing)
        root.copy(listing.with_suffix(".md5sums"))
        licence = Path("/usr/share/doc", listing.stem.partition(":")[0], "copyright")
        if licence.exists():
            root.write(licence, licence.read_bytes())
    root.write(DPKG / "status", output_of("dpkg-query", "--status", *packages).encode())
    print(f"The minimal image has files of {len(packages)} system packages:", *packages)


def main() -> None:
    if shutil.which("dpkg-query") is None:
        sys.exit("BASE_IMAGE has no dpkg-query: the minimal image requires a base that is derived from Debian")
    directory = Path(sys.argv[1])
    for name, mode in NEW_DIRECTORIES.items():
        (directory / name).mkdir(parents=True)
        (directory / name).chmod(mode)
    os.chown(directory / "data", SERVER_USER, SERVER_USER)
    root = Root(directory)
    root.copy(Path("/var/run"))
    for path in needed_paths():
        root.copy(path)
    for path in needed_libraries(root.files):
        root.copy(path)
    for name, text in NEW_FILES.items():
        root.write(Path(name), text.encode())
    record_packages(root)


if __name__ == "__main__":
    main()
