"""Encodes protobuf fields by hand, where calling the protobuf library per message would dominate the cost. Pure."""


def encoded_field(tag: bytes, value: bytes) -> bytes:
    """Encode a string or bytes field with the given tag. An empty value is omitted, as protobuf does."""
    return b"".join((tag, varint(len(value)), value)) if value else b""


def varint(value: int) -> bytes:
    """Encode a non-negative integer as a protobuf varint."""
    if value < 0x80:
        return bytes((value,))
    if value < 0x4000:
        return bytes((value & 0x7F | 0x80, value >> 7))
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
