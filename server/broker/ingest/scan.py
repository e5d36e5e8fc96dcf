"""The inner loop over the frames of a socket read. `_scan.c` implements the same functions. Pure.

The loop handles only frames whose outcome is already decided (see `control_lines.Routes`), and only the encoding that
client libraries produce:

    PubMsg    [1: client ID]  2: guid  3: channel  5: data  [6: connection ID]
    Ack       1: channel  2: sequence

The client ID and the guid must be ASCII and shorter than 128 bytes, and the data must be shorter than 2 MiB. The guid
and the data must not be empty. The loop stops at any other frame and leaves it to `parser`, so it never has to refuse
anything. tests/fuzz/inner_loops.py compares both implementations with each other and with the protobuf runtime.

For speed, protobuf is read and written by hand. Each field begins with a *tag* byte, which is the field number times 8,
plus 2 if a length follows. Numbers and lengths are *varints*: seven bits per byte, the lowest first, with the top bit
set in all bytes but the last. `scan` is one function because splitting it measurably slows it down.
"""

from typing import Final

from server.broker.ingest.ack_windows import AckWindow
from server.broker.ingest.control_lines import Routes
from server.broker.ingest.open_batch import (
    ROOM_MARGIN_BYTES,
    TIMESTAMP_STEP_NS,
    OpenBatch,
    cached_varint,
    timestamp_field,
)

_SEQUENCE_START: Final = [bytes((0x08, byte)) for byte in range(256)]
"""The precomputed first two bytes of a stored message (the sequence's tag and first varint byte), by that byte."""

_BEFORE_GUID: Final = [b"%d\r\n\n%c" % (2 + length, length) for length in range(128)]
"""The precomputed bytes between a PubAck frame's subject and its guid (payload size, tag, length), by guid length."""


def scan(
    data: bytes, pos: int, routes: Routes, batch: OpenBatch, max_size: int, max_channels: int, /
) -> tuple[int, int, int, dict[AckWindow, list[int]]]:
    """Process the frames from `pos` on, up to the first one that is incomplete or needs the general path.

    Publishes of up to `max_size` bytes are numbered, added to `batch` with their PubAcks, and counted in their client's
    tally. The loop also stops once it has added `max_channels` channels to the batch, and at a publish that exceeds its
    channel's `room`.

    Returns the offset of the first unprocessed frame, the number of publishes, the total size of their PubMsgs, and the
    sequences that subscribers have acked, by window. The caller must apply those before it handles the next frame.
    """
    channels, windows, ignored, reply_head = routes
    acked: dict[AckWindow, list[int]] = {}
    pub_acks: list[bytes] = []
    payload_bytes = frame_bytes = 0
    last_stop = len(data) - 2  # a complete frame has a CRLF after its payload
    now_ns = batch.timestamp_ns
    served = batch.served
    previous_line = None

    while max_channels > 0 and (line_end := data.find(b"\r\n", pos)) >= 0:
        # Find the payload. The control line is `MSG <subject> <sid> [reply subject] <size>`.
        line, _, digits = data[pos:line_end].rpartition(b" ")
        if not digits.isdigit() or len(digits) > 9:
            break
        start = line_end + 2
        size = int(digits)
        stop = start + size
        if stop > last_stop:
            break

        # Look up the cached decision. Consecutive frames with the same line reuse the variables that are set here.
        if line != previous_line:
            previous_line = line
            if line.count(b" ") == 2:
                key = line
                reply = b""
            else:
                key, _, reply = line.rpartition(b" ")
            window = None
            route = channels.get(key)
            if route is not None:
                channel, publishers = route
                settled = channel.settled_guids
                ack_head = reply_head(reply)
                if not ack_head:
                    break
                before_data = b"\x1a%b\x2a" % channel.encoded_name  # a PubMsg's channel field and data tag
                stored_head = b"\x12%b\x22" % channel.encoded_name  # a MsgProto's channel field and data tag
            elif (window := windows.get(key)) is not None:
                before_seq = b"\x0a%b\x10" % window.channel.encoded_name  # an Ack's channel field and sequence tag
            elif key not in ignored:
                break

        if route is not None:
            # The frame is a publish. Nothing may change until it is certain not to need the general path.
            if size > max_size:
                break
            fields = _publish_fields(data, start, stop, before_data)
            if fields is None:
                break
            publisher, guid, body = fields
            tally = publishers.get(publisher)
            if tally is None:
                break
            # A channel move or the previous leader may have handled it. If a set is empty, the guid is not hashed.
            if (settled and guid in settled) or (served and guid in served):
                break
            if channel.room >= 0:
                if channel.room < size + ROOM_MARGIN_BYTES:
                    break
                channel.room -= size + ROOM_MARGIN_BYTES

            # Timestamp, number and encode the message, as `OpenBatch.publish` does.
            if not channel.messages:
                batch.channels.append(channel)
                max_channels -= 1
            earliest_ns = channel.timestamp_ns + TIMESTAMP_STEP_NS
            channel.timestamp_ns = now_ns if now_ns > earliest_ns else earliest_ns  # noqa: FURB136  `max` is slower
            now_ns += TIMESTAMP_STEP_NS
            timestamp = timestamp_field(channel.timestamp_ns)
            channel.seq = seq = channel.seq + 1
            if seq < 128:
                seq_field = _SEQUENCE_START[seq]
            else:
                seq_field = _SEQUENCE_START[seq & 127 | 128] + cached_varint(seq >> 7)
            channel.messages.append(b"".join((seq_field, stored_head, body, timestamp)))
            pub_acks += (ack_head, _BEFORE_GUID[len(guid)], guid, b"\r\n")

            frame_bytes += stop + 2 - pos
            tally.count += 1
            tally.size += size
            payload_bytes += size
            if batch.record is not None:
                batch.record(guid, data[start:stop])
        elif window is not None:
            # The frame is a subscriber's ack.
            if not data.startswith(before_seq, start):
                break
            seq = _sequence(data[start + len(before_seq) : stop])
            if not seq:
                break
            acked.setdefault(window, []).append(seq)
        pos = stop + 2

    if pub_acks:
        batch.timestamp_ns = now_ns
        batch.size += frame_bytes
        batch.acks.append(b"".join(pub_acks))
    return pos, len(pub_acks) // 4, payload_bytes, acked  # each PubAck has four parts


def apply_acks(acked: dict[AckWindow, list[int]], /) -> None:
    """Record the acks that `scan` has returned in their windows."""
    for window, seqs in acked.items():
        window.ack_all(seqs)


def _publish_fields(data: bytes, start: int, stop: int, before_data: bytes) -> tuple[bytes, bytes, bytes] | None:
    """Split the PubMsg in `data[start:stop]` into its client's ID field, its guid, and its length-prefixed data.

    Return None unless it has the usual encoding, with `before_data` (channel field and data tag) after the guid. The ID
    field is not validated, as the caller looks it up among known ones. `data` must extend two bytes past `stop`.
    """
    # The guid (tag 0x12) follows the optional client ID (tag 0x0A).
    guid_at = start + 2 + data[start + 1] if data[start] == 0x0A else start
    if guid_at + 2 > stop or data[guid_at] != 0x12:
        return None
    guid_end = guid_at + 2 + data[guid_at + 1]
    length_at = guid_end + len(before_data)
    guid = data[guid_at + 2 : guid_end]
    if length_at >= stop or not guid or data[guid_end:length_at] != before_data:
        return None
    if not data[start:guid_end].isascii():  # also ensures that both lengths are below 128, and so have one byte
        return None

    # Decode the length of the data, a varint of up to three bytes.
    length = last = data[length_at]
    data_at = length_at + 1
    if last > 127:
        last = data[data_at]
        length = length & 127 | (last & 127) << 7
        data_at += 1
        if last > 127:
            last = data[data_at]
            length |= last << 14
            data_at += 1
    data_end = data_at + length
    if not 0 < last < 128 or data_end > stop:  # a varint that ends with 0 is padded, and must not be stored
        return None

    # The connection ID, which follows the data, identifies the client. Without one, the client ID does (B91).
    publisher = data[data_end:stop] or data[start:guid_at]
    return publisher, guid, data[length_at:data_end]


def _sequence(encoded: bytes) -> int:
    """Decode `encoded` if it is exactly one varint of at most 9 bytes. Otherwise return 0, which is not a sequence."""
    if not 0 < len(encoded) <= 9:
        return 0

    # Read backwards from the last byte, which is the most significant and the only one without its top bit set.
    number = encoded[-1]
    if number > 127:
        return 0
    for byte in encoded[-2::-1]:
        if byte < 128:
            return 0
        number = number << 7 | byte & 127
    return number
