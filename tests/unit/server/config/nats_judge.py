"""Checks a configuration with the real nats-server, and computes the digest it prints for the parsed values."""

import functools
import hashlib
import json
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path

from server.config.syntax.nats_tree import PlainValue
from server.nats.embedded.binary import find

TIMEOUT_S = 20.0

_DIGEST = re.compile(r"\(sha256:([0-9a-f]{64})\)")
_ESCAPED_BY_GO = "<>&\u2028\u2029"
_EXPONENT_BELOW, _EXPONENT_FROM = 1e-6, 1e21


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a check. `digest` is empty if the file was rejected, and `output` is everything printed."""

    digest: str
    output: str

    @property
    def is_accepted(self) -> bool:
        """Whether `nats-server -t` found nothing wrong."""
        return self.digest != ""


@functools.cache
def program() -> Path:
    """Return the installed nats-server. Finding it takes as long as running it."""
    return find()


def wrapped(entries: str) -> str:
    """Wrap `entries` in the map of a referenced variable, so that nats-server accepts whatever they define."""
    return f"x: {{\n{entries}\n}}\nport: $x\nport: 4222\n"


def judge(text: str, folder: Path, environ: Mapping[str, str] | None = None) -> Verdict:
    """Write `text` to a file in `folder` and run `nats-server -t` on it."""
    path = folder / "judged.conf"
    path.write_bytes(text.encode())
    command = [program(), "-t", "-c", path]
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
        timeout=TIMEOUT_S,
        env=dict(environ or {}),
    )
    output = done.stdout + done.stderr
    digest = _DIGEST.search(output)
    assert (digest is not None) == (done.returncode == 0), output
    return Verdict(digest[1] if digest else "", output)


def digest_of(value: PlainValue) -> str:
    """Return the digest that nats-server prints for these values, which is computed from Go's JSON encoding."""
    return hashlib.sha256(f"{_json(value)}\n".encode()).hexdigest()


def _json(value: PlainValue) -> str:
    match value:
        case bool():
            return "true" if value else "false"
        case int():
            return str(value)
        case float():
            return _float(value)
        case str():
            return _string(value)
        case datetime():
            return f'"{value.replace(tzinfo=None).isoformat()}Z"'
        case list():
            return f"[{','.join(map(_json, value))}]"
        case dict():
            return f"{{{','.join(f'{_string(key)}:{_json(item)}' for key, item in sorted(value.items()))}}}"


def _float(value: float) -> str:
    if value and not _EXPONENT_BELOW <= abs(value) < _EXPONENT_FROM:
        digits, _, exponent = f"{Decimal(repr(value)):e}".partition("e")
        digits = digits.rstrip("0").rstrip(".") if "." in digits else digits
        return f"{digits}e{exponent}"
    text = f"{Decimal(repr(value)):f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def _string(text: str) -> str:
    return '"' + "".join(map(_character, text)) + '"'


def _character(char: str) -> str:
    if "\udc80" <= char <= "\udcff":  # a byte that is no UTF-8
        return "\ufffd"
    if char in _ESCAPED_BY_GO:
        return f"\\u{ord(char):04x}"
    return json.dumps(char, ensure_ascii=False)[1:-1]
