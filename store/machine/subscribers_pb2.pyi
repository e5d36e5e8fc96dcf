# mypy: disable-error-code="type-arg"
from store.entries import entry_pb2 as _entry_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Client(_message.Message):
    __slots__ = ("client_id", "conn_id", "heartbeat_inbox", "protocol", "ping_interval_s", "ping_max_out")
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    CONN_ID_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_INBOX_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    PING_INTERVAL_S_FIELD_NUMBER: _ClassVar[int]
    PING_MAX_OUT_FIELD_NUMBER: _ClassVar[int]
    client_id: str
    conn_id: bytes
    heartbeat_inbox: str
    protocol: int
    ping_interval_s: int
    ping_max_out: int
    def __init__(self, client_id: _Optional[str] = ..., conn_id: _Optional[bytes] = ..., heartbeat_inbox: _Optional[str] = ..., protocol: _Optional[int] = ..., ping_interval_s: _Optional[int] = ..., ping_max_out: _Optional[int] = ...) -> None: ...

class ClientView(_message.Message):
    __slots__ = ("closed", "clients")
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    closed: bytes
    clients: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, closed: _Optional[bytes] = ..., clients: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Subscription(_message.Message):
    __slots__ = ("channel_id", "client_id", "inbox", "ack_inbox", "durable_name", "queue_group", "max_in_flight", "ack_wait_s", "is_online", "maybe_sent_to", "group_id", "slot", "tallies", "lost", "offline_since_ns", "delays", "is_active", "moved")
    CHANNEL_ID_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    INBOX_FIELD_NUMBER: _ClassVar[int]
    ACK_INBOX_FIELD_NUMBER: _ClassVar[int]
    DURABLE_NAME_FIELD_NUMBER: _ClassVar[int]
    QUEUE_GROUP_FIELD_NUMBER: _ClassVar[int]
    MAX_IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_S_FIELD_NUMBER: _ClassVar[int]
    IS_ONLINE_FIELD_NUMBER: _ClassVar[int]
    MAYBE_SENT_TO_FIELD_NUMBER: _ClassVar[int]
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    TALLIES_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    OFFLINE_SINCE_NS_FIELD_NUMBER: _ClassVar[int]
    DELAYS_FIELD_NUMBER: _ClassVar[int]
    IS_ACTIVE_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    channel_id: int
    client_id: str
    inbox: str
    ack_inbox: str
    durable_name: str
    queue_group: str
    max_in_flight: int
    ack_wait_s: int
    is_online: bool
    maybe_sent_to: int
    group_id: int
    slot: int
    tallies: bytes
    lost: int
    offline_since_ns: int
    delays: bytes
    is_active: bool
    moved: _entry_pb2.MoveMark
    def __init__(self, channel_id: _Optional[int] = ..., client_id: _Optional[str] = ..., inbox: _Optional[str] = ..., ack_inbox: _Optional[str] = ..., durable_name: _Optional[str] = ..., queue_group: _Optional[str] = ..., max_in_flight: _Optional[int] = ..., ack_wait_s: _Optional[int] = ..., is_online: _Optional[bool] = ..., maybe_sent_to: _Optional[int] = ..., group_id: _Optional[int] = ..., slot: _Optional[int] = ..., tallies: _Optional[bytes] = ..., lost: _Optional[int] = ..., offline_since_ns: _Optional[int] = ..., delays: _Optional[bytes] = ..., is_active: _Optional[bool] = ..., moved: _Optional[_Union[_entry_pb2.MoveMark, _Mapping]] = ...) -> None: ...

class Group(_message.Message):
    __slots__ = ("channel_id", "durable_name", "name", "maybe_sent_to", "last_member", "tallies", "lost", "peak_in_flight", "delays", "moved")
    CHANNEL_ID_FIELD_NUMBER: _ClassVar[int]
    DURABLE_NAME_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MAYBE_SENT_TO_FIELD_NUMBER: _ClassVar[int]
    LAST_MEMBER_FIELD_NUMBER: _ClassVar[int]
    TALLIES_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    PEAK_IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    DELAYS_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    channel_id: int
    durable_name: str
    name: str
    maybe_sent_to: int
    last_member: FormerMember
    tallies: bytes
    lost: int
    peak_in_flight: int
    delays: bytes
    moved: _entry_pb2.MoveMark
    def __init__(self, channel_id: _Optional[int] = ..., durable_name: _Optional[str] = ..., name: _Optional[str] = ..., maybe_sent_to: _Optional[int] = ..., last_member: _Optional[_Union[FormerMember, _Mapping]] = ..., tallies: _Optional[bytes] = ..., lost: _Optional[int] = ..., peak_in_flight: _Optional[int] = ..., delays: _Optional[bytes] = ..., moved: _Optional[_Union[_entry_pb2.MoveMark, _Mapping]] = ...) -> None: ...

class FormerMember(_message.Message):
    __slots__ = ("client_id", "inbox", "ack_inbox", "max_in_flight", "ack_wait_s", "offline_since_ns")
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    INBOX_FIELD_NUMBER: _ClassVar[int]
    ACK_INBOX_FIELD_NUMBER: _ClassVar[int]
    MAX_IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_S_FIELD_NUMBER: _ClassVar[int]
    OFFLINE_SINCE_NS_FIELD_NUMBER: _ClassVar[int]
    client_id: str
    inbox: str
    ack_inbox: str
    max_in_flight: int
    ack_wait_s: int
    offline_since_ns: int
    def __init__(self, client_id: _Optional[str] = ..., inbox: _Optional[str] = ..., ack_inbox: _Optional[str] = ..., max_in_flight: _Optional[int] = ..., ack_wait_s: _Optional[int] = ..., offline_since_ns: _Optional[int] = ...) -> None: ...

class ExtensionState(_message.Message):
    __slots__ = ("by_key", "deleted_name")
    class ByKeyEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bytes
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    BY_KEY_FIELD_NUMBER: _ClassVar[int]
    DELETED_NAME_FIELD_NUMBER: _ClassVar[int]
    by_key: _containers.ScalarMap[str, bytes]
    deleted_name: str
    def __init__(self, by_key: _Optional[_Mapping[str, bytes]] = ..., deleted_name: _Optional[str] = ...) -> None: ...

class Handover(_message.Message):
    __slots__ = ("clients", "groups", "subscriptions", "extension_state")
    class Record(_message.Message):
        __slots__ = ("number", "content", "progress", "redelivery_counts")
        class RedeliveryCountsEntry(_message.Message):
            __slots__ = ("key", "value")
            KEY_FIELD_NUMBER: _ClassVar[int]
            VALUE_FIELD_NUMBER: _ClassVar[int]
            key: int
            value: int
            def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
        NUMBER_FIELD_NUMBER: _ClassVar[int]
        CONTENT_FIELD_NUMBER: _ClassVar[int]
        PROGRESS_FIELD_NUMBER: _ClassVar[int]
        REDELIVERY_COUNTS_FIELD_NUMBER: _ClassVar[int]
        number: int
        content: bytes
        progress: bytes
        redelivery_counts: _containers.ScalarMap[int, int]
        def __init__(self, number: _Optional[int] = ..., content: _Optional[bytes] = ..., progress: _Optional[bytes] = ..., redelivery_counts: _Optional[_Mapping[int, int]] = ...) -> None: ...
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIPTIONS_FIELD_NUMBER: _ClassVar[int]
    EXTENSION_STATE_FIELD_NUMBER: _ClassVar[int]
    clients: _containers.RepeatedScalarFieldContainer[bytes]
    groups: _containers.RepeatedCompositeFieldContainer[Handover.Record]
    subscriptions: _containers.RepeatedCompositeFieldContainer[Handover.Record]
    extension_state: bytes
    def __init__(self, clients: _Optional[_Iterable[bytes]] = ..., groups: _Optional[_Iterable[_Union[Handover.Record, _Mapping]]] = ..., subscriptions: _Optional[_Iterable[_Union[Handover.Record, _Mapping]]] = ..., extension_state: _Optional[bytes] = ...) -> None: ...
