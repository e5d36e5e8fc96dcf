"""Secrets do not leak, wherever they are configured and whatever they contain (O243, O565).

No part of a secret appears in a message, is resolved as a host name, or is sent in the clear.
"""

import shlex
from collections.abc import Callable, Iterator
from itertools import product

import pytest

from server.admin.access.monitoring_client import Monitor
from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.errors import OptionError, ServerError
from server.nats import address
from store.errors import SourceError
from store.sql.source import DRIVERS, parse_source
from tests.support.effort import sized

PARTS = ("qzjx", "wvkq", "jqxz")
"""The fragments from which the test secrets are built. They occur in no other string."""

BETWEEN = "/@?#%:;,&=+ '\"\\$!()[]{}<>|~^`*\t_"
SECRETS = [f"{PARTS[0]}{one}{PARTS[1]}{other}{PARTS[2]}" for one, other in product(BETWEEN, repeat=2)]

SOURCES = (
    "postgres://stan:{}@127.0.0.1:45432/stan",
    "postgresql://stan:{}@db/stan?sslmode=disable",
    "postgres://stan:{}@db",
    "postgres://db/stan?user=stan&password={}",
    "user=stan password={} dbname=stan",
    "dbname=stan password='{}'",
    "stan:{}@tcp(db:3306)/stan",
    "stan:{}@tcp(db:3306)/stan?readTimeout=5s",
    "stan:{}@unix(/run/socket)/stan",
    "stan:{}@tcp(db:3306)",
    "stan:{}@/stan",
    "stan:{}/stan",
    "stan@tcp(db:3306)/stan?password={}",
    "{}",
)

LINES = (
    "-ns nats://stan:{}@127.0.0.1:4222",
    "-ns nats://stan:{}@127.0.0.1",
    "-ns stan:{}@127.0.0.1:x",
    "-ns nats://stan:{}",
    "-ns nats://{}@127.0.0.1:4222",
    "-ns nats://127.0.0.1:4222,nats://stan:{}@127.0.0.1:4223",
    "-cluster nats://stan:{}@127.0.0.1:6222",
    "-cluster nats://stan:{}@127.0.0.1",
    "-cluster nats://stan:{}",
    "-cluster nats://:6222 -routes nats://stan:{}@127.0.0.1:6222",
    "-cluster nats://:6222 -routes nats://stan:{}@127.0.0.1",
    "-cluster nats://:6222 -routes nats://stan:{}",
    "-user stan -pass {}",
    "-pass {}",
    "-auth {}",
    "-user stan -auth {}",
    "-encryption_key {}",
    "-encryption_key {} -encryption_cipher none",
    "-sql_source {}",
    "-st SQL -sql_driver postgres -sql_source postgres://stan:{}@127.0.0.1:45432/stan",
    "-st SQL -sql_driver mysql -sql_source stan:{}@tcp(127.0.0.1)",
)


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("form", SOURCES)
def test_sql_password_appears_only_in_the_password_field(driver: str, form: str) -> None:
    """No part of the password may appear in an error or another parsed field, for any driver or data source format."""
    for secret in SECRETS:
        try:
            source = parse_source(driver, form.format(secret))
        except SourceError as error:
            seen = str(error)
        else:
            others = {name: value for name, value in source.arguments.items() if name != "password"}
            seen = f"{source} {source.place} {others}"
        assert not [part for part in PARTS if part in seen], (secret, seen)


@pytest.mark.slow
@pytest.mark.parametrize("line", LINES)
def test_command_line_secrets_appear_in_no_message_or_server_address(line: str) -> None:
    # Every seventh secret still has each character in each of the two places.
    for secret in sized(routine=SECRETS[::7], full=SECRETS):
        if "nats:" in line and _names_servers(line, secret):
            continue
        seen = " ".join(_texts([word.format(secret) for word in shlex.split(line)]))
        assert not [part for part in PARTS if part in seen], (secret, seen)


@pytest.mark.parametrize(
    ("url", "look"),
    [
        ("nats://stan:{}@127.0.0.1:4222", lambda url: address.parse(url).shown),
        ("http://stan:{}@127.0.0.1:8222", lambda url: str(vars(Monitor(url)))),
    ],
)
def test_secrets_in_the_urls_of_other_commands_are_never_shown(url: str, look: Callable[[str], str]) -> None:
    for secret in SECRETS:
        try:
            seen = look(url.format(secret))
        except ServerError as error:
            seen = str(error)
        assert not [part for part in PARTS if part in seen], (secret, seen)


def _names_servers(line: str, secret: str) -> bool:
    """Return whether the secret turns the URL into a valid server address, in which no secret can be recognised."""
    return ("@" in secret and ("," in secret or "@" not in line)) or ("," in secret and "//{}" in line)


def _texts(words: list[str]) -> Iterator[str]:
    try:
        found = evaluate(parse(words, FLAGS).given, {})
    except OptionError as error:
        yield f"{error} {error.__cause__}"
        return
    yield f"{found.warnings} {found.options}"
    yield from (address.parse(url).shown for url in found.options.nats_urls)
