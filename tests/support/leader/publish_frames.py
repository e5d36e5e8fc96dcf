"""Builds publishes for a parser with a fake gate, and decodes its PubAcks."""

from server.broker.ingest.control_lines import MessageLine
from server.broker.ingest.open_batch import LiveChannel
from server.broker.ingest.parser import IngestParser
from server.errors import RequestError
from server.nats.reader import Message
from server.protocol import responses
from server.protocol.stan_pb2 import PubAck, PubMsg
from tests.support.leader.bare_parser import bare_parser

NOW = 1_700_000_000_123_456_789
PREFIX = b"_STAN.pub.c."


class Gate:
    """A fake publish gate that accepts every channel whose name does not start with `no`."""

    def __init__(self, first_seq: int = 1) -> None:
        self.first_seq = first_seq
        self.channels: dict[str, LiveChannel] = {}
        self.calls = 0
        self.messages: list[Message] = []

    def admit(self, message: PubMsg, line: MessageLine, _payload: bytes) -> LiveChannel:
        self.calls += 1
        if message.subject.startswith("no") or line.subject != PREFIX + message.subject.encode():
            raise RequestError(responses.INVALID_PUBLISH, field="subject", value=message.subject)
        channel = self.channels.get(message.subject)
        if channel is None:
            channel = LiveChannel(message.subject, len(self.channels) + 1, self.first_seq - 1)
            self.channels[message.subject] = channel
        return channel


def parser_and_gate(first_seq: int = 1, max_payload: int = 1024 * 1024) -> tuple[IngestParser, Gate]:
    gate = Gate(first_seq)
    parser = bare_parser(gate.admit, gate.messages.append, max_payload)
    parser.add_publish_sids([1])
    parser.add_ack_sids([2])
    parser.work_budget = 2**62
    return parser, gate


def msg(subject: bytes, sid: int, reply: bytes, payload: bytes) -> bytes:
    middle = b" " + reply if reply else b""
    return b"MSG %b %d%b %d\r\n%b\r\n" % (subject, sid, middle, len(payload), payload)


def publish(message: PubMsg, reply: bytes = b"_STAN.acks.x") -> bytes:
    return msg(PREFIX + message.subject.encode(), 1, reply, message.SerializeToString())


def pub_acks(parts: list[bytes]) -> list[tuple[bytes, PubAck]]:
    data = b"".join(parts)
    found = []
    while data:
        line, data = data.split(b"\r\n", 1)
        _, subject, size = line.split(b" ")
        found.append((subject, PubAck.FromString(data[: int(size)])))
        assert data[int(size) : int(size) + 2] == b"\r\n"
        data = data[int(size) + 2 :]
    return found
