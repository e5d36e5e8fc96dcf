# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Claim(_message.Message):
    __slots__ = ("channel", "home", "epoch", "holding")
    class Holding(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NOTHING: _ClassVar[Claim.Holding]
        SERVED: _ClassVar[Claim.Holding]
        RESTORED: _ClassVar[Claim.Holding]
        RELEASED: _ClassVar[Claim.Holding]
        STALE: _ClassVar[Claim.Holding]
    NOTHING: Claim.Holding
    SERVED: Claim.Holding
    RESTORED: Claim.Holding
    RELEASED: Claim.Holding
    STALE: Claim.Holding
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    HOME_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    HOLDING_FIELD_NUMBER: _ClassVar[int]
    channel: str
    home: str
    epoch: int
    holding: Claim.Holding
    def __init__(self, channel: _Optional[str] = ..., home: _Optional[str] = ..., epoch: _Optional[int] = ..., holding: _Optional[_Union[Claim.Holding, str]] = ...) -> None: ...

class Query(_message.Message):
    __slots__ = ("offset", "channel", "loss")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    offset: int
    channel: str
    loss: str
    def __init__(self, offset: _Optional[int] = ..., channel: _Optional[str] = ..., loss: _Optional[str] = ...) -> None: ...

class Report(_message.Message):
    __slots__ = ("group", "claims", "has_more", "wants_reports", "leadership", "closed", "data_id")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    CLAIMS_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    WANTS_REPORTS_FIELD_NUMBER: _ClassVar[int]
    LEADERSHIP_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    DATA_ID_FIELD_NUMBER: _ClassVar[int]
    group: str
    claims: _containers.RepeatedCompositeFieldContainer[Claim]
    has_more: bool
    wants_reports: bool
    leadership: str
    closed: bytes
    data_id: str
    def __init__(self, group: _Optional[str] = ..., claims: _Optional[_Iterable[_Union[Claim, _Mapping]]] = ..., has_more: _Optional[bool] = ..., wants_reports: _Optional[bool] = ..., leadership: _Optional[str] = ..., closed: _Optional[bytes] = ..., data_id: _Optional[str] = ...) -> None: ...
