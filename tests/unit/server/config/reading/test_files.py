"""The file with the secret of a cluster, and mistakes that concern all sections of a configuration file."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.config.reading.files import read_files, read_secret
from server.errors import OptionError


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A private file with a secret."""
    path = tmp_path / "secret"
    path.write_bytes(b"hidden")
    path.chmod(0o600)
    return path


def refusal(path: str) -> OptionError:
    """Return the error that reading this file raises."""
    with pytest.raises(OptionError) as caught:
        read_secret(path)
    return caught.value


@pytest.mark.parametrize(
    ("content", "secret"),
    [
        (b"s", "s"),
        (b"s\n", "s"),
        (b"s\n\n", "s\n"),
        (b" s ", " s "),
        (b"\n\n", "\n"),
        ("\u00e9".encode(), "\u00e9"),
        (b"x" * 1024, "x" * 1024),
        (b"x" * 1024 + b"\n", "x" * 1024),
    ],
)
def test_secret_is_the_file_content_without_one_trailing_newline(path: Path, content: bytes, secret: str) -> None:
    path.write_bytes(content)
    read, warnings = read_secret(str(path))
    assert read.get_secret_value() == secret
    assert bool(warnings) == (secret != secret.rstrip())


@pytest.mark.parametrize("content", [b"hidden\r\n", b"hidden \n", b"hidden\n\n", b"\xef\xbb\xbfhidden"])
def test_byte_order_mark_or_trailing_whitespace_in_a_secret_causes_a_warning(path: Path, content: bytes) -> None:
    """These invisible characters become part of the cluster secret.

    The node's secret would then differ from that of nodes whose files lack them.
    """
    path.write_bytes(content)
    read, (warning,) = read_secret(str(path))
    assert read.get_secret_value() == content.removesuffix(b"\n").decode()
    assert "has a byte order mark, or a trailing carriage return, space or empty line" in warning
    assert "hidden" not in warning


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "must contain 1 to 1024 bytes"),
        (b"\n", "must contain 1 to 1024 bytes"),
        (b"x" * 1025, "must contain 1 to 1024 bytes"),
        (b"x" * 1025 + b"\n", "must contain 1 to 1024 bytes"),
        (b"x" * 5000, "must contain 1 to 1024 bytes"),
        (b"hidden\xff", "must contain valid UTF-8"),
    ],
)
def test_unusable_content_is_refused_and_not_shown(path: Path, content: bytes, reason: str) -> None:
    path.write_bytes(content)
    error = refusal(str(path))
    assert str(error) == f'cluster secret file "{path}" {reason}'
    assert (error.option, error.__cause__) == ("--cluster_secret_file", None)


def test_unreadable_or_unnamed_file_is_refused_with_the_reason(tmp_path: Path) -> None:
    missing = tmp_path / "missing"
    assert str(refusal(str(missing))) == f'cluster secret file "{missing}" cannot be read: no such file or directory'
    assert str(refusal(str(tmp_path))) == f'cluster secret file "{tmp_path}" cannot be read: is a directory'
    assert str(refusal("")) == 'cluster secret file "" cannot be read: no such file or directory'


@pytest.mark.parametrize(("mode", "is_readable"), [(0o600, False), (0o640, True), (0o604, True), (0o733, False)])
def test_world_readable_secret_file_causes_a_warning(path: Path, mode: int, is_readable: bool) -> None:
    """It is only a warning, because mounted secrets are often world-readable."""
    path.chmod(mode)
    _, warnings = read_secret(str(path))
    assert warnings == ((f'cluster secret file "{path}" is readable by other users',) if is_readable else ())


@pytest.mark.spec("O143")
@pytest.mark.parametrize(
    "text",
    [
        "streaming { jetstream { mirror: [orders]\nmirror: [bills] } }",
        "streaming { jetstream { mirror: [orders]\nMirror: [bills] } }",
        "streaming { id: orders\ncluster_id: bills }",
        "streaming { limits { channels { orders: {} }\nper_channel { bills: {} } } }",
        "streaming { limits { channels { a: { max_msgs: 1\nmax_count: 2 }, A: {} } } }",
        "streaming { id: orders }\nStreaming { id: bills }",
        "server_name: orders\nSERVER_NAME: bills",
        "logfile: orders\nlog_file: bills",
    ],
)
def test_replaced_setting_causes_one_warning_in_any_spelling(tmp_path, text):
    (tmp_path / "stan.conf").write_text(text)
    files = read_files(str(tmp_path / "stan.conf"), "", {})
    (warning,) = (*files.warnings, *files.streaming.warnings, *files.nats.own.warnings)
    assert "stan.conf:2:1: " in warning
    assert "is defined again" in warning


@pytest.mark.parametrize(
    "text",
    [
        "limits { channels { NAME: {} } }",
        "limits { max_deliveries: 1, dead_letters: NAME }",
        'jetstream { source: ["NAME=S"] }',
        'jetstream { source: ["a=NAME"] }',
        'jetstream { mirror: [">"], streams: ["NAME=S"] }',
    ],
)
def test_name_that_is_too_long_is_refused_with_its_limit(tmp_path, text):
    (tmp_path / "stan.conf").write_text(f"streaming {{ {text.replace('NAME', 'x' * 256)} }}")
    with pytest.raises(OptionError, match="has 256 bytes, and the maximum is 255"):
        evaluate({"c": str(tmp_path / "stan.conf")}, {})
