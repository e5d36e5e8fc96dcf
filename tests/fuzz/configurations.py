"""Generates configuration files and compares this server's verdict with `nats-server -t` (O621).

The files have variables that are named like settings. No file may raise anything but a ConfigError. This server accepts
the NATS part of a file exactly if nats-server does, apart from the deliberate differences in `_is_tolerated` and
`OUR_REFUSALS`.
"""

import json
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from hypothesis import strategies as st

from server.cli import effective_config
from server.cli.evaluate import evaluate
from server.config.syntax.grammar import parse_file
from server.config.table import file_keys
from server.config.table.file_keys import Key, KeyType
from server.errors import ConfigError
from server.nats.embedded.command import config_text
from server.node.component_options import child_config
from tests.unit.server.config.nats_judge import judge

type Schema = str | Mapping[str, Schema] | Sequence[Schema]
"""The text of a valid value, the keys of a block, or the items of an array."""

_LOGIN: Final = {"user": "ann", "username": "ann", "pass": "hush", "password": '"hush"', "timeout": "2"}
_RULE: Final = {"allow": ['">"'], "deny": ["secret"]}
_PERMISSIONS: Final = {"publish": _RULE, "subscribe": ['">"'], "allow_responses": "true"}
_USER: Final = {"user": "bob", "password": "hush", "permissions": _PERMISSIONS}
_LISTENER: Final = {"host": "127.0.0.1", "port": "-1", "advertise": '"127.0.0.1:7"', "authorization": _LOGIN}
_NATS: Final[Schema] = {
    "host": "127.0.0.1",
    "port": "4222",
    "listen": '"127.0.0.1:4222"',
    "http_port": "8222",
    "debug": "true",
    "log_file": "log",
    "server_name": "one",
    "server_tags": ["eu"],
    "max_payload": "2MB",
    "max_pending": "8MB",
    "max_connections": "100",
    "write_deadline": '"2m"',
    "ping_interval": '"1m"',
    "authorization": {**_LOGIN, "token": "hush", "users": [_USER], "default_permissions": _PERMISSIONS},
    "accounts": {"A": {"users": [_USER], "exports": [{"stream": "news"}], "limits": {"max_subs": "100"}}},
    "cluster": {**_LISTENER, "name": "east", "routes": ['"nats://127.0.0.1:7"'], "no_advertise": "true"},
    "gateway": {**_LISTENER, "name": "east", "gateways": [{"name": "west", "url": '"nats://127.0.0.1:7"'}]},
    "leafnodes": {**_LISTENER, "remotes": [{"url": '"nats://127.0.0.1:7"'}]},
    "websocket": {**_LISTENER, "no_tls": "true"},
    "mqtt": {"port": "-1", "authorization": _LOGIN},
    "jetstream": {"store_dir": "js", "max_mem": "1GB", "domain": "hub"},
    "mappings": {"old": "new"},
    "tls": {"timeout": "2", "verify": "false", "cipher_suites": ["TLS_RSA_WITH_AES_128_CBC_SHA"]},
}

_BY_TYPE: Final[Mapping[KeyType, Schema]] = {
    KeyType.STRING: "name",
    KeyType.BOOL: "true",
    KeyType.INTEGER: "10",
    KeyType.DURATION: '"1s"',
    KeyType.STRINGS: ["a"],
    KeyType.URLS: ['"nats://127.0.0.1:7"'],
    KeyType.DURATIONS: ['"1s"'],
    KeyType.STORE: "file",
}
_ODD: Final = (
    "0", "-1", "1.5", "9223372036854775807", "-9223372036854775808", "false", '""', '" "', '"a b"', '"é"',
    r'"\x00"', r'"\xff"',
    '"a:b:c"', '"[::1"', '"nats://[x"', '"{x}"', "2016-05-04T10:11:12Z", "[]", "[1 ]", "[[]]", "[{}]", "{}", "{a: {}}",
)  # fmt: skip

OUR_REFUSALS: Final = re.compile(
    "max_payload|max_pending|advertise|ping_interval|must be -1 |--log_size_limit|valid UTF-8|"
    "retype the value|could not parse|NUL|Can't start monitoring"
)
"""Error messages for values that pass `nats-server -t` but cannot be used."""

_ADAPTED: Final = re.compile("insecure cipher suites|cannot contain spaces|is string, not int64|write_deadline")


def _keys(keys: Sequence[Key]) -> dict[str, Schema]:
    return {name: _BY_TYPE[key.type] for key in keys for name in key.names[:2]}


def _streaming() -> Schema:
    sections = {section.names[0]: _keys(section.keys) for section in file_keys.SECTIONS}
    sections["store_limits"]["channels"] = {"orders": _keys(file_keys.CHANNEL_KEYS)}
    return _keys(file_keys.KEYS) | sections


_STREAMING: Final = _streaming()


def _names(schema: Schema) -> Iterator[str]:
    if isinstance(schema, Mapping):
        for name, inner in schema.items():
            yield name
            yield from _names(inner)
    elif not isinstance(schema, str):
        for inner in schema:
            yield from _names(inner)


_NAMES: Final = sorted({*_names(_NATS), *_names(_STREAMING)})


@dataclass(frozen=True)
class Generated:
    """The top-level entries for NATS, and the entries of the `streaming` block."""

    nats: str
    streaming: str

    @property
    def top_keys(self) -> list[str]:
        """Return the keys of the top-level NATS entries."""
        with suppress(ConfigError):
            return list(parse_file("", {}, lambda _path: self.nats).root.entries)
        return []


@dataclass
class _Block:
    """A block that is being written."""

    keys: Sequence[str]
    lines: list[str]


def _value(random: Random, schema: Schema, around: Sequence[_Block]) -> str:
    if random.random() < 0.04:
        return random.choice(_ODD)
    if isinstance(schema, str):
        return schema
    if isinstance(schema, Mapping):
        return f"{{\n{_entries(random, schema, around)}}}"
    return f"[\n{_value(random, schema[0], around)}\n]"


def _entries(random: Random, schema: Mapping[str, Schema], around: Sequence[_Block]) -> str:
    """Generate some keys of a block. A value may be moved into a variable defined in this block or an enclosing one."""
    block = _Block(list(schema), [])
    scopes = [*around, block]
    blocks = [key for key, inner in schema.items() if not isinstance(inner, str)]
    chosen = random.sample(block.keys, min(random.randint(1, 3), len(schema))) + random.sample(blocks, bool(blocks))
    for key in dict.fromkeys(chosen):
        if random.random() < 0.35:
            place = random.randrange(len(scopes))
            name = random.choice((key, key, random.choice(scopes[place].keys), random.choice(_NAMES)))
            name = random.choice((str.upper, str.upper, str.title, str.lower))(name)
            value = _value(random, schema[key], scopes[: place + 1])
            scopes[place].lines.append(f"{name}: {value}\n")
            block.lines.append(f"{key}: ${name}\n")
        else:
            value = _value(random, schema[key], scopes)
            block.lines.append(f"{key}: {value}\n")
    return "".join(block.lines)


def generate(random: Random) -> Generated:
    """Generate one configuration file."""
    assert isinstance(_NATS, Mapping)
    assert isinstance(_STREAMING, Mapping)
    return Generated(_entries(random, _NATS, ()), _entries(random, _STREAMING, ()))


inputs: Final = st.randoms(use_true_random=True).map(generate)


def _read(text: str, directory: Path) -> str:
    """Run the `-t` check in this process and return the embedded server's file. Raises ConfigError."""
    path = directory / "stan.conf"
    path.write_text(text)
    options = evaluate({"c": str(path)}, {}).options
    document = effective_config.document(options)
    json.dumps(document)
    effective_config.text(document)
    return config_text(child_config(options), str(directory))


def check_errors(generated: Generated) -> None:
    """Check that reading raises only ConfigError, with or without a `streaming` block."""
    nats, streaming = generated.nats, generated.streaming
    with tempfile.TemporaryDirectory() as directory:
        for text in (nats, streaming, f"streaming {{\n{streaming}}}", f"{nats}streaming {{\n{streaming}}}"):
            with suppress(ConfigError):
                _read(text, Path(directory))


def check_verdict(generated: Generated) -> None:
    """Check that this server and nats-server give the NATS part the same verdict."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        theirs = judge(generated.nats, directory)
        try:
            ours = judge(_read(f"{generated.nats}streaming {{}}", directory), directory)
        except ConfigError as error:
            if theirs.is_accepted and not OUR_REFUSALS.search(str(error)):
                raise
            return
    if theirs.is_accepted:
        assert ours.is_accepted, (generated.nats, ours.output)
    elif ours.is_accepted:
        assert _is_tolerated(generated, theirs.output), (generated.nats, theirs.output)


def _is_tolerated(generated: Generated, complaint: str) -> bool:
    """Whether the value is adapted (server/config/reading/nats_adapted.py).

    A top-level key that is unknown (O113) or repeated (O143) is also tolerated.
    """
    keys = set(generated.top_keys)
    if any(f'unknown field "{key}"' in complaint for key in keys):
        return True
    return len({key.lower() for key in keys}) < len(keys) or _ADAPTED.search(complaint) is not None
