"""Covers server/monitoring/console/page.py: the console page and its assets.

The console's behaviour is tested in tests/integration/test_console.py.
"""

import re
from base64 import b64encode
from hashlib import sha256

import pytest

from server.monitoring.console.page import SCRIPTS, WEB_DIRECTORY, Console
from tests.unit.server.monitoring.http_harness import fetch, serving

TARGET = "/streaming/console"


def policy_of(headers: dict[str, str]) -> dict[str, str]:
    """Its directives by name."""
    directives = (one.strip().partition(" ") for one in headers["content-security-policy"].split(";"))
    return {name: value for name, _, value in directives}


@pytest.mark.asyncio
async def test_the_policy_allows_what_is_in_the_page_only() -> None:
    """This style, this script, and requests to this port; nothing from outside can become HTML."""
    async with serving() as server:
        reply = await fetch(server.port, TARGET)
    assert reply.status == 200
    assert reply.headers["content-type"] == "text/html; charset=utf-8"
    assert reply.headers["x-content-type-options"] == "nosniff"
    policy = policy_of(reply.headers)
    for directive, tag in (("script-src", "script"), ("style-src", "style")):
        (content,) = re.findall(f"<{tag}[^>]*>(.*?)</{tag}>", reply.text, re.DOTALL)
        assert policy[directive] == f"'sha256-{b64encode(sha256(content.encode()).digest()).decode()}'"
    assert (policy["default-src"], policy["connect-src"], policy["img-src"]) == ("'none'", "'self'", "data:")
    assert (policy["require-trusted-types-for"], policy["trusted-types"]) == ("'script'", "'none'")


@pytest.mark.asyncio
async def test_browsers_keep_the_page() -> None:
    """They ask whether it is still the same, and get it only if it is not."""
    async with serving() as server:
        tag = (await fetch(server.port, TARGET)).headers["etag"]
        for known in (tag, f'"x", W/{tag}', "*"):
            reply = await fetch(server.port, TARGET, "GET", f"If-None-Match: {known}")
            assert (reply.status, reply.body, reply.headers["etag"]) == (304, b"", tag)
        assert (await fetch(server.port, TARGET, "GET", 'If-None-Match: "other"')).status == 200


def test_every_file_is_in_the_page() -> None:
    """No script is forgotten."""
    text = Console().text
    assert {*SCRIPTS, "console.css", "console.html"} == {path.name for path in WEB_DIRECTORY.iterdir()}
    assert all((WEB_DIRECTORY / name).read_text() in text for name in SCRIPTS)
