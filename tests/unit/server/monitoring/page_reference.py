"""A slow reference for the streaming endpoints, which builds whole dictionaries and uses Python's JSON encoder."""

import json
import platform
from datetime import datetime

from server.version import VERSION
from store.machine.state import Channel, Client, QueueGroup, State, Subscription
from tests.support.monitoring.source import MonitoringSource
from tests.unit.server.monitoring.page_harness import DESCRIPTORS, ZONE

HTML_SAFE = {ord(char): f"\\u{ord(char):04x}" for char in "<>&\u2028\u2029"}


def text(document: dict) -> str:
    """Encode as Go does. Plain replacement suffices, because no quote or backslash is among the replaced characters."""
    return json.dumps(document, indent=2, ensure_ascii=False).translate(HTML_SAFE)


def serverz(source: MonitoringSource) -> dict:
    """O317."""
    state, process, counters = source.known, source.process, source.counters
    document = {
        "cluster_id": source.current.cluster_id,
        "server_id": process.server_id,
        "version": VERSION,
        "go": f"python{platform.python_version()}",
        "state": process.state.value,
        "role": process.role,
        "node_id": process.node_id,
        "now": moment(source.now_ns()),
        "start_time": moment(process.started_ns),
        "uptime": "1d1h0m10s",
        "clients": len(state.clients),
        "subscriptions": sum(len(listed(state, channel)) for channel in state.channels.values()),
        "channels": len(state.channels),
        **totals(state),
        "in_msgs": counters.in_msgs,
        "in_bytes": counters.in_bytes,
        "out_msgs": counters.out_msgs,
        "out_bytes": counters.out_bytes,
        "open_fds": DESCRIPTORS[0],
        "max_fds": DESCRIPTORS[1],
        "unowned_channels": sorted(name for name, home in state.homes.items() if not home),
        "stale_channels": sorted(state.stale),
        "arriving_channels": dict(sorted(state.arriving.items())),
    }
    return without_empty(document, "role", "node_id", "unowned_channels", "stale_channels", "arriving_channels")


def storez(source: MonitoringSource) -> dict:
    """O323, for a server without per-channel limits."""
    limits = source.current.limits
    return {
        **identity(source),
        "type": source.current.store,
        "limits": {
            "max_channels": limits.max_channels,
            "max_msgs": limits.max_msgs,
            "max_bytes": limits.max_bytes,
            "max_age": limits.max_age_ns,
            "max_subscriptions": limits.max_subs,
            "max_inactivity": limits.max_inactivity_ns,
        },
        **totals(source.known),
    }


def channelsz(source: MonitoringSource, offset: int, limit: int, *, has_subs: bool) -> dict:
    """O330."""
    state = source.known
    names = sorted(state.channels)[offset:][:limit]
    document = {
        **identity(source),
        **paging(offset, limit, len(names), len(state.channels)),
        "names": [] if has_subs else names,
        "channels": [channelz(state, name, has_subs=True) for name in names] if has_subs else [],
    }
    return without_empty(document, "names", "channels")


def channelz(state: State, name: str, *, has_subs: bool) -> dict:
    """O332."""
    channel = state.channels[name]
    objects = listed(state, channel)
    document = {
        "name": name,
        "msgs": channel.count,
        "bytes": channel.counted_bytes,
        "first_seq": channel.first_seq if channel.last_seq else 0,
        "last_seq": channel.last_seq,
        "subs_count": len(objects),
        "subscriptions": objects if has_subs else [],
    }
    return without_empty(document, "subscriptions")


def clientsz(source: MonitoringSource, offset: int, limit: int, *, has_subs: bool) -> dict:
    """O325."""
    state = source.known
    ids = sorted(state.clients)[offset:][:limit]
    return {
        **identity(source),
        **paging(offset, limit, len(ids), len(state.clients)),
        "clients": [clientz(state, state.clients[one], has_subs=has_subs) for one in ids],
    }


def clientz(state: State, client: Client, *, has_subs: bool) -> dict:
    """O326."""
    records = [one for one in state.subscriptions.values() if one.client_id == client.client_id and one.is_online]
    by_channel = {}
    for channel in sorted(state.channels.values(), key=lambda one: one.name):
        objects = [shown(state, one) for one in records if one.channel_id == channel.channel_id]
        if objects:
            by_channel[channel.name] = objects
    document = {
        "id": client.client_id,
        "hb_inbox": client.heartbeat_inbox,
        "subs_count": len(records),
        "subscriptions": by_channel if has_subs else {},
    }
    return without_empty(document, "subscriptions")


def listed(state: State, channel: Channel) -> list[dict]:
    """O334."""
    records = [one for one in state.subscriptions.values() if one.channel_id == channel.channel_id]
    groups = [one for one in state.groups.values() if one.channel_id == channel.channel_id and not one.members]
    group_ids = [0, *(one.group_id for one in records)]
    records.sort(key=lambda one: (group_ids.index(one.group_id), not one.is_online))
    return [*(shown(state, one) for one in records), *(stand_in(state, one) for one in groups)]


def shown(state: State, record: Subscription) -> dict:
    """O340."""
    if record.queue_group:
        holders = state.groups[record.group_id].holders
        last_sent, pending = holders.last, [seq for seq in holders.held() if holders.at(seq) == record.slot]
        queue_name = f"{record.durable_name}:{record.queue_group}" if record.durable_name else record.queue_group
    else:
        last_sent, queue_name = record.last_sent, ""
        pending = [seq for seq in range(record.floor + 1, last_sent + 1) if seq not in record.acked]
    document = {
        "client_id": record.client_id,
        "inbox": record.inbox,
        "ack_inbox": record.ack_inbox,
        "durable_name": "" if queue_name else record.durable_name,
        "queue_name": queue_name,
        "is_durable": record.durable_name != "",
        "is_offline": not record.is_online,
        "max_inflight": record.max_in_flight,
        "ack_wait": record.ack_wait_s,
        "last_sent": last_sent,
        "pending_count": len(pending),
        "is_stalled": len(pending) >= record.max_in_flight,
        "lost_count": state.groups.get(record.group_id, record).lost
        + (0 if record.is_online else missed(state, record.channel_id, last_sent, pending)),
    }
    return without_empty(document | if_moved(record), "durable_name", "queue_name")


def stand_in(state: State, group: QueueGroup) -> dict:
    """O334: only durable groups outlive their members."""
    last, pending = group.last_member, group.holders.held()
    return {
        "client_id": last.client_id,
        "inbox": last.inbox,
        "ack_inbox": last.ack_inbox,
        "queue_name": f"{group.durable_name}:{group.name}",
        "is_durable": True,
        "is_offline": True,
        "max_inflight": last.max_in_flight,
        "ack_wait": last.ack_wait_s,
        "last_sent": group.holders.last,
        "pending_count": len(pending),
        "is_stalled": len(pending) >= last.max_in_flight > 0,
        "lost_count": group.lost + missed(state, group.channel_id, group.holders.last, pending),
    } | if_moved(group)


def if_moved(durable: Subscription | QueueGroup) -> dict:
    """O1297: the fields that differ for a durable that has moved to JetStream."""
    if durable.moved is None:
        return {}
    moved_to = f"{durable.moved.stream}/{durable.moved.consumer}"
    return {"pending_count": 0, "is_stalled": False, "lost_count": durable.lost, "moved_to": moved_to}


def missed(state: State, channel_id: int, last_sent: int, pending) -> int:
    """O342, for an offline subscription."""
    first_seq = state.channels_by_id[channel_id].first_seq
    return len(range(last_sent + 1, first_seq)) + sum(seq < first_seq for seq in pending)


def identity(source: MonitoringSource) -> dict:
    """O325."""
    process = source.process
    return {
        "cluster_id": source.current.cluster_id,
        "server_id": process.server_id,
        "now": moment(source.now_ns()),
    }


def paging(offset: int, limit: int, count: int, total: int) -> dict:
    """O325."""
    return {"offset": offset, "limit": limit, "count": count, "total": total}


def totals(state: State) -> dict:
    """O317."""
    channels = state.channels.values()
    return {
        "total_msgs": sum(one.count for one in channels),
        "total_bytes": sum(one.counted_bytes for one in channels),
    }


def moment(time_ns: int) -> str:
    """Format a timestamp. Only whole and half seconds are supported, because the tests use no others."""
    written = datetime.fromtimestamp(time_ns / 1e9, tz=ZONE).isoformat(timespec="milliseconds")
    return written.replace(".500", ".5").replace(".000", "")


def without_empty(document: dict, *keys: str) -> dict:
    """Omit those of `keys` whose values are empty."""
    return {key: value for key, value in document.items() if value or key not in keys}
