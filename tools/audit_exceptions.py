"""Validates the exceptions of the audits, and prints them as options for pip-audit or as a Grype configuration.

Neither scanner's own ignore rules can expire.
"""

import argparse
import datetime as dt
import json
import re
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

LOCK: Final = Path(__file__).resolve().parent.parent / "requirements/runtime.txt"

_TEXTS: Final = {
    "id": (r"[A-Z]+(-[A-Za-z0-9]+)+", "one advisory ID as the audit prints it, with a prefix such as CVE- or GHSA-"),
    "package": (r"[A-Za-z0-9][A-Za-z0-9_.+/~-]*", "one package name as the audit prints it"),
    "reason": (r"(?s).*\w.*", "a text that explains why the finding is acceptable"),
}
"""The pattern that each text must match, and its description for errors."""


class Entry(NamedTuple):
    """An accepted finding. `expires` is the last day on which it is accepted."""

    id: str
    package: str
    reason: str
    expires: dt.date


def read(path: Path, today: dt.date) -> list[Entry]:
    """Return the exceptions in `path`. Raises OSError, or ValueError if one is malformed or has expired."""
    try:
        document = tomllib.loads(path.read_text(encoding="utf-8-sig"))
    except UnicodeDecodeError:
        raise ValueError("the file must be saved as UTF-8") from None
    tables = document.pop("exception", [])
    if document:
        raise ValueError(f"unknown key {next(iter(document))!r}, allowed: [[exception]]")
    if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
        raise ValueError("each exception must begin with [[exception]], in double brackets")
    entries = [_parse(table, f"exception {number}") for number, table in enumerate(tables, 1)]
    expired = [f"{one.id} in {one.package} expired after {one.expires}" for one in entries if one.expires < today]
    if expired:
        raise ValueError(f"{', '.join(expired)}: remove the exception, or review its reason and set a new date")
    return entries


def _parse(table: dict[str, Any], name: str) -> Entry:
    keys = ", ".join(Entry._fields)
    for key in table:
        if key not in Entry._fields:
            raise ValueError(f"{name}: unknown key {key!r}, allowed: {keys}")
    for key in Entry._fields:
        if key not in table:
            raise ValueError(f"{name}: {key} is missing, required: {keys}")
    for key, (pattern, allowed) in _TEXTS.items():
        if not isinstance(table[key], str) or not re.fullmatch(pattern, table[key]):
            raise ValueError(f"{name}: {key} is {table[key]!r}, allowed: {allowed}")
    if type(table["expires"]) is not dt.date:  # `isinstance` would accept a date with a time
        raise ValueError(f"{name}: expires is '{table['expires']}', allowed: a date as YYYY-MM-DD, without quotes")
    return Entry(**table)


def grype_config(entries: Sequence[Entry]) -> str:
    """Return the ignore rules as JSON, which is valid YAML. Grype reads a package name as a regular expression."""
    rules = [
        {"vulnerability": entry.id, "include-aliases": True, "package": {"name": re.escape(entry.package)}}
        for entry in entries
    ]
    return json.dumps({"ignore": rules})


def pip_audit_options(entries: Sequence[Entry]) -> str:
    """Return options only for the locked packages, because pip-audit ignores an advisory in every package."""
    locked = re.findall(r"(?m)^([\w-]+)==", LOCK.read_text(encoding="utf-8"))
    relevant = [entry for entry in entries if re.sub(r"[-_.]+", "-", entry.package.lower()) in locked]
    return " ".join(f"--ignore-vuln={entry.id}" for entry in relevant)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scanner", choices=("grype", "pip-audit"))
    parser.add_argument("file", type=Path)
    arguments = parser.parse_args()
    try:
        entries = read(arguments.file, dt.datetime.now(dt.UTC).date())
    except (OSError, ValueError) as error:
        print(f"{arguments.file}: {error}", file=sys.stderr)
        return 1
    for entry in entries:
        print(f"Exception until {entry.expires}: {entry.id} in {entry.package}: {entry.reason}", file=sys.stderr)
    print(grype_config(entries) if arguments.scanner == "grype" else pip_audit_options(entries))
    return 0


if __name__ == "__main__":
    sys.exit(main())
