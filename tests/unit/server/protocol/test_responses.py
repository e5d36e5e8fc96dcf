"""Converting a batch's prepared PubAcks into error responses."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.broker.ingest.open_batch import LiveChannel
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.message import varint
from tests.support.leader.bare_parser import bare_parser
from tests.support.leader.harness import Frame, parse_frames

MAX_PAYLOAD = 10_000
TEXT = responses.OUTCOME_UNKNOWN

replies = st.text(alphabet="abc.$_-", min_size=1, max_size=30)
guids = st.one_of(
    st.text(min_size=1, max_size=200),
    st.integers(1, 9_000).map(lambda size: "g" * size),
    st.sampled_from(["\r\n", "PUB a 1\r\n\r\n", " 5\r\n", "\n\x05guess"]),
)
publishes = st.lists(st.tuples(replies, guids, st.integers(1, 5)), max_size=20)


def acks_of(received):
    """Build a batch's PubAck frames, repeating each publish as specified with new GUIDs of the same length."""
    channel = LiveChannel("foo", 1, 0)
    parser = bare_parser(lambda _message, _line, _payload: channel, lambda _message: None, MAX_PAYLOAD)
    parser.add_publish_sids([1])
    expected, data = [], b""
    for number, (reply, guid, count) in enumerate(received):
        for copy in range(count):
            unique = f"{number:02d}{copy}{guid}"
            payload = pb.PubMsg(clientID="me", guid=unique, subject="foo", data=b"x").SerializeToString()
            data += b"MSG p 1 %b %d\r\n%b\r\n" % (reply.encode(), len(payload), payload)
            expected.append((reply, unique))
    parser.feed(data, 1)
    return parser.batch.acks, expected


@pytest.mark.spec("B402")
@pytest.mark.slow
@given(publishes)
def test_each_prepared_puback_becomes_an_error_with_the_same_guid_and_subject(received):
    acks, expected = acks_of(received)
    before = list(acks)
    frames = parse_frames(b"".join(responses.refused_pub_acks(acks, TEXT, MAX_PAYLOAD)))
    wanted = [Frame(reply, "", pb.PubAck(guid=guid, error=TEXT).SerializeToString()) for reply, guid in expected]
    assert frames == wanted
    assert acks == before


@pytest.mark.spec("B402")
def test_merged_pubacks_of_similar_publishes_become_separate_errors():
    acks, expected = acks_of([("r", "guid", 5), ("r", "other", 1)])
    assert len(acks) < 3 * len(expected)
    assert len(parse_frames(b"".join(responses.refused_pub_acks(acks, TEXT, MAX_PAYLOAD)))) == 6


@pytest.mark.spec("B402")
def test_guid_need_not_be_utf8():
    frames = [b"PUB r 5\r\n\n\x03", b"\xff\xfe\n", b"\r\n"]
    refused = b"".join(responses.refused_pub_acks(frames, "no", MAX_PAYLOAD))
    assert refused == b"PUB r 9\r\n\n\x03\xff\xfe\n\x12\x02no\r\n"


@pytest.mark.spec("B97")
def test_error_puback_larger_than_the_nats_max_payload_is_not_sent():
    """NATS would close the connection if the server sent such a response."""
    longest = MAX_PAYLOAD - len(TEXT) - 2
    for size, is_sent in ((longest, True), (longest + 1, False)):
        guid = "g" * (size - 3)
        acks = [b"PUB r %d\r\n\n%b" % (size, varint(len(guid))), guid.encode(), b"\r\n"]
        acks += [b"PUB s 3\r\n\n\x01", b"g", b"\r\n"]
        frames = parse_frames(b"".join(responses.refused_pub_acks(acks, TEXT, MAX_PAYLOAD)))
        assert [frame.subject for frame in frames] == (["r", "s"] if is_sent else ["s"]), size
        assert all(len(frame.payload) <= MAX_PAYLOAD for frame in frames)


def test_empty_batch_gives_no_errors():
    assert responses.refused_pub_acks([], TEXT, MAX_PAYLOAD) == []
