"""Parsing the output of `messages ls --json`."""

import pytest

from server.admin.messages import lines as message_lines
from server.admin.messages.lines import MessageLines, Place
from server.admin.messages.stored import document
from server.admin.terminal.output import show, show_each
from server.errors import ServerError
from server.protocol.stan_pb2 import MsgProto

GOOD = b'{"sequence": 7, "encoding": "text", "data": "x"},\n'


def parsed(data, *after, step=1000):
    lines = MessageLines(Place(*after))
    for start in (*range(0, len(data), step), len(data)):
        yield from lines.feed(data[start : start + step])


@pytest.mark.spec("O997")
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("mark", ["\ufeff", ""])
def test_listing_is_read_back_whatever_its_encoding_and_chunks(encoding, mark, capsys):
    payloads = [b"", bytes(range(256)), "é\u2028\r\n\0😀\U000e0001".encode(), b"]"]
    show_each(document(MsgProto(sequence=9, data=data, reply="r")) for data in payloads)
    text = mark + capsys.readouterr().out.replace("\n", "\r\n")
    for step in (1, 1000):
        found = list(parsed(text.encode(encoding), step=step))
        assert found == [((line, 9), data, "r") for line, data in enumerate(payloads, 2)]


@pytest.mark.parametrize(
    ("rest", "error"),
    [
        (b"", "cut off: it ends at line 2"),
        (b"[\n", "line 3 begins a list"),
        (GOOD[:20], "line 3 is not a complete JSON object"),
        (b"stan-admin: message 8 is unreadable\n", "line 3 is not a complete JSON object"),
        (b'{"data": "x"}', 'line 3: "encoding" is missing'),
        (b'{"data": null}', 'line 3: "data" cannot be null'),
        (b'{"data": "\xe9", "encoding": "text"}', "line 3: .* allowed: text in UTF-8"),
        (b'{"data": "e!A==", "encoding": "base64"}', "line 3: .* allowed: base64"),
        (b'{"data": "?", "encoding": "text", "size": 2}', 'line 3: "size" cannot be 2, allowed: 1'),
        (b"[" + GOOD, "line 3 begins a list and has more after it"),
        (b'{\n"data": "}",\n', 'begins at line 3 has no closing "}": the input ends at line 4'),
        (b"{\n" + GOOD * 3, "begins at line 3 .* exceeds 10,000 lines or 100 characters"),
        (b"{\n" + b"\n" * 10_000, "begins at line 3 .* exceeds 10,000 lines"),
        (b'{\n"size": 1,\n\n"data": x\n}', "line 6 is not valid JSON"),
        (b'{\n"data": "x"\n} {}', "line 5 is not valid JSON"),
        (b'{\n"data": "x",\n"data": "y"\n}', 'line 3 cannot be read: "data" is given twice'),
        (b'{\n"data": "x"\n}', 'line 3: "encoding" is missing'),
        (b"x" * 101, "line 3 exceeds 100 characters"),
    ],
)
def test_bad_line_is_named_after_the_earlier_messages(rest, error, monkeypatch):
    monkeypatch.setattr(message_lines, "LINE_MAX_CHARS", 100)
    messages = parsed(b"[\n" + GOOD + rest)
    assert next(messages).data == b"x"
    with pytest.raises(ServerError, match=error):
        next(messages)


def test_empty_list_is_valid_but_empty_input_is_not():
    assert not list(parsed(b"[]\n"))
    with pytest.raises(ServerError, match="the input is empty"):
        list(parsed(b""))


@pytest.mark.spec("O997")
def test_resuming_requires_the_same_message_on_the_line():
    data = b"bad\n" + GOOD + GOOD
    assert [one.place.line for one in parsed(data, 2, 7)] == [3]
    assert not list(parsed(data, 3, 7))
    for line, sequence in ((2, 6), (4, 7)):
        with pytest.raises(ServerError, match=f"does not fit this input: .* --from {sequence + 1}"):
            next(parsed(data, line, sequence))


@pytest.mark.spec("O950")
@pytest.mark.parametrize("is_list", [False, True])
def test_indented_messages_are_read_and_resumed_after_any_of_them(is_list, capsys):
    """The layouts of `messages get --json`, `jq '.[]'` and `jq .`."""
    payloads = [bytes(range(256)), b'"}\n{\\', b"{", b""]
    source = {"source": {"channel": "}"}}
    documents = [document(MsgProto(sequence=seq, data=data)) | source for seq, data in enumerate(payloads, 1)]
    for value in [documents] if is_list else documents:
        show(value, as_json=True, render=str)
    text = capsys.readouterr().out.encode()
    found = list(parsed(text, step=1))
    assert [one.data for one in found] == payloads
    for number, (place, _, _) in enumerate(found, 1):
        assert text.splitlines()[place.line - 1].strip() == b"{"
        assert list(parsed(text, *place)) == list(parsed(text, place.line)) == found[number:]
        with pytest.raises(ServerError, match="does not fit this input"):
            next(parsed(text, place.line, number + 1))
