"""Addresses of NATS routes."""

import pytest

from server.cli.nats_settings import complete_route, parse_listen
from server.config.nats_urls import ESCAPES
from server.errors import OptionError


@pytest.mark.spec("O103")
@pytest.mark.parametrize(
    ("url", "address", "login"),
    [
        ("nats://127.0.0.1:6222", "127.0.0.1:6222", {}),
        ("nats://node-1:6222/", "node-1:6222", {}),
        ("nats-route://localhost:1", "localhost:1", {}),
        ("nats://:6222", ":6222", {}),
        ("nats://0.0.0.0:-1", "0.0.0.0:-1", {}),
        ("nats://[::1]:65535", "[::1]:65535", {}),
        ("nats://u:p@h:1", "h:1", {"user": "u", "password": "p"}),
        ("nats://u%40x:p%3A%2F%24@h:1", "h:1", {"user": "u@x", "password": "p:/$"}),
        ("nats://u:p@ss:word@h:1", "h:1", {"user": "u", "password": "p@ss:word"}),
    ],
)
def test_listen_url_is_split_into_address_and_credentials(url: str, address: str, login: dict[str, str]) -> None:
    assert parse_listen(url) == (address, login)


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("h:1", "h:1"),
        ("nats://h", "nats://h"),
        ("nats://h:0", "nats://h:0"),
        ("nats://h:-2", "nats://h:-2"),
        ("nats://h:65536", "nats://h:65536"),
        ("nats://h:x", "nats://h:[REDACTED]"),
        ("nats://h:1/x", "nats://h:[REDACTED]"),
        ("nats://a b:1", "nats://a b:1"),
        ("nats://u:hidden@h:0", "h:0"),
        ("nats://u:hidden@h", "h"),
        ("nats://:hidden@h:1", "h:1"),
        ("nats://u:hidden/@h:1", "h:1"),
        ("nats://u:hidden%ff@h:1", "h:1"),
        ("nats://h\udcff:1", "nats://h\udcff:1"),
    ],
)
def test_unusable_listen_address_is_refused_without_showing_credentials(url: str, shown: str) -> None:
    with pytest.raises(OptionError) as caught:
        parse_listen(url)
    allowed = "nats://[user:pass@]host:port with a port from 1 to 65535, or -1 for any"
    hint = "" if shown == url else f": {ESCAPES}"
    assert str(caught.value) == f"option --cluster must be {allowed}, got {shown!r}{hint}"
    assert caught.value.option == "--cluster"
    assert caught.value.__cause__ is None


@pytest.mark.spec("O103")
@pytest.mark.parametrize("url", ["nats://u@h:1", "nats://u:@h:1"])
def test_user_without_a_password_is_refused_in_listen_and_route_urls(url: str) -> None:
    for read in (parse_listen, complete_route):
        with pytest.raises(OptionError) as caught:
            read(url)
        assert str(caught.value) == "expected cluster password to be set"


@pytest.mark.spec("O102")
def test_route_urls_are_normalised_for_the_nats_server() -> None:
    urls = ("nats://a:1", "nats-route://[::1]:2", "nats://u:p@b:3/", "nats://u ü:p%40$&@c:4")
    assert tuple(map(complete_route, urls)) == (
        "nats://a:1",
        "nats://[::1]:2",
        "nats://u:p@b:3",
        "nats://u%20%C3%BC:p%40%24%26@c:4",
    )


@pytest.mark.parametrize("url", ["a:1", "nats://a:-1", "nats://a:0", "nats://u:hidden@a"])
def test_route_url_without_exactly_one_host_and_a_valid_port_is_refused(url: str) -> None:
    """The NATS server would retry such a route forever."""
    with pytest.raises(OptionError) as caught:
        complete_route(url)
    shown = url.rpartition("@")[2]
    allowed = "nats://[user:pass@]host:port with a port from 1 to 65535, several separated by commas"
    hint = "" if shown == url else f": {ESCAPES}"
    assert str(caught.value) == f"option --routes must be {allowed}, got {shown!r}{hint}"
