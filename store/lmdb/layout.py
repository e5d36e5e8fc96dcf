"""Defines the databases and keys of the LMDB environment. Pure.

| database | key | value |
|---|---|---|
| meta | `format`, `identity`, `applied`, `cluster`, and with encryption `keys` | record |
| meta | `archived` and u64 channel ID | record: first sequence that is not yet archived, u64 |
| meta | `limits` and u64 channel ID | record: limits that only the leader enforces |
| meta | `extension` and u64 channel ID | record: the channel's extension state |
| meta | `recount` and u64 channel ID | record: a flag that the channel's size must be measured again |
| meta | `closed` and u64 page number | record: digests of closed client connections |
| channels, clients, subscriptions, progress, groups, group_progress | u64 big-endian ID (clients: number) | record |
| messages | u64 channel ID, u64 first sequence, both big-endian | block |

Each record has a checksum (`store.lmdb.records`). A block has its own checksum and may be encrypted
(`store.lmdb.stored`). Keys are big-endian so that they sort in numerical order.
"""

import struct
from typing import Final, NamedTuple

META: Final = b"meta"
CHANNELS: Final = b"channels"
CLIENTS: Final = b"clients"
SUBSCRIPTIONS: Final = b"subscriptions"
PROGRESS: Final = b"progress"
GROUPS: Final = b"groups"
GROUP_PROGRESS: Final = b"group_progress"
MESSAGES: Final = b"messages"

RECORD_DATABASES: Final = (META, CHANNELS, CLIENTS, SUBSCRIPTIONS, PROGRESS, GROUPS, GROUP_PROGRESS)
DATABASES: Final = (*RECORD_DATABASES, MESSAGES)
"""All databases. Their order is part of the backup format."""

FORMAT_KEY: Final = b"format"
IDENTITY_KEY: Final = b"identity"
APPLIED_KEY: Final = b"applied"
CLUSTER_KEY: Final = b"cluster"
KEYS_KEY: Final = b"keys"
"""Key of the meta record that holds the wrapped data keys for encryption at rest."""

ARCHIVED_KEY: Final = b"archived"

LIMITS_KEY: Final = b"limits"
"""Key prefix of the records with a channel's leader-enforced limits."""

EXTENSION_KEY: Final = b"extension"
"""Key prefix of extension state. It requires feature level 4."""

CLOSED_KEY: Final = b"closed"
"""Key prefix of the pages of `State.closed`."""

RECOUNT_KEY: Final = b"recount"
"""Key prefix of the flags in `State.recounts`. A stale one is harmless."""

SINGLE_KEYS: Final = (FORMAT_KEY, IDENTITY_KEY, APPLIED_KEY, CLUSTER_KEY, KEYS_KEY)
KEY_PREFIXES: Final = (ARCHIVED_KEY, LIMITS_KEY, EXTENSION_KEY, CLOSED_KEY, RECOUNT_KEY)
LOCAL_KEYS: Final = (IDENTITY_KEY, KEYS_KEY, ARCHIVED_KEY)
"""The keys and prefixes of the meta records that a node keeps when it takes the leader's records."""

ID_KEY: Final = struct.Struct(">Q")
MESSAGE_KEY: Final = struct.Struct(">QQ")


class Record(NamedTuple):
    """A key of any database with its stored value."""

    database: bytes
    key: bytes
    value: bytes


def archived_key(channel_id: int) -> bytes:
    return ARCHIVED_KEY + ID_KEY.pack(channel_id)
