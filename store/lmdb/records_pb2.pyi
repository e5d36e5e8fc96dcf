# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Identity(_message.Message):
    __slots__ = ("cluster_id", "node_id", "incarnation")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node_id: str
    incarnation: str
    def __init__(self, cluster_id: _Optional[str] = ..., node_id: _Optional[str] = ..., incarnation: _Optional[str] = ...) -> None: ...

class Cluster(_message.Message):
    __slots__ = ("cluster_id", "ack_inbox_token", "next_channel_id", "next_subscription_id", "next_client_number", "progress_is_exact", "configuration", "former_subjects", "homes", "arriving", "offered", "used_level", "epochs", "stale", "is_restored", "restored_ns", "reopened_ns", "restored_clients", "group_tokens", "origin", "imported_clients")
    class HomesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ArrivingEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class OfferedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class EpochsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class StaleEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bool
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bool] = ...) -> None: ...
    class GroupTokensEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    ACK_INBOX_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NEXT_CHANNEL_ID_FIELD_NUMBER: _ClassVar[int]
    NEXT_SUBSCRIPTION_ID_FIELD_NUMBER: _ClassVar[int]
    NEXT_CLIENT_NUMBER_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_IS_EXACT_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    FORMER_SUBJECTS_FIELD_NUMBER: _ClassVar[int]
    HOMES_FIELD_NUMBER: _ClassVar[int]
    ARRIVING_FIELD_NUMBER: _ClassVar[int]
    OFFERED_FIELD_NUMBER: _ClassVar[int]
    USED_LEVEL_FIELD_NUMBER: _ClassVar[int]
    EPOCHS_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    IS_RESTORED_FIELD_NUMBER: _ClassVar[int]
    RESTORED_NS_FIELD_NUMBER: _ClassVar[int]
    REOPENED_NS_FIELD_NUMBER: _ClassVar[int]
    RESTORED_CLIENTS_FIELD_NUMBER: _ClassVar[int]
    GROUP_TOKENS_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    IMPORTED_CLIENTS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    ack_inbox_token: str
    next_channel_id: int
    next_subscription_id: int
    next_client_number: int
    progress_is_exact: bool
    configuration: bytes
    former_subjects: ClientSubjects
    homes: _containers.ScalarMap[str, str]
    arriving: _containers.ScalarMap[str, str]
    offered: _containers.ScalarMap[str, str]
    used_level: int
    epochs: _containers.ScalarMap[str, int]
    stale: _containers.ScalarMap[str, bool]
    is_restored: bool
    restored_ns: int
    reopened_ns: int
    restored_clients: int
    group_tokens: _containers.ScalarMap[str, str]
    origin: Origin
    imported_clients: int
    def __init__(self, cluster_id: _Optional[str] = ..., ack_inbox_token: _Optional[str] = ..., next_channel_id: _Optional[int] = ..., next_subscription_id: _Optional[int] = ..., next_client_number: _Optional[int] = ..., progress_is_exact: _Optional[bool] = ..., configuration: _Optional[bytes] = ..., former_subjects: _Optional[_Union[ClientSubjects, _Mapping]] = ..., homes: _Optional[_Mapping[str, str]] = ..., arriving: _Optional[_Mapping[str, str]] = ..., offered: _Optional[_Mapping[str, str]] = ..., used_level: _Optional[int] = ..., epochs: _Optional[_Mapping[str, int]] = ..., stale: _Optional[_Mapping[str, bool]] = ..., is_restored: _Optional[bool] = ..., restored_ns: _Optional[int] = ..., reopened_ns: _Optional[int] = ..., restored_clients: _Optional[int] = ..., group_tokens: _Optional[_Mapping[str, str]] = ..., origin: _Optional[_Union[Origin, _Mapping]] = ..., imported_clients: _Optional[int] = ...) -> None: ...

class Origin(_message.Message):
    __slots__ = ("term", "index", "skipped_ids")
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_IDS_FIELD_NUMBER: _ClassVar[int]
    term: int
    index: int
    skipped_ids: int
    def __init__(self, term: _Optional[int] = ..., index: _Optional[int] = ..., skipped_ids: _Optional[int] = ...) -> None: ...

class ClientSubjects(_message.Message):
    __slots__ = ("connect", "publish_prefix", "subscribe", "unsubscribe", "close_subscription", "close")
    CONNECT_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_PREFIX_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIBE_FIELD_NUMBER: _ClassVar[int]
    UNSUBSCRIBE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_SUBSCRIPTION_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    connect: str
    publish_prefix: str
    subscribe: str
    unsubscribe: str
    close_subscription: str
    close: str
    def __init__(self, connect: _Optional[str] = ..., publish_prefix: _Optional[str] = ..., subscribe: _Optional[str] = ..., unsubscribe: _Optional[str] = ..., close_subscription: _Optional[str] = ..., close: _Optional[str] = ...) -> None: ...
