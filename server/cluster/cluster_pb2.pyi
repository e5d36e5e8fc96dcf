# mypy: disable-error-code="type-arg"
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class JoinRequest(_message.Message):
    __slots__ = ("version", "node_id", "incarnation", "feature_level")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    version: int
    node_id: str
    incarnation: str
    feature_level: int
    def __init__(self, version: _Optional[int] = ..., node_id: _Optional[str] = ..., incarnation: _Optional[str] = ..., feature_level: _Optional[int] = ...) -> None: ...

class JoinResponse(_message.Message):
    __slots__ = ("error", "leader_id")
    ERROR_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    error: str
    leader_id: str
    def __init__(self, error: _Optional[str] = ..., leader_id: _Optional[str] = ...) -> None: ...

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
