# mypy: disable-error-code="type-arg"
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class Heartbeat(_message.Message):
    __slots__ = ("server_id", "activated_ns", "store_id", "is_last", "rival_id")
    SERVER_ID_FIELD_NUMBER: _ClassVar[int]
    ACTIVATED_NS_FIELD_NUMBER: _ClassVar[int]
    STORE_ID_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_FIELD_NUMBER: _ClassVar[int]
    RIVAL_ID_FIELD_NUMBER: _ClassVar[int]
    server_id: str
    activated_ns: int
    store_id: str
    is_last: bool
    rival_id: str
    def __init__(self, server_id: _Optional[str] = ..., activated_ns: _Optional[int] = ..., store_id: _Optional[str] = ..., is_last: _Optional[bool] = ..., rival_id: _Optional[str] = ...) -> None: ...
