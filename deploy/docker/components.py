"""Writes the project's licence, and a list of the installed components with their licences, into a directory.

usage: python deploy/docker/components.py [DIRECTORY]     the default is the Python environment's

The Dockerfiles run this script in the checkout, with the server's Python. The list is read from what is installed, so
it matches the image's architecture and versions.
"""

# ruff: noqa: INP001  this file is a script, not part of a package

import importlib.metadata
import json
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

HEADER = """\
Components of this image, as it was built

{name} {version}: {license}
    text: {licence_file}

Python and the system's packages come from the base image. On Debian, /var/lib/dpkg/status lists the packages, each
has its notices in /usr/share/doc/PACKAGE/copyright, and https://snapshot.debian.org has their source code. The texts
of the GPL, the LGPL and the Apache License are in /usr/share/common-licenses.

The Python packages below are unmodified, and PyPI has them under these names and versions. Where a package includes a
component without its notices, they are in that component's source code.
For a Go module, see https://pkg.go.dev/MODULE@VERSION?tab=licenses.
"""

UNDECLARED_LICENCES = {
    # Libraries in wheels
    "libcom_err": "MIT",
    "libcrc32c": "BSD-3-Clause",
    "libcrypt": "LGPL-2.1-or-later",
    "libcrypto": "Apache-2.0",
    "libgssapi_krb5": "MIT",
    "libk5crypto": "MIT",
    "libkeyutils": "LGPL-2.1-or-later",
    "libkrb5": "MIT",
    "libkrb5support": "MIT",
    "liblber": "OLDAP-2.8",
    "libldap": "OLDAP-2.8",
    "libpq": "PostgreSQL",
    "libsasl2": "BSD-Attribution-HPND-disclaimer",
    "libssl": "Apache-2.0",
    "openssl": "Apache-2.0",
    # Modules of nats-server
    "github.com/antithesishq/antithesis-sdk-go": "MIT",
    "github.com/google/go-tpm": "Apache-2.0",
    "github.com/klauspost/compress": "BSD-3-Clause AND Apache-2.0 AND MIT",
    "github.com/minio/highwayhash": "Apache-2.0",
    "github.com/nats-io/jwt/v2": "Apache-2.0",
    "github.com/nats-io/nkeys": "Apache-2.0",
    "github.com/nats-io/nuid": "Apache-2.0",
    "golang.org/x/crypto": "BSD-3-Clause",
    "golang.org/x/sys": "BSD-3-Clause",
    "golang.org/x/time": "BSD-3-Clause",
}
"""The licences of the components whose packages do not declare them. A test fails if an upgrade adds another one."""

UNKNOWN = "unknown licence"
NOTICE_FILE = re.compile(r"LICEN[CS]E|COPYING|NOTICE|AUTHORS")


def declared_licence(package: importlib.metadata.Distribution) -> str:
    """Return a package's licence from the most exact field of its metadata that names one."""
    fields = package.metadata
    classifiers = [text for text in fields.get_all("Classifier", []) if text.startswith("License ::")]
    names = [
        *fields.get_all("License-Expression", []),
        *fields.get_all("License", []),
        *(text.rpartition(" :: ")[2] for text in classifiers),
    ]
    return names[0].partition("\n")[0] if names else UNKNOWN


def go_modules(program: Path) -> Iterator[str]:
    """Describe the modules in a Go program's build information, which `go version -m` prints too."""
    yield "Go's standard library: BSD-3-Clause"
    for module, version in re.findall(rb"\ndep\t(\S+)\t(v\S+)", program.read_bytes()):
        yield f"{module.decode()} {version.decode()}: {UNDECLARED_LICENCES.get(module.decode(), UNKNOWN)}"


def linked_components(bill: Path) -> Iterator[str]:
    """Describe the components in a wheel's CycloneDX bill of materials, such as Rust crates."""
    for component in json.loads(bill.read_bytes()).get("components", []):
        name = component["name"]
        declared = [entry["expression"] for entry in component.get("licenses", []) if "expression" in entry]
        licence = " AND ".join(declared) or UNDECLARED_LICENCES.get(name, UNKNOWN)
        version = component.get("version", "of unknown version")
        yield f"{name} {version}: {licence}"


def included_components(file: Path) -> Iterator[str]:
    """Describe the third-party components that one file of a package contains or lists."""
    if file.name in {"nats-server", "nats-server.exe"}:
        yield from go_modules(file)
    elif file.parent.name.endswith(".libs"):
        library = file.name.partition("-")[0]
        yield f"{file.name}: {UNDECLARED_LICENCES.get(library, UNKNOWN)}"
    # auditwheel's bill repeats some of the libraries in .libs, and names no licences.
    elif file.parent.name == "sboms" and not file.name.startswith("auditwheel"):
        yield from linked_components(file)


def describe(package: importlib.metadata.Distribution) -> str:
    files = [Path(file.locate()) for file in package.files or []]
    included = {component for file in files for component in included_components(file)}
    lines = [
        f"{package.name} {package.version}: {declared_licence(package)}",
        *(f"    text: {file}" for file in files if NOTICE_FILE.match(file.name)),
        *(f"    includes {component}" for component in sorted(included)),
    ]
    return "\n".join(lines) + "\n"


def main() -> None:
    directory = sys.argv[1] if len(sys.argv) > 1 else sys.prefix
    licence = Path(directory, "LICENSE")
    licence.write_bytes(Path("LICENSE").read_bytes())  # a copy would keep the checkout's mode

    project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["project"]
    packages = sorted(importlib.metadata.distributions(), key=lambda package: package.name.lower())
    sections = [HEADER.format(licence_file=licence, **project), *map(describe, packages)]
    licence.with_name("COMPONENTS").write_text("\n".join(sections), encoding="utf-8")


if __name__ == "__main__":
    main()
