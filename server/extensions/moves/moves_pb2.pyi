# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Move(_message.Message):
    __slots__ = ("channel", "epoch", "donor", "recipient", "attempt")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    DONOR_FIELD_NUMBER: _ClassVar[int]
    RECIPIENT_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    channel: str
    epoch: int
    donor: str
    recipient: str
    attempt: int
    def __init__(self, channel: _Optional[str] = ..., epoch: _Optional[int] = ..., donor: _Optional[str] = ..., recipient: _Optional[str] = ..., attempt: _Optional[int] = ...) -> None: ...

class Envelope(_message.Message):
    __slots__ = ("version", "move", "event", "sequence", "settings", "error", "part", "is_settled", "is_done", "stored", "limits", "identity")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    MOVE_FIELD_NUMBER: _ClassVar[int]
    EVENT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    IS_SETTLED_FIELD_NUMBER: _ClassVar[int]
    IS_DONE_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    version: int
    move: Move
    event: int
    sequence: int
    settings: _containers.RepeatedScalarFieldContainer[str]
    error: str
    part: Part
    is_settled: bool
    is_done: bool
    stored: Stored
    limits: Limits
    identity: str
    def __init__(self, version: _Optional[int] = ..., move: _Optional[_Union[Move, _Mapping]] = ..., event: _Optional[int] = ..., sequence: _Optional[int] = ..., settings: _Optional[_Iterable[str]] = ..., error: _Optional[str] = ..., part: _Optional[_Union[Part, _Mapping]] = ..., is_settled: _Optional[bool] = ..., is_done: _Optional[bool] = ..., stored: _Optional[_Union[Stored, _Mapping]] = ..., limits: _Optional[_Union[Limits, _Mapping]] = ..., identity: _Optional[str] = ...) -> None: ...

class Limits(_message.Message):
    __slots__ = ("max_msgs", "max_bytes", "message_overhead", "max_age_ns", "now_ns", "first")
    MAX_MSGS_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_OVERHEAD_FIELD_NUMBER: _ClassVar[int]
    MAX_AGE_NS_FIELD_NUMBER: _ClassVar[int]
    NOW_NS_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    max_msgs: int
    max_bytes: int
    message_overhead: int
    max_age_ns: int
    now_ns: int
    first: int
    def __init__(self, max_msgs: _Optional[int] = ..., max_bytes: _Optional[int] = ..., message_overhead: _Optional[int] = ..., max_age_ns: _Optional[int] = ..., now_ns: _Optional[int] = ..., first: _Optional[int] = ...) -> None: ...

class Stored(_message.Message):
    __slots__ = ("count", "size", "oldest_ns", "max_age_ns")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    OLDEST_NS_FIELD_NUMBER: _ClassVar[int]
    MAX_AGE_NS_FIELD_NUMBER: _ClassVar[int]
    count: int
    size: int
    oldest_ns: int
    max_age_ns: int
    def __init__(self, count: _Optional[int] = ..., size: _Optional[int] = ..., oldest_ns: _Optional[int] = ..., max_age_ns: _Optional[int] = ...) -> None: ...

class Part(_message.Message):
    __slots__ = ("checksum", "size", "offset", "data")
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    checksum: int
    size: int
    offset: int
    data: bytes
    def __init__(self, checksum: _Optional[int] = ..., size: _Optional[int] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Content(_message.Message):
    __slots__ = ("wanted", "first", "start", "messages", "is_caught_up", "is_released", "level", "kept", "last_timestamp_ns", "subscription_ids", "subscriptions", "clients", "session")
    class KeptEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bytes
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    WANTED_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    IS_CAUGHT_UP_FIELD_NUMBER: _ClassVar[int]
    IS_RELEASED_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    LAST_TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIPTION_IDS_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIPTIONS_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    wanted: int
    first: int
    start: int
    messages: _containers.RepeatedScalarFieldContainer[bytes]
    is_caught_up: bool
    is_released: bool
    level: int
    kept: _containers.ScalarMap[str, bytes]
    last_timestamp_ns: int
    subscription_ids: int
    subscriptions: bytes
    clients: bytes
    session: int
    def __init__(self, wanted: _Optional[int] = ..., first: _Optional[int] = ..., start: _Optional[int] = ..., messages: _Optional[_Iterable[bytes]] = ..., is_caught_up: _Optional[bool] = ..., is_released: _Optional[bool] = ..., level: _Optional[int] = ..., kept: _Optional[_Mapping[str, bytes]] = ..., last_timestamp_ns: _Optional[int] = ..., subscription_ids: _Optional[int] = ..., subscriptions: _Optional[bytes] = ..., clients: _Optional[bytes] = ..., session: _Optional[int] = ...) -> None: ...
