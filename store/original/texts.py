"""Handles names in imported data that are not valid UTF-8. Pure.

The original and its Go clients accept any bytes in a name, but this server and most other clients do not. The records
of `original.proto` are parsed without UTF-8 validation, so an invalid string field is returned as bytes.
"""

from typing import Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

NOT_UTF8_REASON: Final = "its name is not valid UTF-8, which this server requires"


def is_text(message: Message) -> bool:
    """Return whether all string fields of `message` are valid UTF-8."""
    texts = (value for field, value in message.ListFields() if field.type == FieldDescriptor.TYPE_STRING)
    return all(isinstance(value, str) for value in texts)


def file_name(name: str | bytes) -> str:
    """Decode `name` as Python decodes file names, with surrogate escapes for bytes that are not valid UTF-8."""
    return name if isinstance(name, str) else name.decode(errors="surrogateescape")


def readable(name: str | bytes) -> str:
    """Return `name` for display, with backslash escapes for bytes that are not valid UTF-8."""
    return file_name(name).encode(errors="surrogateescape").decode(errors="backslashreplace")
