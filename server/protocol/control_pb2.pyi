# mypy: disable-error-code="type-arg"
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Control(_message.Message):
    __slots__ = ("kind", "server_id", "data", "part")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[Control.Kind]
        FT_HEARTBEAT: _ClassVar[Control.Kind]
        PARTITIONING: _ClassVar[Control.Kind]
    UNKNOWN: Control.Kind
    FT_HEARTBEAT: Control.Kind
    PARTITIONING: Control.Kind
    class Part(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        WHOLE: _ClassVar[Control.Part]
        CONFIGURED: _ClassVar[Control.Part]
        MOVED: _ClassVar[Control.Part]
    WHOLE: Control.Part
    CONFIGURED: Control.Part
    MOVED: Control.Part
    KIND_FIELD_NUMBER: _ClassVar[int]
    SERVER_ID_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    kind: Control.Kind
    server_id: str
    data: bytes
    part: Control.Part
    def __init__(self, kind: _Optional[_Union[Control.Kind, str]] = ..., server_id: _Optional[str] = ..., data: _Optional[bytes] = ..., part: _Optional[_Union[Control.Part, str]] = ...) -> None: ...
