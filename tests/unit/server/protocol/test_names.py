"""Names that clients may use."""

import pytest

from server.protocol import names


@pytest.mark.spec("B60")
@pytest.mark.parametrize("name", ["a", "A-b_9", "-", "x" * 1000])
def test_valid_client_ids_are_accepted(name):
    assert names.is_client_id(name)


@pytest.mark.spec("B60")
@pytest.mark.parametrize("name", ["", "a b", "a.b", "abc\n", "é", "a/b", "٣"])
def test_invalid_client_ids_are_refused(name):
    assert not names.is_client_id(name)


@pytest.mark.spec("B61")
@pytest.mark.parametrize("name", ["foo", "foo.bar", "é.ü", "a$b", "x" * 255])
def test_valid_channel_names_are_accepted(name):
    assert names.is_channel(name)


@pytest.mark.spec("B61", "B62")
@pytest.mark.parametrize(
    "name",
    [
        "",
        ".",
        ".a",
        "a.",
        "a..b",
        "a/b",
        "a*b",
        "a.>",
        ">",
        "a b",
        "a\tb",
        "a\n",
        "a\x00",
        "\x7f",
        "a\x80",
        "a\x9f",
        "a\u00a0b",
        "a\udcff",
        "x" * 256,
        "é" * 128,
    ],
)
def test_invalid_channel_names_are_refused(name):
    assert not names.is_channel(name)


@pytest.mark.spec("B41", "B85")
@pytest.mark.parametrize("subject", ["_INBOX.abc", "a", "a.b.c", "é"])
def test_valid_inboxes_are_accepted(subject):
    assert names.is_inbox(subject)


@pytest.mark.spec("B41", "B85")
@pytest.mark.parametrize(
    "subject", ["", ".", "a.", ".a", "a..b", "a b", "a.*", "a.>", "a\r\nPUB x 1", "\udcff", "x" * 1025]
)
def test_inboxes_that_could_break_the_nats_connection_are_refused(subject):
    assert not names.is_inbox(subject)
