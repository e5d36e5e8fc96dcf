"""A FIPS build of Python refuses the hashes that are not approved, unless a call says that it is not for security."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = ("server", "raft", "store", "stan_common", "clients/python/stan")
UNAPPROVED = ("blake2b", "blake2s", "md5", "sha1")

ON_A_FIPS_BUILD = """
import hashlib

def blake2b(*data, usedforsecurity=True, real=hashlib.blake2b, **options):
    if usedforsecurity:
        raise ValueError("blake2b is disabled for FIPS")
    return real(*data, **options)

hashlib.blake2b = blake2b

from server.broker import queue_mark
from server.broker.requests import marks
from store.machine import closed_connections

print(queue_mark.digest("a"), marks.doubtful_mark(b"a").hex(), closed_connections.digest("a", b"b").hex())
"""


def test_no_unapproved_hash_is_used_for_security() -> None:
    texts = {path: path.read_text(encoding="utf-8") for one in PACKAGES for path in (ROOT / one).rglob("*.py")}
    calls = [
        ast.unparse(node)
        for text in texts.values()
        if any(name in text for name in UNAPPROVED)
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and ast.unparse(node.func).removeprefix("hashlib.") in UNAPPROVED
    ]
    assert calls
    assert [call for call in calls if "usedforsecurity=False" not in call] == []


@pytest.mark.slow
def test_stored_digests_keep_their_values_on_a_fips_build() -> None:
    done = subprocess.run(
        [sys.executable, "-c", ON_A_FIPS_BUILD], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.stdout == "433911c6eb0d 00000087dffa2a53 bb37dea5c027f928\n", done.stderr
