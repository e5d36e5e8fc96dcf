"""The hot loop produces the same records, PubAcks and windows as protobuf, however the input is split."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.broker.ingest.ack_windows import AckWindow
from server.broker.ingest.control_lines import MessageLine
from server.broker.ingest.open_batch import TIMESTAMP_STEP_NS, LiveChannel, stored_bytes
from server.broker.ingest.parser import REQUEST_WORK, TRACED_WORK, IngestObserver, IngestParser
from server.errors import ProtocolError
from server.nats.output_buffer import delivery_frames
from server.protocol import responses
from server.protocol.stan_pb2 import Ack, MsgProto, PubAck, PubMsg
from tests.support.leader.bare_parser import bare_parser
from tests.support.leader.publish_frames import NOW, PREFIX, Gate, msg, parser_and_gate, pub_acks, publish


def cut(data: bytes, sizes: list[int]) -> list[bytes]:
    pieces, pos, turn = [], 0, 0
    while pos < len(data):
        size = sizes[turn % len(sizes)] if sizes else len(data)
        pieces.append(data[pos : pos + size])
        pos += size
        turn += 1
    return pieces


datas = st.one_of(
    st.binary(max_size=8),
    st.sampled_from([b"", b"x" * 127, b"x" * 128, b"x" * 129, b"y" * 16383, b"y" * 16384, b"\r\nMSG a 1 2\r\n"]),
    st.binary(min_size=100, max_size=300),
)
messages = st.builds(
    PubMsg,
    clientID=st.sampled_from(["", "a", "client-b"]),
    guid=st.one_of(st.sampled_from(["g", "é" * 11]), st.integers(0, 10**21).map(lambda n: f"{n:022d}")),
    subject=st.sampled_from(["foo", "bar.baz", "no.such"]),
    reply=st.sampled_from(["", "", "", "re.ply"]),
    data=datas,
    connID=st.sampled_from([b"", b"c" * 22]),
    sha256=st.sampled_from([b"", b"", b"", b"s" * 32]),
)
repeated = st.lists(st.tuples(messages, st.one_of(st.integers(1, 6), st.integers(7, 40))), max_size=12)


@pytest.mark.spec("B98", "B99", "B203")
@settings(max_examples=150)
@given(
    repeated,
    st.lists(st.integers(1, 4000), max_size=5),
    st.sampled_from([1, 120, 16380, 2**21 - 3, 2**42]),
    st.sampled_from([1, 50, 2**62]),
)
def test_stored_messages_and_pub_acks_equal_what_the_protobuf_library_produces(runs, sizes, first_seq, effort_max):
    """The input is a random mix of publishes, split into socket reads at random bytes."""
    parser, gate = parser_and_gate(first_seq)
    parser.work_budget = effort_max
    stream, expected, accepted, refused = [], {}, [], []
    for message, count in runs:
        for turn in range(count):
            one = PubMsg()
            one.CopyFrom(message)
            if len(one.guid) == 22 and one.guid.isascii():
                one.guid = f"{int(one.guid) % 10**12 + turn:022d}"
            stream.append(publish(one))
            if one.subject == "no.such":
                refused.append(one.guid)
                continue
            expected.setdefault(one.subject, []).append((one, NOW + len(accepted) * TIMESTAMP_STEP_NS))
            accepted.append(one.guid)
    for piece in cut(b"".join(stream), sizes):
        parser.feed(piece, NOW)
        while parser.work_left <= 0:
            before = gate.calls
            parser.feed(b"", NOW)
            assert gate.calls <= before + 1 + effort_max // REQUEST_WORK
    for name, published in expected.items():
        wanted = [
            MsgProto(
                sequence=first_seq + i, subject=name, reply=m.reply, data=m.data, timestamp=time_ns
            ).SerializeToString()
            for i, (m, time_ns) in enumerate(published)
        ]
        assert gate.channels[name].messages == wanted
        assert gate.channels[name].seq == first_seq + len(published) - 1
    assert [ack.guid for _, ack in pub_acks(parser.batch.acks)] == accepted
    assert {(ack.guid, ack.error) for _, ack in pub_acks(parser.take_replies())} == {
        (g, responses.INVALID_PUBLISH) for g in refused
    }
    assert [c.name for c in parser.batch.channels] == list(expected)


@pytest.mark.parametrize("place", [1, 2, 9, 17, 30, 39])
@pytest.mark.parametrize(
    "odd",
    [
        {"connID": b"d" * 22},
        {"subject": "bar"},
        {"data": b"x" * 101, "connID": b"c" * 21},
        {"data": b"x" * 99, "connID": b"c" * 23},
    ],
)
def test_a_different_publish_among_frames_with_equal_control_lines_is_checked(place, odd):
    parser, gate = parser_and_gate()
    plain = {"clientID": "a", "subject": "foo", "data": b"x" * 100, "connID": b"c" * 22}
    sent = [PubMsg(guid=f"{i:022d}", **(plain | odd if i == place else plain)) for i in range(40)]
    stream = [msg(PREFIX + b"foo", 1, b"_STAN.acks.x", one.SerializeToString()) for one in sent]
    assert len({len(one) for one in stream}) == 1
    parser.feed(b"".join(stream), NOW)
    assert gate.calls > 1
    accepted = [
        one for one in sent if one.subject == "foo"
    ]  # B90: the channel in the payload must match the NATS subject
    stored = [MsgProto.FromString(one) for one in gate.channels["foo"].messages]
    assert [(one.sequence, one.data) for one in stored] == list(enumerate([one.data for one in accepted], 1))
    assert [ack.guid for _, ack in pub_acks(parser.batch.acks)] == [one.guid for one in accepted]


def test_only_new_clients_and_channels_take_the_general_path():
    parser, gate = parser_and_gate()
    pairs = [(client, channel) for client in range(200) for channel in range(100)]
    sent = [
        PubMsg(clientID="a", guid=f"{n}", subject=f"c{channel}", data=b"z" * (1 + n % 300), connID=b"%d" % client)
        for n, (client, channel) in enumerate(pairs)
    ]
    parser.feed(b"".join(publish(one, b"r." + one.guid.encode()) for one in sent), NOW)
    assert gate.calls == 200 + 100 - 1
    assert [len(one.messages) for one in gate.channels.values()] == [200] * 100
    assert b"".join(parser.batch.acks).count(b"PUB r.") == len(sent)


def test_publish_is_not_cached_as_valid_if_the_server_began_refusing_publishes_during_its_validation():
    """The parser skips validation for a publish that resembles the last valid one.

    Validation itself can overload the server by creating a channel, and the next publish must then be checked so that
    it can be refused.
    """
    gate = Gate()

    def admit(message: PubMsg, line: MessageLine, payload: bytes) -> LiveChannel:
        parser.publishes_refused()
        return gate.admit(message, line, payload)

    parser = bare_parser(admit, gate.messages.append, 1024)
    parser.add_publish_sids([1])
    parser.feed(publish(PubMsg(clientID="a", guid="g", subject="foo", data=b"z")) * 2, NOW)
    assert gate.calls == 2


@pytest.mark.parametrize(
    "suffix",
    [
        b"\x0a\x01b",
        b"\x12\x01h",
        b"\x1a\x03bar",
        b"\x2a\x01y",
        b"\x32\x01d",
        b"\x52\x01s",
        b"\x78\x01",
        b"\x2a\x81\x00y",
    ],
    ids=lambda value: value.hex(),
)
def test_publish_with_a_repeated_or_unknown_field_is_decoded_as_the_protobuf_library_does(suffix):
    parser, gate = parser_and_gate()
    base = PubMsg(clientID="a", guid="g" * 22, subject="foo", data=b"z" * 5, connID=b"c" * 22)
    odd = base.SerializeToString() + suffix
    parser.feed(publish(base), NOW)
    parser.feed(msg(PREFIX + b"foo", 1, b"r", odd), NOW)
    parser.feed(msg(PREFIX + b"foo", 1, b"_STAN.acks.x", odd), NOW)
    try:
        parsed = PubMsg.FromString(odd)
    except Exception:  # noqa: BLE001  only "does it decode" matters here
        parsed = PubMsg()
    stored = [MsgProto.FromString(record) for record in gate.channels["foo"].messages]
    if parsed.subject == "foo":
        assert [one.data for one in stored] == [b"z" * 5, parsed.data, parsed.data]
        assert [ack.guid for _, ack in pub_acks(parser.batch.acks)] == [base.guid, parsed.guid, parsed.guid]
    else:
        assert len(stored) == 1
        assert len(pub_acks(parser.take_replies())) == 2


@pytest.mark.spec("B29")
@pytest.mark.parametrize("field", [b"\x28\x07", b"\x2ddata", b"\x29the data", b"\x20\x01", b"\x30\x01"], ids=bytes.hex)
def test_publish_with_a_field_of_the_wrong_wire_type_is_refused(field):
    """It would be acknowledged, and stored without that field."""
    parser, gate = parser_and_gate()
    base = PubMsg(clientID="a", guid="g", subject="foo")
    parser.feed(publish(base, reply=b"r") + msg(PREFIX + b"foo", 1, b"r", base.SerializeToString() + field), NOW)
    assert pub_acks(parser.take_replies()) == [(b"r", PubAck(guid="g", error=responses.INVALID_PUBLISH))]
    assert len(gate.channels["foo"].messages) == parser.received_count == 1


@pytest.mark.spec("B29")
@pytest.mark.parametrize(
    ("count", "data", "error"), [(128, b"", ""), (129, b"z", ""), (129, b"", responses.INVALID_PUBLISH)]
)
def test_publish_with_too_many_unknown_fields_to_examine_needs_data(count, data, error):
    parser, _ = parser_and_gate()
    payload = PubMsg(guid="g", subject="foo", data=data).SerializeToString() + b"\x78\x01" * count
    parser.feed(msg(PREFIX + b"foo", 1, b"r", payload), NOW)
    assert pub_acks([*parser.take_replies(), *parser.batch.acks]) == [(b"r", PubAck(guid="g", error=error))]


def test_publish_with_a_padded_length_varint_is_stored_in_canonical_encoding():
    parser, gate = parser_and_gate()
    base = PubMsg(clientID="a", guid="g" * 22, subject="foo", data=b"z" * 5, connID=b"c" * 22)
    parser.feed(publish(base), NOW)
    parser.feed(
        msg(PREFIX + b"foo", 1, b"_STAN.acks.x", base.SerializeToString().replace(b"\x2a\x05", b"\x2a\x85\x00")), NOW
    )
    stored = gate.channels["foo"].messages
    assert len(stored) == 2
    assert (
        stored[1]
        == MsgProto(sequence=2, subject="foo", data=b"z" * 5, timestamp=NOW + TIMESTAMP_STEP_NS).SerializeToString()
    )


@pytest.mark.spec("B18")
def test_publish_without_reply_is_stored():
    parser, gate = parser_and_gate()
    parser.feed(publish(PubMsg(clientID="a", guid="g", subject="foo", data=b"z"), reply=b"") * 3, NOW)
    assert len(gate.channels["foo"].messages) == 3
    assert parser.batch.acks == []


def test_publishers_to_one_channel_get_their_own_acks(monkeypatch):
    monkeypatch.setattr("server.broker.ingest.control_lines.REPLY_HEADS_MAX", 2)
    parser, gate = parser_and_gate()
    replies = [b"acks.%d" % (number % 5) for number in range(12)]
    message = PubMsg(clientID="a", guid="g", subject="foo", data=b"z")
    parser.feed(b"".join(publish(message, reply=reply) for reply in replies), NOW)
    assert pub_acks(parser.batch.acks) == [(reply, PubAck(guid="g")) for reply in replies]
    assert (gate.calls, gate.channels["foo"].seq) == (1, 12)


@pytest.mark.spec("B25")
def test_undecodable_publish_gets_an_error_and_the_next_one_is_served():
    parser, gate = parser_and_gate()
    parser.feed(msg(PREFIX + b"foo", 1, b"r", b"dummy") + publish(PubMsg(guid="g", subject="foo", data=b"1")), NOW)
    assert pub_acks(parser.take_replies()) == [(b"r", PubAck(error=responses.INVALID_PUBLISH))]
    assert len(gate.channels["foo"].messages) == 1


@pytest.mark.spec("B97")
@pytest.mark.parametrize("size", [900, 1000, 1020, 1100])
def test_a_publish_near_the_max_payload_never_takes_the_fast_path(size):
    parser, gate = parser_and_gate(max_payload=1024)
    small = PubMsg(guid="g", subject="foo", data=b"z", connID=b"c")
    large = PubMsg(guid="g", subject="foo", data=b"z" * size, connID=b"c")
    parser.feed(publish(small) + publish(large), NOW)
    assert gate.calls == (1 if size == 900 else 2)


@pytest.mark.spec("B97")
@given(st.text(max_size=5), st.binary(max_size=200), st.sampled_from([1, 127, 128, 2**40]))
def test_computed_message_size_equals_the_encoded_size_with_the_largest_redelivery_count(reply, data, seq):
    """The server compares this size with the max_payload of NATS before it accepts a publish."""
    message = PubMsg(subject="foo", reply=reply, data=data)
    stored = MsgProto(
        sequence=seq, subject="foo", reply=reply, data=data, timestamp=NOW, redelivered=True, redeliveryCount=2**32 - 1
    )
    assert stored_bytes(message, seq) == stored.ByteSize()


@pytest.mark.spec("B127")
def test_a_request_sees_exactly_the_publishes_that_precede_it():
    seen: list[int] = []
    gate = Gate()
    parser = bare_parser(gate.admit, lambda _message: seen.append(gate.channels["foo"].seq), 1024)
    parser.add_publish_sids([1])
    one = publish(PubMsg(clientID="a", guid="g" * 22, subject="foo", data=b"z", connID=b"c" * 22))
    parser.feed(one * 3 + msg(b"_STAN.sub.c", 5, b"r", b"body") + one * 2 + msg(b"_STAN.sub.c", 5, b"r", b"body"), NOW)
    assert seen == [3, 5]


def test_parser_keeps_reading_a_partial_message_even_if_its_work_budget_was_used_up():
    """The budget limits the work per socket read, and a timer can use it up between two reads."""
    parser, _ = parser_and_gate()
    parser.work_budget = 50
    one = publish(PubMsg(clientID="a", guid="g", subject="foo", data=b"z"))
    parser.feed(one[:-5], NOW)
    parser.charge(100)
    parser.feed(one[-5:-3], NOW)
    assert parser.work_left > 0


@pytest.mark.spec("B203")
def test_timestamps_never_go_back():
    parser, gate = parser_and_gate()
    for now in (NOW, NOW - 10**9, NOW + 5000):
        parser.feed(publish(PubMsg(guid="g", subject="foo", data=b"z")), now)
    stamps = [MsgProto.FromString(record).timestamp for record in gate.channels["foo"].messages]
    assert stamps == [NOW, NOW + TIMESTAMP_STEP_NS, NOW + 5000]


def test_control_lines_and_requests_are_passed_on_in_order():
    parser, gate = parser_and_gate()
    status = b"HMSG _INBOX.t.1 7 16 16\r\nNATS/1.0 503\r\n\r\n\r\n"
    parser.feed(
        b'INFO {"a": 1}\r\nPING\r\n'
        + msg(b"_STAN.sub.c", 5, b"r", b"body")
        + status
        + b"-ERR 'x y'\r\nPONG\r\n+OK\r\n",
        NOW,
    )
    assert parser.take_control() == [b'INFO {"a": 1}', b"PING", b"-ERR 'x y'", b"PONG", b"+OK"]
    assert [(m.sid, m.subject, m.reply, m.headers, m.payload) for m in gate.messages] == [
        (5, b"_STAN.sub.c", b"r", b"", b"body"),
        (7, b"_INBOX.t.1", b"", b"NATS/1.0 503\r\n\r\n", b""),
    ]


def test_headers_of_publishes_and_acks_are_stripped():
    """STAN has no headers, so headers that a tracing layer adds must have no effect."""
    parser, gate = parser_and_gate()
    sub = subscription(parser, 1, 3)
    headers = b"NATS/1.0\r\na: b\r\n\r\n"

    def with_headers(subject, sid, reply, payload):
        size = len(headers) + len(payload)
        return b"HMSG %b %d%b %d %d\r\n%b%b\r\n" % (subject, sid, reply, len(headers), size, headers, payload)

    one = PubMsg(clientID="a", guid="g" * 22, subject="foo", data=b"z", connID=b"c" * 22).SerializeToString()
    for _ in range(3):
        parser.feed(with_headers(PREFIX + b"foo", 1, b" r", one), NOW)
    parser.feed(with_headers(b"_INBOX.a.s", 2, b"", Ack(subject="foo", sequence=2).SerializeToString()), NOW)
    assert [MsgProto.FromString(record).data for record in gate.channels["foo"].messages] == [b"z"] * 3
    assert [ack.guid for _, ack in pub_acks(parser.batch.acks)] == ["g" * 22] * 3
    assert sub.pending(1, 3) == [1, 3]


@pytest.mark.parametrize(
    "line",
    [
        b"MSG a 1\r\n",
        b"MSG a x 3\r\n",
        b"MSG a 1 r s 3\r\n",
        b"MSG a 5 -3\r\n",
        b"MSG a 5 99999999999\r\n",
        b"HMSG a 1 9 3\r\nabc\r\n",
        b"x" * 70000,
    ],
    ids=["short", "sid", "long", "negative", "huge", "headers", "endless"],
)
def test_a_line_that_is_not_nats_protocol_raises(line):
    parser, _ = parser_and_gate()
    with pytest.raises(ProtocolError):
        parser.feed(line, NOW)


def test_parser_discards_the_control_lines_of_a_lost_nats_connection():
    """A leftover PONG would be taken as the answer to the first PING of the next connection."""
    parser, _ = parser_and_gate()
    with pytest.raises(ProtocolError):
        parser.feed(b"PONG\r\nMSG foo\r\n", NOW)
    parser.reset_connection()
    assert parser.take_control() == []


def test_a_large_message_is_assembled_from_many_reads():
    parser, gate = parser_and_gate(max_payload=64 * 1024 * 1024)
    data = random.Random(5).randbytes(3_000_000)
    for piece in cut(publish(PubMsg(guid="g", subject="foo", data=data)), [65536]):
        parser.feed(piece, NOW)
    assert MsgProto.FromString(gate.channels["foo"].messages[0]).data == data


# ---- acks


def subscription(parser: IngestParser, next_seq: int = 1, sent: int = 0) -> AckWindow:
    channel = LiveChannel("foo", 1, next_seq + sent - 1)
    sub = AckWindow(channel, 9, 1024, next_seq)
    sub.sent_to(next_seq + sent)
    parser.add_window(b"_INBOX.a.s", sub)
    return sub


def ack(seq: int, channel: str = "foo") -> bytes:
    return msg(b"_INBOX.a.s", 2, b"", Ack(subject=channel, sequence=seq).SerializeToString())


@pytest.mark.spec("B245", "B246")
@settings(max_examples=200)
@given(
    st.sampled_from([1, 100, 120, 16380, 2**21 - 4, 2**28 - 3, 2**35]),
    st.integers(0, 120),
    st.lists(st.tuples(st.integers(-3, 125), st.sampled_from([1, 1, 1, 5, 40, 120])), max_size=20),
    st.lists(st.integers(1, 6000), max_size=4),
)
def test_ack_window_behaves_like_a_set_for_any_order_of_valid_and_invalid_acks(first, sent, runs, sizes):
    offsets = [offset for begin, count in runs for offset in range(begin, begin + count)]
    parser, _ = parser_and_gate()
    sub = subscription(parser, first, sent)
    pending = set(range(first, first + sent))
    stream = b"".join(ack(first + offset) for offset in offsets if first + offset >= 0)
    for piece in cut(stream, sizes):
        parser.feed(piece, NOW)
    pending -= {first + offset for offset in offsets}
    assert sub.pending(first, first + sent) == sorted(pending)
    assert sub.pending_count() == len(pending)
    assert sub.floor == (min(pending) if pending else first + sent)
    touched = list(parser.take_touched())
    assert touched in ([], [sub])
    assert touched or len(pending) == sent  # every change is reported
    assert all(sub.is_any_pending(seq, seq) == (seq in pending) for seq in range(first, first + sent + 3))


@pytest.mark.spec("B110", "B111")
def test_ack_of_another_channel_or_inbox_is_ignored():
    parser, gate = parser_and_gate()
    sub = subscription(parser, 1, 3)
    parser.feed(ack(1, "bar") + msg(b"_INBOX.a.other", 2, b"", Ack(subject="foo", sequence=1).SerializeToString()), NOW)
    parser.feed(msg(b"_INBOX.a.s", 2, b"", b"dummy") + msg(b"_INBOX.a.s", 2, b"", b""), NOW)
    assert sub.pending(1, 3) == [1, 2, 3]
    assert gate.messages == []


def test_ack_with_reordered_or_unknown_fields_counts():
    parser, _ = parser_and_gate()
    sub = subscription(parser, 1, 3)
    parser.feed(msg(b"_INBOX.a.s", 2, b"", b"\x10\x02\x0a\x03foo"), NOW)
    parser.feed(msg(b"_INBOX.a.s", 2, b"", b"\x0a\x03foo\x10\x01\x78\x01"), NOW)
    assert sub.pending(1, 3) == [3]


@pytest.mark.spec("B235")
def test_skipped_sequences_are_not_pending():
    """Sequences are skipped when a limit has removed their messages before delivery."""
    parser, _ = parser_and_gate()
    sub = subscription(parser, 1, 2)
    sub.skip_to(10)
    sub.sent_to(12)
    assert sub.pending(1, 20) == [1, 2, 10, 11]
    parser.feed(ack(2) + ack(1), NOW)
    assert sub.floor == 10
    assert sub.pending_count() == 2
    parser.feed(ack(10) + ack(11), NOW)
    sub.skip_to(50)
    assert (sub.floor, sub.next_seq, sub.pending_count()) == (50, 50, 0)


def test_ack_window_keeps_only_the_sequences_above_the_ack_floor():
    parser, _ = parser_and_gate()
    sub = subscription(parser, 1, 20000)
    parser.feed(b"".join(ack(seq) for seq in range(1, 15001)), NOW)
    sub.trim()
    assert len(sub.is_acked) == 5000
    assert sub.pending(1, 20000) == list(range(15001, 20001))


# ---- frames and blocks


@pytest.mark.spec("B9")
@given(st.lists(st.binary(max_size=40), min_size=1, max_size=9), st.booleans())
def test_each_delivery_is_one_pub_frame(payloads, equal):
    if equal:
        payloads = [payloads[0]] * len(payloads)
    out: list[bytes] = []
    delivery_frames(b"PUB _INBOX.s ", payloads, out)
    assert b"".join(out) == b"".join(b"PUB _INBOX.s %d\r\n%b\r\n" % (len(p), p) for p in payloads)


@pytest.mark.spec("O770")
@pytest.mark.parametrize("position", [1, 2, 20, 39])
def test_a_publish_with_a_known_duplicate_guid_leaves_the_fast_path_at_any_position(position: int) -> None:
    parser, gate = parser_and_gate()
    frames = [publish(PubMsg(clientID="a", guid=f"{number:02d}", subject="foo", data=b"x")) for number in range(40)]
    parser.feed(frames[0], NOW)
    gate.channels["foo"].settled_guids = {b"%02d" % position}
    parser.feed(b"".join(frames[1:]), NOW)
    assert (gate.calls, gate.channels["foo"].seq) == (2, 40)


def test_traced_publishes_to_a_known_channel_use_less_of_the_work_budget():
    parser, gate = parser_and_gate()
    parser.observe(IngestObserver(), is_traced=True)
    parser.work_budget = REQUEST_WORK + 10 * TRACED_WORK
    parser.feed(publish(PubMsg(clientID="a", guid="g", subject="foo")) * 20, NOW)
    assert gate.calls == 1 + 10
