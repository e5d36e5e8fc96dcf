"""Addresses of external NATS servers."""

import pytest

from server.config.nats_urls import ESCAPES, complete
from server.errors import OptionError


@pytest.mark.spec("O240")
@pytest.mark.parametrize(
    ("urls", "expected"),
    [
        ((), ()),
        (("nats://localhost:4222",), ("nats://localhost:4222",)),
        (("tls://localhost:4443",), ("tls://localhost:4443",)),
        (("TLS://localhost:4443",), ("tls://localhost:4443",)),
        (("tcp://localhost:4222",), ("nats://localhost:4222",)),
        (("nats://localhost:4222/",), ("nats://localhost:4222",)),
        (("nats://[::1]:4222",), ("nats://[::1]:4222",)),
        (("nats://[fe80::1%eth0]:4222",), ("nats://[fe80::1%eth0]:4222",)),
        (("nats://u:p@h:1",), ("nats://u:p@h:1",)),
        (("nats://token@h",), ("nats://token@h:4222",)),
        (("u:p@h:1",), ("nats://u:p@h:1",)),
        (("u:p@ss@h:1",), ("nats://u:p@ss@h:1",)),
        (("tls://u:p@h",), ("tls://u:p@h:4222",)),
        (("u:p@[::1]",), ("nats://u:p@[::1]:4222",)),
        (("u%40:p%3A%2F%3F%23@h:1",), ("nats://u%40:p%3A%2F%3F%23@h:1",)),
        (("nats://n1:4222", "tls://n2:4223"), ("nats://n1:4222", "tls://n2:4223")),
        (("n1", "n2:5222", "nats://n3"), ("nats://n1:4222", "nats://n2:5222", "nats://n3:4222")),
        (("[::1]", "tls://[::1]:5", "tls://n1"), ("nats://[::1]:4222", "tls://[::1]:5", "tls://n1:4222")),
        (("nats://u:p@n1:1", "n2"), ("nats://u:p@n1:1", "nats://n2:4222")),
    ],
)
def test_nats_urls_in_a_list_or_with_credentials_get_the_default_scheme_and_port(
    urls: tuple[str, ...], expected: tuple[str, ...]
) -> None:
    assert complete(urls) == expected


@pytest.mark.spec("O240", "O243")
@pytest.mark.parametrize(
    ("urls", "reason"),
    [
        (("localhost:4222",), "malformed url: localhost:4222"),
        (("a://b://c:1",), "malformed url: a://b://c:1"),
        (("nats://",), "malformed url: nats://"),
        (("nats://h:x",), f"malformed url: nats://h:[REDACTED]: {ESCAPES}"),
        (("nats://h:0",), "malformed url: nats://h:0"),
        (("nats://h:65536",), "malformed url: nats://h:65536"),
        (("nats://localhost",), "address localhost: missing port in address"),
        (("nats://[::1]",), "address [::1]: missing port in address"),
        (("nats://::1:4222",), "malformed url: nats://::1:4222"),
        (("nats://[zz]:4222",), "malformed url: nats://[zz]:4222"),
        (("nats://h:1/path",), f"malformed url: nats://h:[REDACTED]: {ESCAPES}"),
        (("nats://a:1", "::1"), "malformed url: ::1"),
        (("nats://a:1", ""), "malformed url: "),
        (("nats://h\x01:1",), "malformed url: nats://h\x01:1"),
        (("nats://a:1", "nats://b c:2"), "malformed url: nats://b c:2"),
        (("nats://u:secret@b c:2",), f"malformed url: b c:2: {ESCAPES}"),
        (("nats://u:secret@h:99999",), f"malformed url: h:99999: {ESCAPES}"),
        (("nats://u:secret/@h:1",), f"malformed url: h:1: {ESCAPES}"),
        (("nats://u:sec ret@h:1",), f"malformed url: h:1: {ESCAPES}"),
        (("nats://u:secret\t@h:1",), f"malformed url: h:1: {ESCAPES}"),
        (("nats://u:secret@[zz]:1",), f"malformed url: [zz]:1: {ESCAPES}"),
    ],
)
def test_unusable_urls_are_refused_without_credentials(urls: tuple[str, ...], reason: str) -> None:
    with pytest.raises(OptionError) as caught:
        complete(urls)
    assert str(caught.value) == reason
    assert "secret" not in repr(caught.value.__dict__)
