"""Sends the same generated HTTP requests to the real original and to this server, and compares the responses.

A request is a plain GET in which some parts are replaced by variants. Each variant is tried alone, and then in random
combinations. The variants in the `INVALID`, `REFUSED` and `BODIES` tables cause the only allowed differences,
apart from the endpoints that replace those of an external NATS server.
"""

import json
import os
import random
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from http.client import HTTPResponse
from typing import Any
from urllib.parse import unquote

import pytest

from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.original.rounds.site import VARIABLE
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.skipif(not os.environ.get(VARIABLE), reason=f"{VARIABLE} is not set")

SEED = 1
COMBINATIONS = 2000
TIMEOUT_S = 30
HEAD_MAX = (1 << 20) + 4096


def headers(count: int, size: int) -> str:
    return "".join(f"X-{number}: {'x' * size}\r\n" for number in range(count))


VARIANTS = {
    "method": [
        "HEAD",
        "POST",
        "PUT",
        "DELETE",
        "OPTIONS",
        "PATCH",
        "TRACE",
        "PROPFIND",
        "get",
        "head",
        "X-1",
        "G(T",
        "",
    ],
    "origin": ["http://h", "HTTPS://h:8222", "http://user:secret@[::1]:80", "ws://h", "http://", "http:"],
    "prefix": ["/", "//", "/.", "/..", "/a/..", "/%2e", "/%2F", "/a", "/...", "/\\"],
    "path": [
        *(f"/streaming/{name}" for name in ("storez", "clientsz", "channelsz", "isFTActive", "", "x", "Serverz")),
        *("/", "/varz", "/connz", "/routez", "/subsz", "/healthz", "/streaming", "/favicon.ico", "/%76arz"),
        *("/%73treaming/serverz", "/streaming%2Fserverz", "/streaming//serverz", "/streaming/./channelsz"),
    ],
    "suffix": ["/", "//", "/.", "/..", "/../storez", ";a=b", "#a", "%20", "%00", "%0d%0a", "%FF", "é", "\udcff", "{|}"],
    "query": [
        *("?", "??", "?&&=", "?subs=1", "?offset=3&limit=7", "?limit=2&limit=3", "?limit=%35", "?limit=5;offset=1"),
        *("?limit=5#a", "?limit=%zz&offset=2", "?channel=a+b", "?client=é", "?callback=f", "?a=//b/../c"),
        *('?a="<{|}>^`\\', "?a=\udcff", "?a=" + "x" * 8000, "?a= b", "?a=\tb", "?a=\x7f"),
    ],
    "version": ["HTTP/1.0", "HTTP/1.2", "HTTP/2.0", "HTTP/0.9", "HTTP/1", "HTTP/1.10", "http/1.1", "HTTP/1.1 "],
    "host": ["", "Host:\r\n", "host:h:8222\r\n", "HOST: \t[::1]:80 \r\n", "Host: a_b.example.\r\n"],
    "connection": [
        *(f"Connection: {value}\r\n" for value in ("close", "Keep-Alive", "TE, Close", "")),
        "Connection: TE\r\nConnection: close\r\n",
        "Proxy-Connection: close\r\n",
        "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n",
        "Connection: Upgrade\r\nUpgrade: websocket\r\n",
    ],
    "headers": [
        *(headers(count, 10) for count in (63, 64, 101, 1000, 30_000)),
        *(headers(1, size) for size in (4096, 8191, 12_000, 65_536, 1_000_000, HEAD_MAX)),
        *(headers(100, 10_000), headers(110, 10_000), "x" * 20_000 + ": y\r\n"),
        *("X:\r\n", "X: é\udcff\r\n", "X: a\tb \r\n", "X: a\r\n\tb\r\n c\r\n", "X: a\r\n \r\n", "x_y.z!: 1\r\n"),
        *("X : y\r\n", "X\r\n", "é: y\r\n", "X: \x00\r\n", "X: \x7f\r\n", "X: a\rb\r\n"),
        *("Accept-Encoding: gzip\r\n", "Range: bytes=0-1\r\n", "If-None-Match: *\r\n", "Authorization: Basic eDp5\r\n"),
        *("Expect: 100-continue\r\n", "Origin: http://h\r\nAccess-Control-Request-Method: GET\r\n"),
    ],
    "body": ["Content-Length: 0\r\n\r\n"],
    "newline": ["\n"],
}

BODIES = {
    "body": [
        "Content-Length: 2\r\n\r\n{}",
        "Content-Length: 100000\r\n\r\n" + "x" * 100_000,
        "Content-Length: 0\r\nContent-Length: 0\r\n\r\n",
        "Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
    ]
}
"""This server closes the connection after the response (O305)."""

INVALID = {
    "start": ["\r\n"],
    "suffix": ["%", "%zz"],
    "host": ["Host: a\r\nHost: b\r\n", "Host: a b\r\n", " X: y\r\nHost: h\r\n"],
    "headers": ["Expect: something\r\n"],
    "body": [
        "Content-Length: -1\r\n\r\n",
        "Content-Length: 0\r\nContent-Length: 1\r\n\r\n",
        "Transfer-Encoding: x\r\n\r\n",
    ],
}
"""The original rejects these, and this server may answer them (O312)."""

REFUSED = {
    "method": ["CONNECT"],
    "query": ["?a=" + "x" * 9000, "?a=" + "x" * 20_000, "?" + "a&" * 100],
    "host": [f"Host: {'h' * 20_000}\r\n"],
    "headers": [": y\r\n"],  # whether the original accepts it depends on the version of Go
}
"""This server may reject these (O305, O312)."""

PLACEHOLDERS = {("/healthz", 503, 200), ("/connz", 400, 200), ("/subsz", 400, 200)}
"""The original's status and ours with an external NATS server (O304).

The original's `/healthz` always fails then, and this server does not validate the parameters of its empty lists.
"""


@dataclass(frozen=True)
class Request:
    start: str = ""
    method: str = "GET"
    origin: str = ""
    prefix: str = ""
    path: str = "/streaming/serverz"
    suffix: str = ""
    query: str = ""
    version: str = "HTTP/1.1"
    host: str = "Host: h\r\n"
    connection: str = ""
    headers: str = ""
    body: str = "\r\n"
    """The headers that announce the body, the empty line, and the body."""
    newline: str = "\r\n"

    def encode(self) -> bytes:
        line = f"{self.method} {self.origin}{self.prefix}{self.path}{self.suffix}{self.query} {self.version}\r\n"
        head = (self.start + line + self.host + self.connection + self.headers).replace("\r\n", self.newline)
        return (head + self.body).encode(errors="surrogateescape")

    def has(self, table: dict[str, list[str]]) -> bool:
        return any(getattr(self, part) in values for part, values in table.items())

    def __str__(self) -> str:
        return str({part: value[:60] for part, value in vars(self).items() if value != getattr(Request, part)})


def requests() -> Iterator[Request]:
    yield from (Request(method=method, path="*") for method in ("OPTIONS", "GET"))
    yield from (Request(origin=origin, path="") for origin in ("", "http://h", "varz"))
    for size in (HEAD_MAX, HEAD_MAX + 1):
        yield Request(headers=headers(1, size - len(Request(headers=headers(1, 0)).encode())))
    for table in (VARIANTS, BODIES, INVALID, REFUSED):
        yield from (Request(**{part: value}) for part, values in table.items() for value in values)
    choice, parts = random.Random(SEED), {**VARIANTS, "body": VARIANTS["body"] + BODIES["body"]}
    for _ in range(COMBINATIONS):
        chosen = {"path", *choice.sample(list(parts), choice.randint(1, 4))}
        yield Request(**{part: choice.choice(parts[part]) for part in sorted(chosen)})


@dataclass(frozen=True)
class Outcome:
    """The parts of a response that a client can rely on. Error texts and JSON fields are compared elsewhere."""

    status: int
    location: str = ""
    json_type: str = ""
    allowed_origin: str = ""
    paging: tuple[Any, ...] = ()
    is_reusable: bool = False


def outcome(port: int, request: Request) -> Outcome:
    with socket.create_connection((HOST, port), TIMEOUT_S) as connection:
        with suppress(ConnectionError):  # a rejection may precede the end of the request
            connection.sendall(request.encode())
        with HTTPResponse(connection, method="HEAD" if request.method == "HEAD" else "GET") as response:
            response.begin()
            if response.status >= 400 and response.status != 404:
                return Outcome(response.status)
            body = response.read()
        content_type = response.getheader("Content-Type", "")
        document = json.loads(body) if body and content_type == "application/json" else {}
        is_reusable = False
        if not response.will_close:
            connection.sendall(Request(path="/streaming/isFTActive").encode())
            is_reusable = connection.recv(4096).startswith(b"HTTP/1.1 204 ")
        return Outcome(
            response.status,
            unquote(response.getheader("Location", "")),
            content_type if content_type.startswith("application/") else "",
            response.getheader("Access-Control-Allow-Origin", ""),
            (document.get("offset"), document.get("limit")) if "cluster_id" in document else (),
            is_reusable,
        )


def is_allowed(request: Request, original: Outcome, ours: Outcome) -> bool:
    if request.has(INVALID):
        return original.status >= 400 and ours.status < 500
    if request.has(REFUSED):
        return ours.status in (400, 405, 414, 431)
    if request.has(BODIES):
        original = replace(original, is_reusable=False)
    rejections = (400, 431, 505)  # a request with two errors may be rejected for either
    return ours == original or (ours.status in rejections and original.status in rejections and is_combined(request))


def is_combined(request: Request) -> bool:
    return sum(value != getattr(Request, part) for part, value in vars(request).items()) > 1


@pytest.mark.spec("O305", "O312", "O313")
@pytest.mark.parametrize("nats", ["embedded", "external"])
def test_responses_equal_those_of_the_original(nats: str) -> None:
    with ExitStack() as stack:
        ports = []
        for command in ([os.environ[VARIABLE]], []):
            url = stack.enter_context(NatsProcess()).url if nats == "external" else None
            server = ServerProcess(store="MEMORY", nats_url=url, monitoring=True, command=command)
            ports.append(stack.enter_context(server).monitoring_port or 0)
        differences = []
        for request in requests():
            original, ours = (outcome(port, request) for port in ports)
            if nats == "external" and (request.path, original.status, ours.status) in PLACEHOLDERS:
                continue
            if not is_allowed(request, original, ours):
                differences.append(f"{request}\n  original: {original}\n  ours:     {ours}")
        assert "[ERR]" not in server.log
    assert not differences, f"{len(differences)} differences:\n" + "\n".join(differences)
