"""The endpoint `/streaming/channelsz`: the channels by name, with their sizes and subscriptions (O330-O336). Pure.

The channels are selected when the response starts. A channel that is deleted while the response is being written still
appears, with its last values.
"""

from datetime import tzinfo
from typing import Final

from server.monitoring.json_text import FIELD_US, INDENT, Fields, array, close_object, encode, next_key, open_object
from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from server.monitoring.status.activities import UNCHECKED, Activities
from store.machine.state import Channel, State

from .envelope import SORT_US, identity, paginate, paging
from .query import Query
from .storez import ENTRY_US, limit_fields
from .subscriptions import SubscriptionWriter

CHANNEL_US: Final = 6
"""Measured CPU time of formatting a channel without its subscriptions, in microseconds."""


def channel_list_fragments(
    source: MonitoringSource, state: State, query: Query, zone: tzinfo | None, activities: Activities = UNCHECKED
) -> Fragments:
    """Generate the channel list (O330): the field `names`, or `channels` with `subs=1`, or neither if it is empty."""
    names = paginate(sorted(state.channels), query)
    fields = identity(source, zone) | paging(query, count=len(names), total=len(state.channels))
    channels = [state.channels[name] for name in names] if query.has_subs else []
    yield Fragment(open_object(fields, ""), len(state.channels) * SORT_US)
    if channels:
        yield Fragment(next_key("channels", ""), 0)
        objects = (channel_fragments(source, state, channel, query, activities, pad=INDENT * 2) for channel in channels)
        yield from array(objects, INDENT)
    elif names:
        yield Fragment(next_key("names", ""), 0)
        yield from array(([Fragment(encode(name), FIELD_US)] for name in names), INDENT)
    yield Fragment(close_object(""), 0)


def channel_fragments(
    source: MonitoringSource,
    state: State,
    channel: Channel,
    query: Query,
    activities: Activities = UNCHECKED,
    *,
    pad: str = "",
) -> Fragments:
    """Generate the JSON object of one channel, with its subscriptions if they are requested and it has any (O332)."""
    limits = _limits_in_effect(source, channel.name) if query.has_limits else {}
    cost_us = CHANNEL_US + ENTRY_US if limits else CHANNEL_US
    if not query.has_subs:
        number = len(channel.subscription_ids) + channel.offline_groups
        yield Fragment(encode(_fields(channel, number) | limits, pad), cost_us)
        return
    now_ns = source.now_ns() if query.has_progress else None
    writer = SubscriptionWriter(pad + INDENT * 2, source, progress_at_ns=now_ns, activities=activities)
    entries = yield from writer.look_up_channel(state, channel)
    yield Fragment(open_object(_fields(channel, len(entries)) | limits, pad), cost_us)
    if entries:
        yield Fragment(next_key("subscriptions", pad), FIELD_US)
        yield from array(([writer.fragment(entry)] for entry in entries), pad + INDENT)
    yield Fragment(close_object(pad), 0)


def _limits_in_effect(source: MonitoringSource, name: str) -> Fields:
    """Return the field `limits`, or no field unless this node is the leader: only its settings apply (O1696)."""
    registry = source.registry_of(name)
    if registry is None:
        return {}

    limits = registry.limits.of(name)
    inherited = {"is_inherited": name in registry.limits.overridden, "keeps_for_all": limits.keeps_for_all}
    return {"limits": limit_fields(limits) | inherited}


def _fields(channel: Channel, subs_count: int) -> Fields:
    is_new = not channel.last_seq
    return {
        "name": channel.name,
        "msgs": channel.count,
        "bytes": channel.counted_bytes,
        "first_seq": 0 if is_new else channel.first_seq,  # 0 if it never had a message (O333)
        "last_seq": channel.last_seq,
        "subs_count": subs_count,
    }
