"""Parsing the control lines of the NATS protocol, such as INFO and -ERR."""

import pytest

from server.errors import ProtocolError
from server.nats import control
from server.nats.control import ErrorLine, Verb


@pytest.mark.parametrize(
    ("line", "verb"),
    [
        (b"PING", Verb.PING),
        (b"PONG", Verb.PONG),
        (b"PONG ", Verb.PONG),
        (b"+OK", Verb.OK),
        (b'INFO {"a":1}', Verb.INFO),
        (b"-ERR 'x'", Verb.ERROR),
    ],
)
def test_every_control_line_is_recognised(line: bytes, verb: Verb) -> None:
    assert control.verb(line) is verb


@pytest.mark.parametrize("line", [b"", b" ", b"PIN", b"PINGS", b"ping", b"HTTP/1.1 400 Bad Request", b"MSG a 1 2"])
def test_unknown_line_is_a_protocol_error(line: bytes) -> None:
    with pytest.raises(ProtocolError) as caught:
        control.verb(line)
    assert caught.value.line == line


def test_long_line_is_truncated_in_the_error() -> None:
    with pytest.raises(ProtocolError) as caught:
        control.verb(b"x" * 100_000)
    assert len(str(caught.value)) < 300
    assert "..." in str(caught.value)


def test_info_is_parsed_as_a_json_object() -> None:
    assert control.info(b'INFO {"max_payload": 5} ') == {"max_payload": 5}


@pytest.mark.parametrize("line", [b"INFO", b"INFO {", b"INFO []", b"INFO \xff", b"INFO 1"])
def test_info_without_object_is_a_protocol_error(line: bytes) -> None:
    with pytest.raises(ProtocolError, match="INFO line does not contain a JSON object"):
        control.info(line)


@pytest.mark.spec("O244")
@pytest.mark.parametrize(
    ("line", "fault"),
    [
        (
            b"-ERR 'Permissions Violation for Publish to \"a.b\"'",
            ErrorLine('Permissions Violation for Publish to "a.b"', "a.b", is_harmless=True),
        ),
        (b"-ERR 'Slow Consumer'", ErrorLine("Slow Consumer", "", is_harmless=True)),
        (b"-ERR 'Maximum Payload Violation'", ErrorLine("Maximum Payload Violation", "", is_harmless=False)),
        (b"-ERR 'Stale Connection'", ErrorLine("Stale Connection", "", is_harmless=False)),
        (b"-ERR 'Authorization Violation'", ErrorLine("Authorization Violation", "", is_harmless=False)),
        (b"-ERR", ErrorLine("", "", is_harmless=False)),
        (b"-ERR '\xff'", ErrorLine("\\xff", "", is_harmless=False)),
    ],
)
def test_only_errors_known_to_be_harmless_keep_the_connection_open(line: bytes, fault: ErrorLine) -> None:
    assert control.fault(line) == fault


def test_revoked_queue_subscription_is_distinguished_from_a_denied_one() -> None:
    """NATS uses nearly the same error to deny a new queue subscription and to revoke an existing one after a reload.

    Only after a revocation must the server subscribe again.
    """
    text = b'Permissions Violation for Subscription to "a" using queue "q"'
    assert control.fault(b"-ERR '%b'" % text).denies_new_queue
    assert control.fault(b"-ERR '%b'" % text).revoked_queue_sid is None
    revoked = control.fault(b"-ERR '%b (sid \"17\")'" % text)
    assert (revoked.denies_new_queue, revoked.revoked_queue_sid) == (False, 17)


def test_nats_errors_that_differ_only_in_the_subject_are_of_the_same_kind() -> None:
    """Errors are logged once per kind, so a client must not be able to flood the log by varying the subject."""
    first = control.fault(b"-ERR 'Permissions Violation for Publish to \"a\"'")
    second = control.fault(b"-ERR 'Permissions Violation for Publish to \"b\"'")
    assert first.kind == second.kind
