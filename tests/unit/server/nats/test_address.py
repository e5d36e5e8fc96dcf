"""The URLs of configured NATS servers, and the addresses that they announce."""

import pytest

from server.errors import ConfigError
from server.nats.address import DISCOVERED_MAX, Address, Login, candidates, discovered, parse


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("nats://h:4333", Address("h", 4333)),
        ("nats://h", Address("h", 4222)),
        ("tls://h:1", Address("h", 1, is_secure=True)),
        ("nats://[::1]:5", Address("::1", 5)),
        ("nats://u:p@h:1", Address("h", 1, login=Login(user="u", password="p"))),
        ("nats://u:@h:1", Address("h", 1, login=Login(user="u", password=""))),
        ("nats://a%40b:p%2Fq%3A@h:1", Address("h", 1, login=Login(user="a@b", password="p/q:"))),
        ("nats://tok@h:1", Address("h", 1, login=Login(token="tok"))),
        ("nats://@h:1", Address("h", 1)),
    ],
)
def test_url_is_parsed_into_scheme_credentials_host_and_port(url: str, expected: Address) -> None:
    assert parse(url) == expected


@pytest.mark.parametrize(
    "url", ["", "h:1", "http://h:1", "nats://", "nats://:1", "nats://h:0", "nats://h:x", "nats://[1"]
)
def test_invalid_url_is_refused_with_the_allowed_forms(url: str) -> None:
    with pytest.raises(
        ConfigError, match=r"^option --nats_server cannot be .*, allowed: nats://host:port or tls://host:port$"
    ):
        parse(url)


@pytest.mark.spec("O243")
def test_error_does_not_show_the_credentials() -> None:
    with pytest.raises(ConfigError) as caught:
        parse("nats://bob:secret@h:99999")
    assert "secret" not in str(caught.value)
    assert "bob" not in str(caught.value)


@pytest.mark.spec("O243")
def test_displayed_address_redacts_the_credentials() -> None:
    address = parse("nats://bob:secret@[::1]:4222")
    assert address.shown == "nats://[REDACTED]@[::1]:4222"
    assert address.url == "nats://[::1]:4222"
    assert "secret" not in repr(address)
    assert parse("tls://h:1").shown == "tls://h:1"


def test_announced_servers_inherit_credentials_and_certificate_name() -> None:
    source = parse("tls://u:p@nats.example:4222")
    by_number, by_name = discovered(["10.0.0.1:4222", "other.example:4223"], source)
    assert by_number == Address("10.0.0.1", 4222, is_secure=True, login=source.login, tls_name="nats.example")
    assert by_name == Address("other.example", 4223, is_secure=True, login=source.login)
    (second_hand,) = discovered(["10.0.0.2:4222"], by_number)
    assert second_hand.tls_name == "nats.example"


def test_invalid_announcements_are_skipped_and_their_number_is_bounded() -> None:
    source = parse("nats://h:1")
    assert discovered(["x:y:z", 7, "", None, "ok:1"], source) == (Address("ok", 1),)
    assert len(discovered([f"h{number}:1" for number in range(1000)], source)) == DISCOVERED_MAX


def test_candidates_are_the_configured_servers_then_new_announced_ones() -> None:
    configured = parse("nats://u:p@h:1")
    assert candidates([configured], [parse("nats://h:1"), parse("nats://h:2")]) == [configured, parse("nats://h:2")]
