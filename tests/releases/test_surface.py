"""The options, configuration keys, commands, endpoints, metrics and client API of the last release still exist."""

import ast
import asyncio
import importlib.util
import json
import re
import tomllib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import click
import pytest
import typer

from server.admin.main import app
from server.cli.flag_table import FLAGS
from server.commands import bench, pub, sub
from server.commands.command_line import Command
from server.config.table.file_keys import ADDRESS_KEYS, CHANNEL_KEYS, KEYS, OWN_KEYS, SECTIONS
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import fetch, wait_page
from tests.support.servers.releases import NEWEST
from tests.support.servers.server_process import REPOSITORY, ServerProcess

RELEASED = json.loads((Path(__file__).parent / NEWEST / "surface.json").read_text())

WITHDRAWN: set[str] = set()
"""The names that were removed on purpose since that release. The changelog has their upgrade steps."""


def keys() -> set[str]:
    """Return the configuration keys, each with the name of its section."""
    tables = {"": KEYS, "nats.": OWN_KEYS, "channels.": CHANNEL_KEYS}
    tables |= {f"{name}.": section.keys for section in SECTIONS for name in section.names}
    return {prefix + name for prefix, table in tables.items() for key in table for name in key.names} | {
        f"nats.{name}" for name in ADDRESS_KEYS
    }


def words(command: click.Command, path: str = "") -> Iterator[str]:
    """Yield the commands, options and arguments of `stan-admin`."""
    for parameter in command.get_params(click.Context(command)):
        yield from (path + word for word in (*parameter.opts, *parameter.secondary_opts))
    for name, one in getattr(command, "commands", {}).items():
        yield path + name
        yield from words(one, f"{path}{name} ")


def options(command: Command) -> set[str]:
    """Return the options that a client's help lists."""
    return set(re.findall(r"(?<= )--?[a-z_]+(?=[ ,])", command.usage()))


def scripts() -> set[str]:
    """Return the commands that an installation provides."""
    return set(tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["scripts"])


def client_api() -> Iterator[str]:
    """Yield the Python client's functions, methods and parameters. It cannot be imported without nats-py."""
    for path in (REPOSITORY / "clients/python/stan").rglob("*.py"):
        module = ast.parse(path.read_text())
        classes = {f"{one.name}.": one.body for one in module.body if isinstance(one, ast.ClassDef)}
        for prefix, body in {"": module.body, **classes}.items():
            for one in body:
                if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef):
                    yield prefix + one.name
                    yield from (f"{prefix}{one.name}({arg.arg})" for arg in (*one.args.args, *one.args.kwonlyargs))


OFFERED: dict[str, Callable[[], set[str]]] = {
    "options": lambda: {name for flag in FLAGS for name in flag.names},
    "keys": keys,
    "scripts": scripts,
    "stan-admin": lambda: set(words(typer.main.get_command(app))),
    "stan-pub": lambda: options(pub.COMMAND),
    "stan-sub": lambda: options(sub.COMMAND),
    "stan-bench": lambda: options(bench.COMMAND),
    "python client": lambda: set(client_api()),
}


@pytest.mark.parametrize("kind", OFFERED)
def test_no_released_name_or_alias_is_removed(kind: str) -> None:
    assert set(RELEASED[kind]) - OFFERED[kind]() <= WITHDRAWN


def test_released_modules_can_still_be_run() -> None:
    assert [name for name in RELEASED["modules"] if importlib.util.find_spec(name) is None] == []


def fields(value: object, path: str = "") -> Iterator[str]:
    """Return the paths of a document's values. `[]` stands for each item of a list."""
    if isinstance(value, dict):
        for name, one in value.items():
            yield f"{path}.{name}"
            yield from fields(one, f"{path}.{name}")
    elif isinstance(value, list):
        for one in value:
            yield from fields(one, f"{path}[]")


def metrics(text: str) -> Iterator[str]:
    """Return the names of the metrics and of their labels."""
    for name, labels in re.findall(r"(?m)^(\w+)({.*})?", text):
        yield name
        yield from (f"{name}.{label}" for label in re.findall(r'(\w+)="', labels))


@asynccontextmanager
async def busy(server: ServerProcess) -> AsyncIterator[None]:
    """Keep one message pending for both a durable and a queue group. Some metrics exist only once that is logged."""
    async with await RawClient.connect(server.url, "me") as client:
        subscriptions = [
            await client.subscribe("a", durable_name="d", queue_group=name, auto_ack=False) for name in ("", "g")
        ]
        await client.publish("a", b"x")
        for subscription in subscriptions:
            await subscription.next()
        url = f"{server.monitoring_url}/streaming/channelsz?channel=a&subs=1"
        await asyncio.to_thread(wait_page, url, lambda page: all(one["pending_count"] for one in page["subscriptions"]))
        yield


def read_page(url: str) -> set[str]:
    """Return the fields of an endpoint, or nothing if the endpoint is meant for people."""
    reply = fetch(url)
    assert reply.status == (204 if url.endswith("isFTActive") else 200), (url, reply)
    match reply.headers["Content-Type"].partition(";")[0]:
        case "application/json":
            return set(fields(json.loads(reply.text)))
        case "text/plain":
            return set(metrics(reply.text))
    return set()


@pytest.mark.asyncio
async def test_endpoints_and_json_outputs_keep_their_released_fields() -> None:
    found = {}
    with ServerProcess(monitoring=True) as server:
        async with busy(server):
            for path in RELEASED["pages"]:
                found[path] = await asyncio.to_thread(read_page, server.monitoring_url + path)
            for command in RELEASED["documents"]:
                words = (*command.split(), "--json", "--monitor", server.monitoring_url)
                done = await asyncio.to_thread(in_process, *words)
                found[command] = set(fields(done.document))
    had = (RELEASED["pages"] | RELEASED["documents"]).items()
    assert [(name, gone) for name, all_of_it in had if (gone := set(all_of_it) - found[name])] == []
