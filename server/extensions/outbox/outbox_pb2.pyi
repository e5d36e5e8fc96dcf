# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Position(_message.Message):
    __slots__ = ("sequence", "timestamp_ns", "channel_id", "mark")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    CHANNEL_ID_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    timestamp_ns: int
    channel_id: int
    mark: bytes
    def __init__(self, sequence: _Optional[int] = ..., timestamp_ns: _Optional[int] = ..., channel_id: _Optional[int] = ..., mark: _Optional[bytes] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("version", "after", "messages", "mark", "is_probe")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    IS_PROBE_FIELD_NUMBER: _ClassVar[int]
    version: int
    after: Position
    messages: _containers.RepeatedScalarFieldContainer[bytes]
    mark: bytes
    is_probe: bool
    def __init__(self, version: _Optional[int] = ..., after: _Optional[_Union[Position, _Mapping]] = ..., messages: _Optional[_Iterable[bytes]] = ..., mark: _Optional[bytes] = ..., is_probe: _Optional[bool] = ...) -> None: ...

class Receipt(_message.Message):
    __slots__ = ("position", "error")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    position: Position
    error: str
    def __init__(self, position: _Optional[_Union[Position, _Mapping]] = ..., error: _Optional[str] = ...) -> None: ...
