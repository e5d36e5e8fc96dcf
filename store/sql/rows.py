"""Converts state objects to and from the columns of the original's tables (O561, O562). Pure.

Data that only this server needs is stored in additional fields of the `proto` columns, which the original ignores.
"""

from dataclasses import dataclass
from typing import Final

from store.codec import codec_of
from store.entries import entry_pb2
from store.entries.operations import FEATURE_LEVEL, Limits, MoveMark
from store.machine.state import Channel, Client, QueueGroup, State, Subscription
from store.sql import rows_pb2 as pb

VERSION: Final = 1
"""The version of the SQL schema. It is the only one that the original supports (O562)."""

FIRST_VERSIONED_LEVEL: Final = 7
"""From this feature level on, the version column of ServerInfo has the level that was used instead of VERSION."""

INT_MAX: Final = (1 << 31) - 1
BIGINT_MAX: Final = (1 << 63) - 1
"""The largest SQL BIGINT, and thus the highest limit that the maxbytes column of Channels can hold."""

REST_ID: Final = 0
"""Subscription ID of a dummy row in Subscriptions that stores the channel fields for which Channels has no column.

The row is marked as deleted.
"""

EXTENSION_SUBID: Final = 1 << 61
"""Offset added to a channel's ID to form the `subid` of the row in SubsPending that stores its extension state.

No subscription has such an ID, so the original leaves the row alone.
"""

CLOSED_SUBID: Final = 1 << 60
"""The `subid` of the first SubsPending row that stores closed client connections. Each further page of them adds 1."""

_POSITION: Final = codec_of(
    State, pb.Position, "applied_index", "applied_term", "node_id", "incarnation", "is_clustered",
    "bounds", "bounds_index", "background_steps",
)  # fmt: skip
_LIMITS: Final = codec_of(Limits, pb.ChannelRest, "max_msgs", "max_bytes", "last_timestamp_ns", "name")
_CLIENT: Final = codec_of(Client, pb.ClientInfo)
_MOVE_MARK: Final = codec_of(MoveMark, entry_pb2.MoveMark)


@dataclass(frozen=True, slots=True)
class ChannelRow:
    """The stored values of a channel, without its messages.

    `rest` is an encoded ChannelRest, the fields for which the Channels table has no column. It may be empty.
    """

    name: str
    max_seq: int
    max_msgs: int
    max_bytes: int
    rest: bytes


def new_info(cluster_id: str, node_id: str) -> pb.ServerInfo:
    """Return a new ServerInfo record. It has the subjects that the original needs in order to use the database."""
    return pb.ServerInfo(
        cluster_id=cluster_id,
        discovery=f"_STAN.discover.{cluster_id}",
        publish=f"_STAN.pub.{cluster_id}",
        subscribe=f"_STAN.sub.{cluster_id}",
        unsubscribe=f"_STAN.unsub.{cluster_id}",
        close=f"_STAN.close.{cluster_id}",
        sub_close=f"_STAN.subclose.{cluster_id}",
        acks_subs="",
        node_id=node_id,
    )


def encode_info(info: pb.ServerInfo, state: State, index: int, term: int) -> bytes:
    """Write the cluster-wide fields of `state`, as of entry `index`, to `info.position`. Return `info` encoded."""
    position = info.position
    # Each batch must change the record, even at the same index, or `advance_info` could not recognise a repeated one.
    position.background_steps = position.background_steps + 1 if index == position.applied_index else 0
    node_id = node_id_of(position)
    position.applied_index = index
    position.applied_term = term
    _POSITION.write(position, state)
    set_node_id(position, node_id)
    return info.SerializeToString()


def version_of(used_level: int) -> int:
    """Return the version column of ServerInfo, which every release checks before it uses the database (O701)."""
    return used_level if used_level >= FIRST_VERSIONED_LEVEL else VERSION


def is_supported(version: object) -> bool:
    return version in {version_of(level) for level in range(FEATURE_LEVEL + 1)}


def set_node_id(position: pb.Position, node_id: str) -> None:
    """Set the database's owner in `position` to `node_id`, with the used feature level, if any, as a suffix (O701).

    A cluster node of a release below that level then takes the database for another node's. A standalone server adopts
    any stored node ID, so only `version_of` makes it refuse the database.
    """
    position.node_id = node_id + _level_suffix(position.used_level)


def node_id_of(position: pb.Position) -> str:
    """Return the node ID of the database's owner, without its feature level suffix.

    The suffix of a level that this release lacks is left on, so that the ID does not match and the database is refused.
    """
    return position.node_id.removesuffix(_level_suffix(min(position.used_level, FEATURE_LEVEL)))


def _level_suffix(level: int) -> str:
    return f" (requires feature level {level})" if level else ""


def decode_info(info: pb.ServerInfo) -> State:
    """Return a state that has the record's cluster-wide fields and no channels, clients or subscriptions."""
    state = _POSITION.read(info.position)
    state.next_channel_id = max(state.next_channel_id, 1)
    state.next_subscription_id = max(state.next_subscription_id, 1)
    state.next_client_number = max(state.next_client_number, 1)
    return state


def channel_row(channel: Channel, stored_max_seq: int, *, takes_unicode: bool) -> ChannelRow:
    """Return the row to store for `channel`.

    The maxseq column stays at `stored_max_seq` unless the channel is empty, because the last message gives the last
    sequence (O510). Without `takes_unicode`, the name column gets an ASCII form of the name.
    """
    limits, is_empty = channel.limits, not channel.count
    name = channel.name if takes_unicode else ascii_text(channel.name)
    rest = pb.ChannelRest(
        last_timestamp_ns=channel.last_timestamp_ns if is_empty else 0,
        max_msgs=limits.max_msgs if limits.max_msgs > INT_MAX else 0,
        max_bytes=limits.max_bytes if limits.max_bytes > BIGINT_MAX else 0,
        name=channel.name if name != channel.name else "",
    )
    _LIMITS.write(rest, limits)
    return ChannelRow(
        name=name,
        max_seq=channel.last_seq if is_empty else stored_max_seq,
        max_msgs=min(limits.max_msgs, INT_MAX),
        max_bytes=min(limits.max_bytes, BIGINT_MAX),
        rest=rest.SerializeToString(),
    )


def decode_channel(channel_id: int, row: ChannelRow) -> Channel:
    """Build an empty channel from its row. The caller adds the statistics of its messages."""
    rest = pb.ChannelRest.FromString(row.rest)
    return Channel(
        channel_id=channel_id,
        name=rest.name or row.name,
        limits=_LIMITS.read(
            rest,
            max_msgs=rest.max_msgs or max(row.max_msgs, 0),
            max_bytes=rest.max_bytes or max(row.max_bytes, 0),
        ),
        first_seq=row.max_seq + 1,
        last_seq=row.max_seq,
        last_timestamp_ns=rest.last_timestamp_ns,
    )


def ascii_text(text: str) -> str:
    """Escape the non-ASCII characters of `text`, for an informational column whose encoding may not accept them."""
    return text.encode("ascii", "backslashreplace").decode()


def encode_client(client: Client) -> bytes:
    return _CLIENT.write(pb.ClientInfo(), client).SerializeToString()


def decode_client(proto: bytes) -> Client:
    """Decode a client from its `proto` column. The result has no subscriptions yet."""
    return _CLIENT.read(pb.ClientInfo.FromString(proto))


def encode_subscription(subscription: Subscription, group: QueueGroup | None) -> bytes:
    """Return the `proto` column of a Subscriptions row. A queue member's record includes its group's state."""
    record = pb.SubState(
        subscription_id=subscription.subscription_id,
        client_id=subscription.client_id,
        queue_group="" if group is None else group.full_name,
        inbox=subscription.inbox,
        ack_inbox=subscription.ack_inbox,
        max_in_flight=subscription.max_in_flight,
        ack_wait_s=subscription.ack_wait_s,
        durable_name=subscription.durable_name if group is None else "",
        last_sent=subscription.last_sent if group is None else group.holders.last,
        is_durable=bool(subscription.durable_name),
        is_closed=not subscription.is_online,
        maybe_sent_to=subscription.maybe_sent_to if group is None else group.maybe_sent_to,
        group_id=subscription.group_id,
        slot=subscription.slot,
        offline_since_ns=subscription.offline_since_ns,
        is_active=subscription.is_active,
    )
    return _encode_with_mark(record, subscription.moved)


def encode_offline_group(group: QueueGroup) -> bytes:
    """Return the `proto` column that stores a durable queue group that currently has no members.

    As in the original, the group is stored as a member without a client (B315).
    """
    slots, last = group.holders.counts(), group.last_member
    record = pb.SubState(
        subscription_id=group.group_id,
        queue_group=group.full_name,
        inbox=last.inbox,
        ack_inbox=last.ack_inbox,
        max_in_flight=last.max_in_flight,
        ack_wait_s=last.ack_wait_s,
        last_sent=group.holders.last,
        is_durable=True,
        is_closed=True,
        maybe_sent_to=group.maybe_sent_to,
        group_id=group.group_id,
        slot=max(slots, default=0),
        holders=group.holders.encode() if len(slots) > 1 else b"",
        last_client_id=last.client_id,
        offline_since_ns=last.offline_since_ns,
    )
    return _encode_with_mark(record, group.moved)


def _encode_with_mark(record: pb.SubState, moved: MoveMark | None) -> bytes:
    if moved is not None:
        _MOVE_MARK.write(record.moved, moved)
    return record.SerializeToString()


def decode_move_mark(record: pb.SubState) -> MoveMark | None:
    return _MOVE_MARK.read(record.moved) if record.HasField("moved") else None
