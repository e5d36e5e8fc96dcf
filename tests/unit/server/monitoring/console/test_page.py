"""The console page and its assets. Its behaviour is tested in tests/integration/monitoring/test_console.py."""

import re
from base64 import b64encode
from hashlib import sha256

import pytest

from server.monitoring.console.page import SCRIPTS, WEB_DIRECTORY, Console
from tests.unit.server.monitoring.http_harness import fetch, serving

TARGET = "/streaming/console"


def policy_of(headers: dict[str, str]) -> dict[str, str]:
    """Return the directives of the Content-Security-Policy header, by name."""
    directives = (one.strip().partition(" ") for one in headers["content-security-policy"].split(";"))
    return {name: value for name, _, value in directives}


@pytest.mark.asyncio
async def test_content_security_policy_allows_only_the_pages_own_script_and_style() -> None:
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
async def test_matching_etag_gets_304() -> None:
    async with serving() as server:
        tag = (await fetch(server.port, TARGET)).headers["etag"]
        for known in (tag, f'"x", W/{tag}', "*"):
            reply = await fetch(server.port, TARGET, "GET", f"If-None-Match: {known}")
            assert (reply.status, reply.body, reply.headers["etag"]) == (304, b"", tag)
        assert (await fetch(server.port, TARGET, "GET", 'If-None-Match: "other"')).status == 200


def test_every_web_asset_is_embedded_in_the_page() -> None:
    text = Console().text
    assert {*SCRIPTS, "console.css", "console.html"} == {path.name for path in WEB_DIRECTORY.iterdir()}
    assert all((WEB_DIRECTORY / name).read_text() in text for name in SCRIPTS)
