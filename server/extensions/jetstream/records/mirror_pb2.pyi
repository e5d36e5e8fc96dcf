# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class Binding(_message.Message):
    __slots__ = ("stream", "offset", "start", "origin", "is_new", "blocked_at", "lost", "lost_ranges", "copied_to", "reversed_at", "unmirrored", "is_first")
    STREAM_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    IS_NEW_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_AT_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    LOST_RANGES_FIELD_NUMBER: _ClassVar[int]
    COPIED_TO_FIELD_NUMBER: _ClassVar[int]
    REVERSED_AT_FIELD_NUMBER: _ClassVar[int]
    UNMIRRORED_FIELD_NUMBER: _ClassVar[int]
    IS_FIRST_FIELD_NUMBER: _ClassVar[int]
    stream: str
    offset: int
    start: int
    origin: int
    is_new: bool
    blocked_at: int
    lost: int
    lost_ranges: _containers.RepeatedScalarFieldContainer[int]
    copied_to: int
    reversed_at: int
    unmirrored: _containers.RepeatedScalarFieldContainer[int]
    is_first: bool
    def __init__(self, stream: _Optional[str] = ..., offset: _Optional[int] = ..., start: _Optional[int] = ..., origin: _Optional[int] = ..., is_new: _Optional[bool] = ..., blocked_at: _Optional[int] = ..., lost: _Optional[int] = ..., lost_ranges: _Optional[_Iterable[int]] = ..., copied_to: _Optional[int] = ..., reversed_at: _Optional[int] = ..., unmirrored: _Optional[_Iterable[int]] = ..., is_first: _Optional[bool] = ...) -> None: ...

class Checkpoint(_message.Message):
    __slots__ = ("confirmed", "floors")
    class FloorsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    FLOORS_FIELD_NUMBER: _ClassVar[int]
    confirmed: int
    floors: _containers.ScalarMap[int, int]
    def __init__(self, confirmed: _Optional[int] = ..., floors: _Optional[_Mapping[int, int]] = ...) -> None: ...

class Remains(_message.Message):
    __slots__ = ("stream", "end", "lost", "lost_ranges", "is_first", "offset", "time_ns", "copied", "start")
    STREAM_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    LOST_RANGES_FIELD_NUMBER: _ClassVar[int]
    IS_FIRST_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    TIME_NS_FIELD_NUMBER: _ClassVar[int]
    COPIED_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    stream: str
    end: int
    lost: int
    lost_ranges: _containers.RepeatedScalarFieldContainer[int]
    is_first: bool
    offset: int
    time_ns: int
    copied: int
    start: int
    def __init__(self, stream: _Optional[str] = ..., end: _Optional[int] = ..., lost: _Optional[int] = ..., lost_ranges: _Optional[_Iterable[int]] = ..., is_first: _Optional[bool] = ..., offset: _Optional[int] = ..., time_ns: _Optional[int] = ..., copied: _Optional[int] = ..., start: _Optional[int] = ...) -> None: ...

class Recreations(_message.Message):
    __slots__ = ("stream", "count", "after", "created_ns")
    STREAM_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    CREATED_NS_FIELD_NUMBER: _ClassVar[int]
    stream: str
    count: int
    after: _containers.RepeatedScalarFieldContainer[int]
    created_ns: int
    def __init__(self, stream: _Optional[str] = ..., count: _Optional[int] = ..., after: _Optional[_Iterable[int]] = ..., created_ns: _Optional[int] = ...) -> None: ...

class Crossing(_message.Message):
    __slots__ = ("stream", "reversed_at", "owed", "next", "given_up", "stream_first", "stream_last", "channel_last")
    STREAM_FIELD_NUMBER: _ClassVar[int]
    REVERSED_AT_FIELD_NUMBER: _ClassVar[int]
    OWED_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    GIVEN_UP_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIRST_FIELD_NUMBER: _ClassVar[int]
    STREAM_LAST_FIELD_NUMBER: _ClassVar[int]
    CHANNEL_LAST_FIELD_NUMBER: _ClassVar[int]
    stream: str
    reversed_at: int
    owed: _containers.RepeatedScalarFieldContainer[int]
    next: int
    given_up: _containers.RepeatedScalarFieldContainer[int]
    stream_first: int
    stream_last: int
    channel_last: int
    def __init__(self, stream: _Optional[str] = ..., reversed_at: _Optional[int] = ..., owed: _Optional[_Iterable[int]] = ..., next: _Optional[int] = ..., given_up: _Optional[_Iterable[int]] = ..., stream_first: _Optional[int] = ..., stream_last: _Optional[int] = ..., channel_last: _Optional[int] = ...) -> None: ...

class StoredMessage(_message.Message):
    __slots__ = ("sequence", "subject", "reply", "data", "timestamp")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    REPLY_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    subject: bytes
    reply: bytes
    data: bytes
    timestamp: int
    def __init__(self, sequence: _Optional[int] = ..., subject: _Optional[bytes] = ..., reply: _Optional[bytes] = ..., data: _Optional[bytes] = ..., timestamp: _Optional[int] = ...) -> None: ...
