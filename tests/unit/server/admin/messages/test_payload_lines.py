"""Splitting the input of `messages publish --lines`."""

import pytest

from server.admin.messages.lines import Place
from server.admin.messages.payload_lines import PayloadLines
from server.errors import ServerError


def split(data, after=0, step=1):
    notes = []
    lines = PayloadLines(Place(after), 20, notes.append)
    chunks = (data[start : start + step] for start in (*range(0, len(data), step), len(data)))
    return {one.place.line: one.data for chunk in chunks for one in lines.feed(chunk)}, notes


@pytest.mark.spec("O1427")
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize("step", [1, 1000])
def test_payloads_do_not_depend_on_the_encoding_or_the_chunks(encoding, step):
    found, notes = split("\ufeff a \r\n\r\n\né\u2028😀\rb\nlast".encode(encoding), step=step)
    assert found == {1: b" a ", 4: "é\u2028😀\rb".encode(), 5: b"last"}
    assert [note[:16] for note in notes] == ["line 2 is empty:", "line 5 has no li"]


@pytest.mark.spec("O1427")
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("step", [1, 1000])
def test_joined_files_lose_their_byte_order_marks(encoding, step):
    files = ("a\r\n", "", f"{'b' * 20}\r\n", "c", "d\r\n")
    found, (note,) = split(b"".join(one.encode(encoding) for one in files), step=step)
    assert found == {1: b"a", 2: b"b" * 20, 3: "c\ufeffd".encode()}
    assert note.startswith("line 3 contains a byte order mark")


@pytest.mark.spec("O1427")
def test_short_first_line_does_not_wait_for_more_input():
    assert [one.data for one in PayloadLines(Place(), 20, print).feed(b"a\n")] == [b"a"]


@pytest.mark.spec("O1427")
def test_other_encodings_are_passed_through_with_one_warning():
    found, (note,) = split(b"\xff\n\xe9\n")
    assert found == {1: b"\xff", 2: b"\xe9"}
    assert note.startswith("line 1 is not UTF-8")


@pytest.mark.spec("O1428")
@pytest.mark.parametrize(
    ("data", "error"),
    [
        ("a\n".encode("utf-16-le"), "line 1 contains a NUL byte"),
        ("a\n\ud800\n".encode("utf-16", "surrogatepass"), "line 2 is not valid Unicode"),
        ("a\nb".encode("utf-16")[:-1], "line 2 or a later one is not utf-16"),
        (b"a\rb\r", "line 1 contains a CR"),
        (b"[\n{}\n]\n", "Omit --lines"),
        (b"a\n" + b"x" * 21 + b"\n", "line 2 exceeds the size limit, allowed: 20 bytes"),
    ],
)
def test_input_that_would_be_misread_is_refused(data, error):
    with pytest.raises(ServerError, match=error):
        split(data)


@pytest.mark.spec("O1428")
def test_long_line_is_refused_before_its_end_and_can_be_skipped():
    with pytest.raises(ServerError, match="line 1 exceeds"):
        list(PayloadLines(Place(), 20, print).feed(b"x" * 30))
    assert split(b"x" * 30 + b"\nb\n", after=1) == ({2: b"b"}, [])
    with pytest.raises(ServerError, match="does not fit this input: it ends at line 1"):
        split(b"a\n", after=2)
