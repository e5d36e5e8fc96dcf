"""Queries the monitoring endpoints of a running server over real HTTP."""

import json
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from typing import NamedTuple

TIMEOUT_S = 30.0
POLL_S = 0.05


class Reply(NamedTuple):
    status: int
    headers: Mapping[str, str]
    text: str


def fetch(url: str, *, method: str = "GET", context: ssl.SSLContext | None = None) -> Reply:
    """Send one request. HTTP errors are returned as responses."""
    request = urllib.request.Request(url, method=method)
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_S, context=context) as answer:
            return Reply(answer.status, answer.headers, answer.read().decode())
    except urllib.error.HTTPError as error:
        with error:
            return Reply(error.code, error.headers, error.read().decode())


def page(url: str) -> dict:
    """Return the JSON document of an endpoint, and assert that its status is 200."""
    reply = fetch(url)
    assert reply.status == 200, reply
    return json.loads(reply.text)


def wait_page(url: str, condition: Callable[[dict], bool], *, timeout_s: float = 20.0) -> dict:
    """Poll until `condition` holds for the document, and return it. An endpoint may lag behind an operation."""
    deadline = time.monotonic() + timeout_s
    while True:
        reply = fetch(url)
        if reply.status == 200 and condition(document := json.loads(reply.text)):
            return document
        assert time.monotonic() < deadline, reply
        time.sleep(POLL_S)
