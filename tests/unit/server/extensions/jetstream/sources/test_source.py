"""What a source reads from the store: the position channel of earlier releases, and the channel's own messages."""

from collections.abc import Iterator
from functools import partial

import pytest

from server.broker.channels import ChannelBridge
from server.errors import RequestError
from server.extensions.jetstream.client.reading import StreamMessage
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.copying.stream_view import is_mirrored_from
from server.extensions.jetstream.records.binding import BINDING_KEY, Binding
from server.extensions.jetstream.records.position import SourcePosition, take
from server.extensions.jetstream.sources import position_channel
from server.extensions.port import BrokerPort, Extension
from store.entries.operations import Expire
from tests.support.leader import harness as leader_harness
from tests.support.leader.harness import Leader, leading

POSITIONS = "_STAN.source.foo"


@pytest.fixture
def parts(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Leader, BrokerPort]]:
    ports: list[BrokerPort] = []

    def build(port: BrokerPort) -> list[Extension]:
        port.connect(ChannelBridge(), None)
        ports.append(port)
        return []

    monkeypatch.setattr(leader_harness, "build_extensions", build)
    with leading() as leader:
        leader.client().publish("foo", 3)
        yield leader, ports[0]


@pytest.mark.spec("O733")
def test_position_of_a_jetstream_source_is_read_from_the_internal_channel_of_earlier_releases(
    parts: tuple[Leader, BrokerPort],
) -> None:
    """A source copies a stream to a channel.

    Releases 0.4.0 and 0.5.0 recorded its progress in an internal channel. The position is read from the last complete
    record, even if an abbreviated record follows it.
    """
    leader, port = parts
    ours = SourcePosition("S", (7, 77), passed=8, highest=7, newest_ns=77, is_exact=True)
    port.append(POSITIONS, "", ours.encode())
    port.append(POSITIONS, "S CREATED", b"8")
    leader.loop.run()
    time = "2020-01-01T00:00:00Z"
    state = {"first_seq": 1, "last_seq": 9, "messages": 9, "last_ts": time}
    info = {"config": {"name": "S"}, "state": state, "ts": time, "created": time}
    reading = leader.loop.create_task(position_channel.read(Shared(port, None), "foo", info, ""))
    leader.loop.run()
    assert reading.result() == ours


@pytest.mark.spec("O734")
def test_source_recognises_messages_mirrored_from_its_own_channel(
    parts: tuple[Leader, BrokerPort],
) -> None:
    """A source must not copy a message back into the channel from which it was mirrored.

    It recognises such a message by the sequence and timestamp in its headers, or by its subject if the channel's own
    copy has expired.
    """
    leader, port = parts
    channel = leader.channel("foo")
    port.propose(Expire(channel.channel_id, 2))
    leader.loop.run()

    def is_mirrored(seq: int, timestamp_ns: int, subject: bytes = b"js.foo", *, needs_binding: bool = False) -> bool:
        headers = b"NATS/1.0\r\nStan-Sequence: %d\r\nStan-Timestamp: %d\r\n\r\n" % (seq, timestamp_ns)
        message = StreamMessage(seq, 1, subject, headers, b"")
        return is_mirrored_from(port.store, channel, "S", message, needs_binding=needs_binding)

    stored_ns = channel.last_timestamp_ns
    assert [is_mirrored(3, stored_ns), is_mirrored(1, 5), is_mirrored(2, 0)] == [True] * 3
    others = [is_mirrored(3, 5), is_mirrored(4, stored_ns), is_mirrored(1, 5, b"bar")]
    assert [*others, is_mirrored(1, 5, needs_binding=True)] == [False] * 4


@pytest.mark.spec("O734")
def test_copying_from_a_stream_skips_only_the_messages_that_were_mirrored_from_the_target_channel(
    parts: tuple[Leader, BrokerPort],
) -> None:
    """Messages that another cluster has mirrored to the stream are still copied."""
    leader, port = parts
    channel = leader.channel("foo")
    channel.extension_state[BINDING_KEY] = Binding("S", offset=2).encode()

    def mirrored(seq: int, timestamp_ns: int) -> StreamMessage:
        headers = b"NATS/1.0\r\nStan-Sequence: %d\r\nStan-Timestamp: %d\r\n\r\n" % (seq, timestamp_ns)
        return StreamMessage(seq + 2, 1, b"foo", headers, b"%d" % seq)

    def copied(*messages: StreamMessage) -> list[bytes]:
        is_mirrored = partial(is_mirrored_from, port.store, channel, "S", needs_binding=False)
        return take(SourcePosition("S", passed=messages[0].sequence - 1), messages, 9, is_mirrored).payloads

    own = mirrored(3, channel.last_timestamp_ns)
    assert copied(StreamMessage(4, 1, b"foo", b"", b"foreign"), own) == [b"foreign"]
    assert copied(mirrored(3, 5)) + copied(own, mirrored(4, 5)) == [b"3", b"4"]

    # After a restore, the stream has mirrored messages whose sequences the channel has reused and then removed.
    channel.extension_state[BINDING_KEY] = Binding("S", offset=2, reversed_at=2).encode()
    port.propose(Expire(channel.channel_id, 3))
    leader.loop.run()
    assert copied(mirrored(1, 5), mirrored(2, 5)) == [b"2"]


@pytest.mark.spec("O732")
def test_a_placeholder_is_a_loss() -> None:
    placeholder = StreamMessage(1, 1, b"foo", b"NATS/1.0\r\nStan-Sequence: 1\r\nStan-Lost: true\r\n\r\n", b"")
    step = take(SourcePosition("S"), [placeholder], 9, lambda _: False)
    assert (step.payloads, step.position.losses.ranges) == ([], ((1, 1),))


@pytest.mark.spec("O732")
def test_only_a_message_that_the_channel_would_refuse_counts_as_too_large(parts: tuple[Leader, BrokerPort]) -> None:
    _, port = parts
    size = port.data_max_bytes("foo", 1)
    assert port.check_append("foo", "", bytes(size))
    with pytest.raises(RequestError, match="payload"):
        port.check_append("foo", "", bytes(size + 1))
