"""The rule by which the console's search matches payloads."""

import json

import pytest

from server.monitoring.console.matching import DisplayedText, displayed
from server.protocol.stan_pb2 import MsgProto

pytestmark = pytest.mark.spec("O1465")


def is_found(text: str, payload: bytes) -> bool:
    pattern = DisplayedText(text)
    message = MsgProto(sequence=200, subject="a", data=payload, timestamp=1 << 60).SerializeToString()
    return pattern.may_be_in(message) and pattern.is_in(payload)


def parts(text: str) -> set[str]:
    return {text[start:end] for start in range(len(text)) for end in range(start + 1, len(text) + 1)}


def test_every_part_of_indented_json_is_found() -> None:
    value = {"a b": ['Mü\\n"\n', 1, {}], "c": "😀"}
    payload = json.dumps(value, separators=(",", ":")).encode()
    assert [part for part in parts(json.dumps(value, indent=2)) if not is_found(part, payload)] == []


def test_every_part_of_displayed_text_is_found() -> None:
    payload = "a\tb\r\n\\\x1b\\u00fc\u202e1\u200d\U000e0041ü\xa0".encode() + b"\xff\xe2\x80z"
    assert [part for part in parts(displayed(payload)) if not is_found(part, payload)] == []


def test_text_may_begin_inside_any_escape() -> None:
    for code in [*range(0x2100), *range(0xFE00, 0x10000), *range(0xE0000, 0xE0080)]:
        payload = f"{chr(code)}xyz".encode()
        shown = displayed(payload)
        if shown.startswith("\\"):
            assert all(is_found(shown[start:], payload) for start in range(len(shown))), shown


@pytest.mark.parametrize(
    ("text", "stored"),
    [
        ("Müller", r"M\u00fcller"),
        ("Müller", r"M\u00FCller"),
        ("Müller", r"{\"name\":\"M\\u00fcller\"}"),
        (r"M\u00FCller", "Müller"),
        (r"M\u00FCller", r"M\u00fcller"),
        ("a😀😀", r"a\uD83D\ude00😀"),
        ("a+b c", r"a\u002Bb\u00A0c"),
        ("a/b", r"a\/b"),
        (r"a\/b", "a/b"),
        ("<ü & 中>", r"\u003cü \u0026 中\u003e"),
        ('say "a\tb"', r"say \"a\tb\""),
        (r"C:\users\Jörg", r"C:\\users\\J\u00f6rg"),
        ("a b", "a\xa0b"),
    ],
)
def test_json_escapes_are_equivalent_to_their_characters(text: str, stored: str) -> None:
    assert is_found(text, f'"{stored}"'.encode())


@pytest.mark.parametrize(
    "text",
    [
        "ff 00 61",
        "f 00 61 6",
        "..ab.",
        "0000  ff 00 61 62  ..ab 0004  01 02  ..",
        "61 62  ..ab 0004  01",
        "b 0004  01 02",
    ],
)
def test_hex_view_is_found(text: str) -> None:
    assert is_found(text, b"\xff\x00ab\x01\x02")


@pytest.mark.parametrize("text", ["41337", "müller", "Muller", "6587", "41", r"\u202e", '"order": "1"', "31.37"])
def test_other_text_is_not_found(text: str) -> None:
    assert not is_found(text, '{"order":"A-31337","name":"M\\u00fcller 文"}'.encode())
