"""Messages between partitioned servers, byte by byte."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.cluster.partitioning import lists
from server.errors import PartitioningError

QUESTION = b"\x08\x04\x12\x03abc\x1a\x0c\x03\x00foo\x05\x00bar.*"
"""Kind 4, server id, then the data: each name behind its length, little-endian."""


@pytest.mark.spec("O467")
def test_request_has_the_wire_format_of_the_original():
    assert list(lists.requests("abc", ["foo", "bar.*"], 1024)) == [QUESTION]
    server_id, data = lists.decode(QUESTION)
    assert (server_id, lists.decode_channels(data)) == ("abc", ["foo", "bar.*"])


@pytest.mark.spec("O467")
@pytest.mark.parametrize(
    ("common", "payload"), [("foo", b"\x08\x04\x12\x03abc\x1a\x03foo"), (None, b"\x08\x04\x12\x03abc")]
)
def test_reply_has_the_wire_format_of_the_original(common, payload):
    assert lists.answer("abc", common) == payload
    assert lists.decode(payload) == ("abc", (common or "").encode())


@pytest.mark.spec("O467")
@given(st.lists(st.text(min_size=1, max_size=40), max_size=50), st.integers(300, 1000))
def test_long_lists_are_split_into_messages_that_fit_the_max_payload(channels, max_payload):
    questions = list(lists.requests("s" * 22, channels, max_payload))
    assert max(map(len, questions)) <= max_payload
    received = [lists.decode(question) for question in questions]
    assert {server_id for server_id, _ in received} == {"s" * 22}
    assert [name for _, data in received for name in lists.decode_channels(data)] == channels


@pytest.mark.spec("O468")
def test_name_that_fits_in_no_message_is_refused():
    with pytest.raises(PartitioningError, match=r"^message payload too small to send channels list$"):
        list(lists.requests("s" * 22, ["short", "n" * 200], 128))
    room = 128 - len(lists.answer("s" * 22, None)) - 8
    (question,) = lists.requests("s" * 22, ["n" * room], 128)
    assert len(question) <= 128


@pytest.mark.spec("O470")
@pytest.mark.parametrize(
    "payload",
    [b"\xff", b"junk", b"\x12\x03abc", b"\x08\x03\x12\x03abc", b"\x08\x04\x12\x02\xff\xfe"],
    ids=["no message", "text", "no kind", "heartbeat", "id is no text"],
)
def test_malformed_message_raises_with_a_reason(payload):
    with pytest.raises(ValueError, match=r"."):
        lists.decode(payload)


@pytest.mark.spec("O470")
@pytest.mark.parametrize("data", [b"\x01", b"\x05\x00foo", b"\x03\x00foo\x01", b"\x02\x00\xff\xfe"])
def test_truncated_or_non_utf8_list_is_refused(data):
    with pytest.raises(ValueError, match=r"."):
        lists.decode_channels(data)


@pytest.mark.spec("O470")
@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_value_error(data):
    with suppress(ValueError):
        assert lists.decode(data)[1] in data
    with suppress(ValueError):
        assert all(name.encode() in data for name in lists.decode_channels(data))
