"""Parses the clients' publishes and acks as they arrive from NATS. This code runs for every message. Pure.

`Core.feed` parses the NATS protocol, decodes publishes by comparing them with the byte layout of earlier ones (see
`templates`), assigns their sequence numbers, encodes them as MsgProto, builds their PubAck frames and records
subscribers' acks. It passes all other messages to a callback. The fast path creates no task, timer, protobuf message or
wrapper object per message, and its fields hold sentinels instead of None. A publish or ack that the fast path cannot
decode takes the *general path*, which uses the protobuf runtime.
"""

from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.ingest.ack_windows import AckWindow
from server.broker.ingest.callbacks import Observer, admit_nothing, handle_nothing
from server.broker.ingest.control_lines import (
    CONTROL_LINE_MAX_BYTES,
    KIND_ACK,
    KIND_OTHER,
    KIND_PUBLISH,
    Line,
    LineParser,
    parse_size,
)
from server.broker.ingest.live_channel import NO_CHANNEL, LiveChannel
from server.broker.ingest.message_size import ENCODING_MARGIN_BYTES
from server.broker.ingest.open_batch import OpenBatch
from server.broker.ingest.templates import NO_TEMPLATE, learn_template
from server.broker.ingest.uniform_runs import columns, consecutive_acks, plausible_run
from server.errors import ProtocolError, RequestError
from server.nats.lines import frame, pub_head_or_log
from server.nats.message import Message
from server.protocol.stan_pb2 import Ack, PubAck, PubMsg
from store.entries.message import varint

CRLF: Final = b"\r\n"

WORK_BUDGET: Final = 1536
"""Limits how long the processing of one socket read may block the event loop, in units of about 20 µs.

One unit is the cost of storing a batch's messages in one channel, up to the point where they are applied.
"""

REQUEST_WORK: Final = 24
"""Estimated CPU cost of one client request, or of one publish that needs full protobuf decoding, in units of about 20
µs. It counts against `WORK_BUDGET`, which limits how long one socket read may block the event loop."""

_SIZES: Final[dict[bytes, int]] = {b"%d" % i: i for i in range(4096)}
"""Small message sizes by their decimal digits, which saves validating and converting the digits."""


class Core(LineParser):
    """Parses the bytes that arrive from NATS, and accumulates the publishes in them for the next Raft log entry.

    It also holds the other results of the last `feed` call, such as replies to send, for the caller to take. Code
    outside this package may read the public fields, but changes them only through methods.
    """

    def __init__(
        self, admit: Callable[[PubMsg, Line, bytes], LiveChannel], handle: Callable[[Message], None], max_payload: int
    ) -> None:
        """Create a parser without subscriptions.

        Args:
            admit: called with the message, control line and payload of each publish on the general path. It returns the
                channel to store the message in, raises RequestError to refuse the publish, or returns NO_CHANNEL to
                skip it without replying or counting it.
            handle: called for every message that is neither a publish nor an ack, in order of arrival relative to them
                (B127). It must not raise.
            max_payload: the largest payload that the NATS server accepts, in bytes.

        """
        super().__init__()
        self._admit: Callable[[PubMsg, Line, bytes], LiveChannel] = admit
        self._handle: Callable[[Message], None] = handle
        self._observer: Observer = Observer()
        self._is_traced: bool = False
        self.max_payload: int = max_payload
        self.batch: Final = OpenBatch()
        # Unparsed input: `_rest` starts at a control line, and `_chunks` hold a message that lacks `_missing_bytes`.
        self._rest: bytes = b""
        self._chunks: list[bytes] = []
        self._missing_bytes: int = 0
        # Output for the caller of `feed`: other control lines, error PubAcks and windows that have received acks.
        self._control: list[bytes] = []
        self._replies: list[bytes] = []
        self._touched: list[AckWindow] = []
        # Totals for monitoring (O322): decoded publishes, including refused ones, and their payload bytes.
        self.received_count: int = 0
        self.received_bytes: int = 0
        # The work budget of one `feed` call and its unspent part. Input beyond the budget waits for the next call.
        self.work_budget: int = WORK_BUDGET
        self.work_left: int = 0

    def observe(self, observer: Observer, *, is_traced: bool = False) -> None:
        """Set the object that is notified of publishes and acks, for logging.

        With `is_traced`, the fast path is disabled so that the observer sees every publish and ack.
        """
        self._observer = observer
        self._is_traced = is_traced

    def set_max_payload(self, max_payload: int) -> None:
        """Change the size limit of a publish. Templates stay valid, because the fast path compares each size."""
        self.max_payload = max_payload

    def reset_connection(self) -> None:
        """Discard partly read input and unhandled control lines, because the NATS connection was replaced."""
        self._control = []
        self._rest = b""
        self._chunks = []
        self._missing_bytes = 0
        self._clear_cache()

    def begin_leadership(
        self,
        admit: Callable[[PubMsg, Line, bytes], LiveChannel],
        handle: Callable[[Message], None],
        observer: Observer,
        newest_ns: int,
    ) -> None:
        """Install the callbacks of a new leadership. `newest_ns` is the timestamp of the newest stored message."""
        self.end_leadership()
        self._admit, self._handle, self._observer = admit, handle, observer
        self.batch.advance_clock(newest_ns)

    def end_leadership(self) -> None:
        """Discard the leadership's state. A partly read message is kept, because the NATS connection stays open."""
        self._admit, self._handle = admit_nothing, handle_nothing
        self.observe(Observer())
        self._clear_routes()
        self.batch.take()
        self._replies = []
        self._touched = []

    def charge(self, work: int) -> None:
        """Count `work` more units against the budget of the current socket read. A negative number is a refund."""
        self.work_left -= work

    def prepend_publishes(self, publishes: Iterable[tuple[bytes, bytes, bytes]]) -> None:
        """Make the next `feed` call parse these (subject, payload, reply subject) tuples ahead of all other input."""
        sid = min(self._publish_sids, default=0)  # any publish subscription will do
        frames = (
            b"MSG %b %d %b %d\r\n%b\r\n" % (subject, sid, reply, len(data), data) for subject, data, reply in publishes
        )
        # The unparsed input begins at the start of a frame, so complete frames can precede it.
        self._rest = b"".join((*frames, self._rest, *self._chunks))
        self._chunks, self._missing_bytes = [], 0

    def take_control(self) -> list[bytes]:
        """Remove and return the control lines that do not introduce a message, such as PING."""
        control, self._control = self._control, []
        return control

    def take_replies(self) -> list[bytes]:
        """Remove and return the NATS messages that refuse publishes."""
        replies, self._replies = self._replies, []
        return replies

    def take_touched(self) -> list[AckWindow]:
        """Remove and return the windows that have received acks."""
        touched, self._touched = self._touched, []
        for window in touched:
            window.is_touched = False
        return touched

    def feed(self, data: bytes, now_ns: int) -> None:
        """Parse one socket read.

        `now_ns` is the wall clock in Unix nanoseconds. Message timestamps never decrease, even if it does (B203).

        If the work budget is exhausted on return, some input may still be unparsed. The caller must then call `feed`
        with empty `data` in the next loop iteration, before it reads more from the socket.

        Raises:
            ProtocolError: the input violates the NATS protocol, so the connection is unusable.

        """
        self.work_left = self.work_budget  # also discards charges that timers made since the last call
        if self._missing_bytes:
            self._chunks.append(data)
            self._missing_bytes -= len(data)
            if self._missing_bytes > 0:
                return
            data = b"".join(self._chunks)
            self._chunks = []
            self._missing_bytes = 0
        elif self._rest:
            data = self._rest + data
            self._rest = b""
        self.batch.advance_clock(now_ns)
        lines = self._lines
        pos = 0
        end = len(data)
        while pos < end:
            if self.work_left <= 0:
                self._rest = data[pos:]
                return
            line_end = data.find(CRLF, pos)
            if line_end < 0:
                if end - pos > CONTROL_LINE_MAX_BYTES:
                    raise ProtocolError("control line is not terminated", line=data[pos : pos + 64])
                self._rest = data[pos:]
                return
            space = data.rfind(b" ", pos, line_end)
            key = data[pos:space] if space >= 0 else b""
            line = lines.get(key)
            if line is None:
                text = data[pos:line_end]
                if not text.startswith((b"MSG ", b"HMSG ")):
                    self._control.append(text)
                    pos = line_end + 2
                    continue
                line = self.parse_line(key, text)
            digits = data[space + 1 : line_end]
            known = _SIZES.get(digits)
            size: int = known if known is not None else parse_size(digits, data[pos:line_end])
            start = line_end + 2
            stop = start + size
            if stop + 2 > end:
                self._chunks = [data[pos:]]
                self._missing_bytes = stop + 2 - end
                return
            kind = line.kind
            if kind == KIND_PUBLISH and not line.header_bytes and not self._is_traced:
                pos = self.feed_publishes(data, pos, start, stop, line)
                continue
            if kind == KIND_ACK and not line.header_bytes and not self._is_traced:
                pos = self.feed_acks(data, pos, start, stop, line.window)
                continue
            pos = stop + 2
            body = start + line.header_bytes
            if kind == KIND_OTHER:
                self.work_left -= REQUEST_WORK
                self._handle(Message(line.sid, line.subject, line.reply, data[start:body], data[body:stop]))
            elif kind == KIND_PUBLISH:  # traced, or with NATS headers, which STAN ignores
                self.general_publish(line, data[body:stop])
            elif kind == KIND_ACK:
                self.general_ack(line.window, data[body:stop])

    def feed_publishes(self, data: bytes, pos: int, start: int, stop: int, line: Line) -> int:
        """Process the publish whose payload is at `start..stop`, and the following ones with the same layout.

        `pos` is the offset of its control line. Returns the offset after the last frame that was processed.
        """
        template = line.template
        starts = data.startswith
        if (
            template is NO_TEMPLATE
            or stop - start > self.max_payload - ENCODING_MARGIN_BYTES
            or not starts(template.prefix, start)
        ):
            self.general_publish(line, data[start:stop])
            return stop + 2
        guid_end = start + template.guid_end
        middle = template.middle
        suffix = template.suffix
        body = guid_end + len(middle)
        if not starts(middle, guid_end) or body >= stop:
            self.general_publish(line, data[start:stop])
            return stop + 2
        length = data[body]
        at = body + 1
        if length > 127:
            more = data[at]
            at += 1
            length = (length & 127) | (more & 127) << 7
            if more > 127:
                more = data[at]
                at += 1
                length |= more << 14
            if not more or more > 127:  # a padded varint, or a length of 2 MiB or more, takes the general path
                length = 0
        body_end = at + length
        channel = template.channel
        guid = data[start + template.guid_start : guid_end]
        settled = channel.settled_guids
        if (
            not length
            or body_end + len(suffix) != stop
            or not starts(suffix, body_end)
            or (settled and guid in settled)
        ):
            self.general_publish(line, data[start:stop])
            return stop + 2

        batch = self.batch
        messages = channel.messages
        if not messages:
            batch.channels.append(channel)
            self.work_left -= 1
        add = messages.append
        join = b"".join
        seq = channel.seq + 1
        if not seq & 16383:
            channel.seq = seq
            channel.renumber()
        table = channel.table
        head = channel.high + template.head
        stamp = batch.timestamp_field
        add(join((table[seq & 16383], head, data[body:body_end], stamp)))
        guids = [guid]
        next_pos = stop + 2
        line_text = data[pos:start]
        if starts(line_text, next_pos):
            # The whole control line repeats, so all offsets are fixed and three comparisons prove a match.
            lead = line_text + template.prefix
            lead_bytes = len(lead)
            guid_bytes = template.guid_end - template.guid_start
            to_guid_end = lead_bytes + guid_bytes
            fixed = middle + data[body:at]
            to_body = len(middle)
            body_bytes = body_end - body
            tail = suffix + CRLF
            tail_bytes = len(tail)
            add_guid = guids.append
            step = lead_bytes + guid_bytes + len(fixed) + length + tail_bytes
            rest = tail + lead
            full_head = head + data[body:at]
            while run := plausible_run(data, next_pos, step, lead, 16383 - (seq & 16383)):
                found = columns(data, next_pos + lead_bytes, run, guid_bytes, fixed, length, rest)
                if found is None or (settled and not settled.isdisjoint(found[0])):
                    break
                first = (seq + 1) & 16383
                messages += map(join, zip(table[first : first + run], repeat(full_head), found[1], repeat(stamp)))
                guids += found[0]
                seq += run
                next_pos += run * step
            while starts(lead, next_pos):
                guid_end = next_pos + to_guid_end
                if not starts(fixed, guid_end):
                    break
                body = guid_end + to_body
                body_end = body + body_bytes
                guid = data[next_pos + lead_bytes : guid_end]
                if not starts(tail, body_end) or (settled and guid in settled):
                    break
                seq += 1
                if not seq & 16383:
                    channel.seq = seq
                    channel.renumber()
                    table = channel.table
                    head = channel.high + template.head
                add(join((table[seq & 16383], head, data[body:body_end], stamp)))
                add_guid(guid)
                next_pos = body_end + tail_bytes
        channel.seq = seq
        count = len(guids)
        batch.size += next_pos - pos
        self.received_count += count
        self.received_bytes += count * (stop - start)
        ack_head = template.ack_head
        acks = batch.acks
        acks.append(ack_head)
        acks.append((CRLF + ack_head).join(guids))
        acks.append(CRLF)
        return next_pos

    def feed_acks(self, data: bytes, pos: int, start: int, stop: int, window: AckWindow) -> int:
        """Process the ack whose payload is at `start..stop`, and the following ones with the same layout.

        `pos` is the offset of its control line. Returns the offset after the last frame that was processed.
        """
        prefix = window.channel.ack_prefix
        starts = data.startswith
        if not starts(prefix, start):
            self.general_ack(window, data[start:stop])
            return stop + 2
        self.touch(window)
        end = len(data)
        at = start + len(prefix)
        size = stop - at
        step = size + 2
        lead = data[pos:at]
        lead_bytes = len(lead)
        plain = not window.ahead and not window.counts
        floor = window.floor
        limit = window.next_seq
        if plain and floor < limit:  # never true for a queue member, whose own window is empty
            taken = consecutive_acks(data, pos, lead, size, floor, limit)
            floor += taken
            pos += taken * (lead_bytes + step)
            at = pos + lead_bytes
        while True:
            seq = 0
            one = data[at]
            if size == 3:
                two = data[at + 1]
                three = data[at + 2]
                if one & two > 127 and three < 128:
                    seq = (one & 127) | (two & 127) << 7 | three << 14
            elif size == 2:
                two = data[at + 1]
                if one > 127 and two < 128:
                    seq = (one & 127) | two << 7
            elif size:
                seq = _read_varint(data, at, at + size)
            if not seq:
                window.floor = floor
                self.general_ack(window, data[at - len(prefix) : at + size])
                floor = window.floor
                plain = not window.ahead and not window.counts
            elif plain and seq == floor and floor < limit:
                floor += 1
            else:
                window.floor = floor
                window.ack(seq)
                floor = window.floor
                plain = not window.ahead and not window.counts
            pos = at + step
            at = pos + lead_bytes
            if at + step > end or not starts(lead, pos):
                window.floor = floor
                return pos

    def general_publish(self, line: Line, payload: bytes) -> None:
        """Decode and process one publish with the protobuf runtime, which is the slow path.

        If its encoding is canonical, keep its constant bytes as a template that decodes later publishes faster.
        """
        self.work_left -= REQUEST_WORK
        try:
            message = PubMsg.FromString(payload)
        except DecodeError:
            message, is_decoded = PubMsg(), False  # `admit` refuses this, because it has no guid
        else:
            is_decoded = True
            self._observer.published(message)
        guid = message.guid
        try:
            channel = self._admit(message, line, payload)
        except RequestError as error:
            if is_decoded:
                self.count_publish(payload)
            self.reply_error(line.reply, guid, error.wire_text)
            return
        if channel is NO_CHANNEL:
            return
        self.count_publish(payload)
        head, body = channel.fields(message.reply, message.data)
        self.batch.publish(channel, head, body, len(payload))
        if reply_head := pub_head_or_log(line.reply):
            encoded = guid.encode()
            length = varint(len(encoded))
            ack_head = b"%b%d\r\n\n%b" % (reply_head, 1 + len(length) + len(encoded), length)
            self.batch.acks += (ack_head, encoded, CRLF)
            line.template = learn_template(message, encoded, payload, channel, head, ack_head)
            if line.template is not NO_TEMPLATE:
                self._depend(line, ("channel", channel.name), ("client", message.connID or message.clientID))

    def count_publish(self, payload: bytes) -> None:
        """Add an accepted or refused publish to the totals for monitoring (O322)."""
        self.received_count += 1
        self.received_bytes += len(payload)

    def reply_error(self, reply: bytes, guid: str, text: str) -> None:
        """Queue an error PubAck for a refused publish. It is sent immediately, outside any batch (B90).

        No reply is sent if the guid makes it larger than `max_payload`, because NATS would close the connection.
        """
        payload = PubAck(guid=guid, error=text).SerializeToString()
        if len(payload) <= self.max_payload and (head := pub_head_or_log(reply)):
            self._replies.append(frame(head, payload))

    def general_ack(self, window: AckWindow, payload: bytes) -> None:
        """Process one ack with the protobuf runtime; drop it if it is malformed or for another channel (B110, B111)."""
        try:
            ack = Ack.FromString(payload)
        except DecodeError:
            ack = Ack()  # matches no channel
        self._observer.acked(window.subscription_id, ack.subject, ack.sequence)
        if ack.subject == window.channel.name and window.ack(ack.sequence):
            self.touch(window)

    def touch(self, window: AckWindow) -> None:
        """Note that a subscription's acks changed in this socket read, so that its delivery is checked afterwards."""
        if not window.is_touched:
            window.is_touched = True
            self._touched.append(window)


def _read_varint(data: bytes, at: int, end: int) -> int:
    """Decode the varint that exactly fills `at..end`. Return 0, which is never a sequence, if there is none."""
    number = 0
    shift = 0
    while at < end and shift < 70:
        byte = data[at]
        at += 1
        number |= (byte & 127) << shift
        if byte < 128:
            return number if at == end else 0
        shift += 7
    return 0
