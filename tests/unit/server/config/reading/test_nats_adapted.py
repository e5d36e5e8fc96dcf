"""Settings that are adapted for the current nats-server, which validates the result."""

from pathlib import Path

import pytest
import trustme

from server.config.reading.nats_adapted import CONNECTIONS_MAX
from server.config.reading.nats_section import NatsSettings, read
from server.config.syntax.grammar import parse_file
from server.config.syntax.nats_tree import PlainValue
from server.config.syntax.render import render
from tests.support.network.certificates import CertificateFiles, write_certificate
from tests.unit.server.config.nats_judge import judge


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> CertificateFiles:
    """Return a TLS certificate for a NATS server."""
    return write_certificate(trustme.CA(), tmp_path_factory.mktemp("tls"), "server", "nats.example")


def settings(text: str) -> NatsSettings:
    """Return the NATS settings of a file with this text."""
    return read(parse_file("f", {}, lambda _path: text).root)


@pytest.mark.spec("O112")
@pytest.mark.parametrize(
    ("text", "child", "warned"),
    [
        ('server_name: "my own server"', {"server_name": "my_own_server"}, "server_name"),
        ('cluster { Name: "a b" }', {"cluster": {"Name": "a_b"}}, "cluster.name"),
        ('gateway { name: "a b", port: 1 }', {"gateway": {"name": "a_b", "port": 1}}, "gateway.name"),
    ],
)
def test_spaces_in_names_in_the_nats_configuration_are_replaced_with_a_warning(
    text: str, child: dict[str, PlainValue], warned: str, tmp_path: Path
) -> None:
    """The current nats-server rejects spaces in these names."""
    found = settings(f"\n {text}")
    assert not judge(text, tmp_path).is_accepted
    assert judge(render(found.child), tmp_path).is_accepted
    assert found.child == child
    (warning,) = found.own.warnings
    assert warning.startswith(f'f:2:2: {warned} "')
    assert '" is changed to "' in warning


@pytest.mark.spec("O112")
def test_duplicate_leafnode_remote_is_removed(tmp_path: Path) -> None:
    text = (
        'leafnodes { remotes: [ { url: "nats://127.0.0.1:1" }, { url: "nats://127.0.0.1:1" }, { url: '
        '"nats://127.0.0.1:2" } ] }'
    )
    child = settings(text).child
    assert not judge(text, tmp_path).is_accepted
    assert judge(render(child), tmp_path).is_accepted
    assert child == {"leafnodes": {"remotes": [{"url": "nats://127.0.0.1:1"}, {"url": "nats://127.0.0.1:2"}]}}


@pytest.mark.spec("O112")
@pytest.mark.parametrize(("key", "value"), [("max_connections", 0), ("MAX_CONN", -1)])
def test_zero_or_negative_max_connections_means_unlimited(key: str, value: int) -> None:
    assert settings(f"{key}: {value}").child == {key.lower(): CONNECTIONS_MAX}
    assert settings(f"{key}: 5").child == {key.lower(): 5}
    assert settings(f"max_subscriptions: {value}").child == {"max_subscriptions": value}


@pytest.mark.spec("O112")
@pytest.mark.parametrize(
    ("given", "taken"),
    [('"2s"', "10s"), ("5", "10s"), ("0", "10s"), ('"11s"', "11s"), ("11", 11), ('"1h"', "1h"), ('"soon"', "soon")],
)
def test_short_write_deadline_is_raised_with_a_warning(given: str, taken: PlainValue) -> None:
    """A short deadline could make NATS disconnect this server. An invalid one is left for NATS to reject."""
    found = settings(f"write_deadline: {given}\nwrite_timeout: close")
    assert found.child == {"write_deadline": taken, "write_timeout": "close"}
    shown = given.strip('"')
    expected = [
        f'f:1:1: write_deadline "{shown}" is raised to "10s": a shorter deadline could disconnect this server from NATS'
    ]
    assert found.own.warnings == (expected if taken == "10s" else [])


@pytest.mark.spec("O112")
@pytest.mark.parametrize(
    ("name", "ciphers", "is_weak"),
    [
        ("TLS_RSA_WITH_AES_128_CBC_SHA", None, True),
        ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256", None, True),
        ("TLS_ECDHE_RSA_WITH_RC4_128_SHA", None, True),
        ("TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA", None, True),
        ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", False),
        ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", None, False),
    ],
)
def test_configured_weak_ciphers_are_allowed_and_renamed_ones_are_translated(
    name: str, ciphers: str | None, is_weak: bool, certificate: CertificateFiles, tmp_path: Path
) -> None:
    tls = f'tls {{ cert_file: "{certificate.cert}", key_file: "{certificate.key}", cipher_suites: [{name}] }}'
    for text in (tls, f'leafnodes {{ listen: "127.0.0.1:-1", {tls} }}'):
        child = settings(text).child
        assert judge(text, tmp_path).is_accepted is not (is_weak or ciphers is not None)
        assert judge(render(child), tmp_path).is_accepted
        section = child.get("tls") or child["leafnodes"]["tls"]
        assert section["cipher_suites"] == [ciphers or name]
        assert section.get("allow_insecure_cipher_suites", False) is is_weak
    refused = settings("tls { cipher_suites: [TLS_RSA_WITH_RC4_128_SHA], allow_insecure_cipher_suites: false }").child
    assert refused["tls"]["allow_insecure_cipher_suites"] is False


@pytest.mark.spec("O112")
def test_quoted_sizes_are_converted_to_numbers(tmp_path: Path) -> None:
    """Templates often quote sizes, which nats-server rejects."""
    text = 'max_payload: "4MB"'
    assert not judge(text, tmp_path).is_accepted
    assert settings(text).child == {"max_payload": 4 << 20}
    assert settings('max_payload: "much"').child == {"max_payload": "much"}


@pytest.mark.spec("O180")
@pytest.mark.parametrize(
    "text", ['store_dir: "~/js"', "jetstream { store_dir: ~/js }", 'resolver { type: full, dir: "~/jwt" }']
)
def test_unexpanded_tilde_in_a_directory_causes_a_warning(text: str) -> None:
    """The directory would be created as a literal `~` in the working directory."""
    assert "~ was not expanded" in str(settings(text))
