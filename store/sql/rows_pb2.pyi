# mypy: disable-error-code="type-arg"
from store.entries import entry_pb2 as _entry_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ServerInfo(_message.Message):
    __slots__ = ("cluster_id", "discovery", "publish", "subscribe", "unsubscribe", "close", "sub_close", "acks_subs", "node_id", "position", "encryption")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    DISCOVERY_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIBE_FIELD_NUMBER: _ClassVar[int]
    UNSUBSCRIBE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    SUB_CLOSE_FIELD_NUMBER: _ClassVar[int]
    ACKS_SUBS_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    ENCRYPTION_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    discovery: str
    publish: str
    subscribe: str
    unsubscribe: str
    close: str
    sub_close: str
    acks_subs: str
    node_id: str
    position: Position
    encryption: Encryption
    def __init__(self, cluster_id: _Optional[str] = ..., discovery: _Optional[str] = ..., publish: _Optional[str] = ..., subscribe: _Optional[str] = ..., unsubscribe: _Optional[str] = ..., close: _Optional[str] = ..., sub_close: _Optional[str] = ..., acks_subs: _Optional[str] = ..., node_id: _Optional[str] = ..., position: _Optional[_Union[Position, _Mapping]] = ..., encryption: _Optional[_Union[Encryption, _Mapping]] = ...) -> None: ...

class Encryption(_message.Message):
    __slots__ = ("keys", "has_original_rows")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    HAS_ORIGINAL_ROWS_FIELD_NUMBER: _ClassVar[int]
    keys: bytes
    has_original_rows: bool
    def __init__(self, keys: _Optional[bytes] = ..., has_original_rows: _Optional[bool] = ...) -> None: ...

class Position(_message.Message):
    __slots__ = ("applied_index", "applied_term", "node_id", "incarnation", "ack_inbox_token", "next_channel_id", "next_subscription_id", "next_client_number", "progress_is_exact", "configuration", "cluster_id", "is_clustered", "former_subjects", "homes", "arriving", "offered", "used_level", "epochs", "stale", "is_restored", "restored_ns", "reopened_ns", "restored_clients", "group_tokens", "bounds", "bounds_index", "background_steps")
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
    class BoundsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: Bounds
        def __init__(self, key: _Optional[int] = ..., value: _Optional[_Union[Bounds, _Mapping]] = ...) -> None: ...
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_TERM_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ACK_INBOX_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NEXT_CHANNEL_ID_FIELD_NUMBER: _ClassVar[int]
    NEXT_SUBSCRIPTION_ID_FIELD_NUMBER: _ClassVar[int]
    NEXT_CLIENT_NUMBER_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_IS_EXACT_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    IS_CLUSTERED_FIELD_NUMBER: _ClassVar[int]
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
    BOUNDS_FIELD_NUMBER: _ClassVar[int]
    BOUNDS_INDEX_FIELD_NUMBER: _ClassVar[int]
    BACKGROUND_STEPS_FIELD_NUMBER: _ClassVar[int]
    applied_index: int
    applied_term: int
    node_id: str
    incarnation: str
    ack_inbox_token: str
    next_channel_id: int
    next_subscription_id: int
    next_client_number: int
    progress_is_exact: bool
    configuration: bytes
    cluster_id: str
    is_clustered: bool
    former_subjects: FormerSubjects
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
    bounds: _containers.MessageMap[int, Bounds]
    bounds_index: int
    background_steps: int
    def __init__(self, applied_index: _Optional[int] = ..., applied_term: _Optional[int] = ..., node_id: _Optional[str] = ..., incarnation: _Optional[str] = ..., ack_inbox_token: _Optional[str] = ..., next_channel_id: _Optional[int] = ..., next_subscription_id: _Optional[int] = ..., next_client_number: _Optional[int] = ..., progress_is_exact: _Optional[bool] = ..., configuration: _Optional[bytes] = ..., cluster_id: _Optional[str] = ..., is_clustered: _Optional[bool] = ..., former_subjects: _Optional[_Union[FormerSubjects, _Mapping]] = ..., homes: _Optional[_Mapping[str, str]] = ..., arriving: _Optional[_Mapping[str, str]] = ..., offered: _Optional[_Mapping[str, str]] = ..., used_level: _Optional[int] = ..., epochs: _Optional[_Mapping[str, int]] = ..., stale: _Optional[_Mapping[str, bool]] = ..., is_restored: _Optional[bool] = ..., restored_ns: _Optional[int] = ..., reopened_ns: _Optional[int] = ..., restored_clients: _Optional[int] = ..., group_tokens: _Optional[_Mapping[str, str]] = ..., bounds: _Optional[_Mapping[int, Bounds]] = ..., bounds_index: _Optional[int] = ..., background_steps: _Optional[int] = ...) -> None: ...

class Bounds(_message.Message):
    __slots__ = ("first_seq", "last_seq", "last_timestamp_ns", "totals", "leftover")
    FIRST_SEQ_FIELD_NUMBER: _ClassVar[int]
    LAST_SEQ_FIELD_NUMBER: _ClassVar[int]
    LAST_TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    TOTALS_FIELD_NUMBER: _ClassVar[int]
    LEFTOVER_FIELD_NUMBER: _ClassVar[int]
    first_seq: int
    last_seq: int
    last_timestamp_ns: int
    totals: Totals
    leftover: Leftover
    def __init__(self, first_seq: _Optional[int] = ..., last_seq: _Optional[int] = ..., last_timestamp_ns: _Optional[int] = ..., totals: _Optional[_Union[Totals, _Mapping]] = ..., leftover: _Optional[_Union[Leftover, _Mapping]] = ...) -> None: ...

class Totals(_message.Message):
    __slots__ = ("first_seq", "last_seq", "last_timestamp_ns", "size")
    FIRST_SEQ_FIELD_NUMBER: _ClassVar[int]
    LAST_SEQ_FIELD_NUMBER: _ClassVar[int]
    LAST_TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    first_seq: int
    last_seq: int
    last_timestamp_ns: int
    size: int
    def __init__(self, first_seq: _Optional[int] = ..., last_seq: _Optional[int] = ..., last_timestamp_ns: _Optional[int] = ..., size: _Optional[int] = ...) -> None: ...

class Leftover(_message.Message):
    __slots__ = ("first_seq", "end_seq", "last_timestamp_ns", "average_bytes")
    FIRST_SEQ_FIELD_NUMBER: _ClassVar[int]
    END_SEQ_FIELD_NUMBER: _ClassVar[int]
    LAST_TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    AVERAGE_BYTES_FIELD_NUMBER: _ClassVar[int]
    first_seq: int
    end_seq: int
    last_timestamp_ns: int
    average_bytes: int
    def __init__(self, first_seq: _Optional[int] = ..., end_seq: _Optional[int] = ..., last_timestamp_ns: _Optional[int] = ..., average_bytes: _Optional[int] = ...) -> None: ...

class FormerSubjects(_message.Message):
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

class ClientInfo(_message.Message):
    __slots__ = ("client_id", "heartbeat_inbox", "conn_id", "protocol", "ping_interval_s", "ping_max_out", "number")
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_INBOX_FIELD_NUMBER: _ClassVar[int]
    CONN_ID_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    PING_INTERVAL_S_FIELD_NUMBER: _ClassVar[int]
    PING_MAX_OUT_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    client_id: str
    heartbeat_inbox: str
    conn_id: bytes
    protocol: int
    ping_interval_s: int
    ping_max_out: int
    number: int
    def __init__(self, client_id: _Optional[str] = ..., heartbeat_inbox: _Optional[str] = ..., conn_id: _Optional[bytes] = ..., protocol: _Optional[int] = ..., ping_interval_s: _Optional[int] = ..., ping_max_out: _Optional[int] = ..., number: _Optional[int] = ...) -> None: ...

class SubState(_message.Message):
    __slots__ = ("subscription_id", "client_id", "queue_group", "inbox", "ack_inbox", "max_in_flight", "ack_wait_s", "durable_name", "last_sent", "is_durable", "is_closed", "maybe_sent_to", "group_id", "slot", "holders", "last_client_id", "offline_since_ns", "is_active", "moved")
    SUBSCRIPTION_ID_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_GROUP_FIELD_NUMBER: _ClassVar[int]
    INBOX_FIELD_NUMBER: _ClassVar[int]
    ACK_INBOX_FIELD_NUMBER: _ClassVar[int]
    MAX_IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_S_FIELD_NUMBER: _ClassVar[int]
    DURABLE_NAME_FIELD_NUMBER: _ClassVar[int]
    LAST_SENT_FIELD_NUMBER: _ClassVar[int]
    IS_DURABLE_FIELD_NUMBER: _ClassVar[int]
    IS_CLOSED_FIELD_NUMBER: _ClassVar[int]
    MAYBE_SENT_TO_FIELD_NUMBER: _ClassVar[int]
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    LAST_CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    OFFLINE_SINCE_NS_FIELD_NUMBER: _ClassVar[int]
    IS_ACTIVE_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    subscription_id: int
    client_id: str
    queue_group: str
    inbox: str
    ack_inbox: str
    max_in_flight: int
    ack_wait_s: int
    durable_name: str
    last_sent: int
    is_durable: bool
    is_closed: bool
    maybe_sent_to: int
    group_id: int
    slot: int
    holders: bytes
    last_client_id: str
    offline_since_ns: int
    is_active: bool
    moved: _entry_pb2.MoveMark
    def __init__(self, subscription_id: _Optional[int] = ..., client_id: _Optional[str] = ..., queue_group: _Optional[str] = ..., inbox: _Optional[str] = ..., ack_inbox: _Optional[str] = ..., max_in_flight: _Optional[int] = ..., ack_wait_s: _Optional[int] = ..., durable_name: _Optional[str] = ..., last_sent: _Optional[int] = ..., is_durable: _Optional[bool] = ..., is_closed: _Optional[bool] = ..., maybe_sent_to: _Optional[int] = ..., group_id: _Optional[int] = ..., slot: _Optional[int] = ..., holders: _Optional[bytes] = ..., last_client_id: _Optional[str] = ..., offline_since_ns: _Optional[int] = ..., is_active: _Optional[bool] = ..., moved: _Optional[_Union[_entry_pb2.MoveMark, _Mapping]] = ...) -> None: ...

class ChannelRest(_message.Message):
    __slots__ = ("last_timestamp_ns", "message_overhead", "max_msgs", "max_bytes", "name", "by_leader")
    LAST_TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_OVERHEAD_FIELD_NUMBER: _ClassVar[int]
    MAX_MSGS_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    BY_LEADER_FIELD_NUMBER: _ClassVar[int]
    last_timestamp_ns: int
    message_overhead: int
    max_msgs: int
    max_bytes: int
    name: str
    by_leader: _entry_pb2.LeaderLimits
    def __init__(self, last_timestamp_ns: _Optional[int] = ..., message_overhead: _Optional[int] = ..., max_msgs: _Optional[int] = ..., max_bytes: _Optional[int] = ..., name: _Optional[str] = ..., by_leader: _Optional[_Union[_entry_pb2.LeaderLimits, _Mapping]] = ...) -> None: ...

class Timestamps(_message.Message):
    __slots__ = ("timestamps",)
    TIMESTAMPS_FIELD_NUMBER: _ClassVar[int]
    timestamps: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, timestamps: _Optional[_Iterable[int]] = ...) -> None: ...
