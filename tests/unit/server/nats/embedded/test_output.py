"""Parsing the log output of the embedded NATS server."""

import pytest

from server.nats.embedded.output import LINE_MAX_BYTES, LineJoiner, parse, without_secrets


@pytest.mark.spec("O117")
@pytest.mark.parametrize(
    ("line", "level", "text"),
    [
        ("[7] [INF] Server is ready", "INF", "Server is ready"),
        ("[7] [FTL] Error listening on port: 1", "FTL", "Error listening on port: 1"),
        ("[7] [TRC] [cid:1] - <<- [PUB a [b] 1]", "TRC", "[cid:1] - <<- [PUB a [b] 1]"),
        ("[7] 2026/11/24 06:00:00.123456 [WRN] late", "WRN", "late"),
        ("[7] [INF] ", "INF", ""),
        ("panic: oh", "INF", "panic: oh"),
        ("nats-server: x.conf:1:1: unknown field", "INF", "nats-server: x.conf:1:1: unknown field"),
        ("[x] [ERR] no pid", "INF", "[x] [ERR] no pid"),
    ],
)
def test_log_line_is_split_into_level_and_text(line: str, level: str, text: str) -> None:
    assert parse(line) == (level, text)


@pytest.mark.spec("O112", "O116")
@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ('error parsing route url ["nats://u:hid/den@h:x"]', 'error parsing route url ["nats://[REDACTED]@h:x"]'),
        ('error parsing gateway url ["nats://u:hid@d en@h"]', 'error parsing gateway url ["nats://[REDACTED]@h"]'),
        ('error parsing route url ["nats://u:hidden"]', 'error parsing route url ["nats://u:[REDACTED]"]'),
        ('error parsing route url ["nats://h:1"]', 'error parsing route url ["nats://h:1"]'),
        (
            "Failed: config reload not supported for LeafNode: old={u hidden}, new={u hidden2}",
            "Failed: config reload not supported for LeafNode",
        ),
        (
            'config reload not supported for LeafNode: field "Password": old=hidden, new=hidden: old=2',
            'config reload not supported for LeafNode: field "Password"',
        ),
        ("Expected user entry to be a map/struct, got u:hidden", "Expected user entry to be a map/struct"),
        ("Listening for route connections on h:1", "Listening for route connections on h:1"),
    ],
)
def test_secrets_are_redacted_from_errors_but_not_from_traces(text: str, shown: str) -> None:
    assert without_secrets("ERR", text) == shown
    assert without_secrets("TRC", text) == text


OUTPUT = b"one\r\ntwo\n\nthr\xffee\nrest"
LINES = ["one", "two", "thr\\xffee", "rest"]


@pytest.mark.parametrize("step", [1, 2, 5, len(OUTPUT)])
def test_lines_are_the_same_however_the_output_is_split(step: int) -> None:
    lines = LineJoiner()
    found = [line for at in range(0, len(OUTPUT), step) for line in lines.feed(OUTPUT[at : at + step])]
    assert found + lines.end() == LINES
    assert lines.end() == []


def test_overlong_line_is_split_to_bound_memory() -> None:
    lines = LineJoiner()
    found = [line for _ in range(5) for line in lines.feed(b"x" * LINE_MAX_BYTES)] + lines.end()
    assert [len(line) for line in found] == [LINE_MAX_BYTES] * 5


def test_pieces_of_a_long_trace_line_keep_its_level_and_text() -> None:
    head = "[7] 2026/01/02 03:04:05.678901 [TRC] "
    payload = "nats://a:b@c " * (LINE_MAX_BYTES // 4)
    lines = LineJoiner()
    found = [parse(line) for line in [*lines.feed(f"{head}{payload}".encode()), *lines.end()]]
    assert {level for level, _ in found} == {"TRC"}
    assert "".join(without_secrets(level, text) for level, text in found) == payload
