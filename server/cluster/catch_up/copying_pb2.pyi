# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Call(_message.Message):
    __slots__ = ("topic", "is_final", "wants", "wants_digests")
    class Topic(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[Call.Topic]
        CATALOG: _ClassVar[Call.Topic]
        PARTS: _ClassVar[Call.Topic]
        RECORDS: _ClassVar[Call.Topic]
    UNKNOWN: Call.Topic
    CATALOG: Call.Topic
    PARTS: Call.Topic
    RECORDS: Call.Topic
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    IS_FINAL_FIELD_NUMBER: _ClassVar[int]
    WANTS_FIELD_NUMBER: _ClassVar[int]
    WANTS_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    topic: Call.Topic
    is_final: bool
    wants: _containers.RepeatedCompositeFieldContainer[Want]
    wants_digests: bool
    def __init__(self, topic: _Optional[_Union[Call.Topic, str]] = ..., is_final: _Optional[bool] = ..., wants: _Optional[_Iterable[_Union[Want, _Mapping]]] = ..., wants_digests: _Optional[bool] = ...) -> None: ...

class Want(_message.Message):
    __slots__ = ("channel_id", "start", "stop", "is_backward")
    CHANNEL_ID_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    IS_BACKWARD_FIELD_NUMBER: _ClassVar[int]
    channel_id: int
    start: int
    stop: int
    is_backward: bool
    def __init__(self, channel_id: _Optional[int] = ..., start: _Optional[int] = ..., stop: _Optional[int] = ..., is_backward: _Optional[bool] = ...) -> None: ...

class Answer(_message.Message):
    __slots__ = ("refusal", "tables", "parts", "is_last", "wants_max")
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_FIELD_NUMBER: _ClassVar[int]
    WANTS_MAX_FIELD_NUMBER: _ClassVar[int]
    refusal: str
    tables: _containers.RepeatedCompositeFieldContainer[Table]
    parts: _containers.RepeatedCompositeFieldContainer[Part]
    is_last: bool
    wants_max: int
    def __init__(self, refusal: _Optional[str] = ..., tables: _Optional[_Iterable[_Union[Table, _Mapping]]] = ..., parts: _Optional[_Iterable[_Union[Part, _Mapping]]] = ..., is_last: _Optional[bool] = ..., wants_max: _Optional[int] = ...) -> None: ...

class Table(_message.Message):
    __slots__ = ("name", "keys", "records")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    name: bytes
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    records: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, name: _Optional[bytes] = ..., keys: _Optional[_Iterable[bytes]] = ..., records: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Part(_message.Message):
    __slots__ = ("kind", "length", "data", "want")
    KIND_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    WANT_FIELD_NUMBER: _ClassVar[int]
    kind: int
    length: int
    data: bytes
    want: int
    def __init__(self, kind: _Optional[int] = ..., length: _Optional[int] = ..., data: _Optional[bytes] = ..., want: _Optional[int] = ...) -> None: ...
