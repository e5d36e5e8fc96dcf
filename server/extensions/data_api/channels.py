"""Handles the data API's requests that list, delete and purge channels.

A delete or purge request names the channel, the ID that `read.channels` returned for it, and the desired end state, so
it is idempotent. A caller that gets no reply because the leader failed can safely send the request to the next leader.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from server.broker.loading import after_load
from server.broker.removal_steps import first_seq_steps
from server.broker.requests.administration import RangeRemoval, sends_pings
from server.config.models.channel_limits import PATTERN_ALLOWED, is_literal, is_pattern
from server.extensions.backlog import count_backlog
from server.extensions.port import BrokerPort, Handlers, Respond, replying
from server.protocol.backlog_requests import Backlog, ReadBacklog
from server.protocol.data_api import InvalidValueError, format_value
from server.protocol.data_requests import (
    ChannelInfo,
    ChannelPage,
    DeleteChannelRequest,
    Deleted,
    ProbedSubscribers,
    ProbeSubscribers,
    PurgeChannel,
    Purged,
    ReadChannels,
)
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from server.protocol.sublist import Sublist
from store.errors import CorruptionError, NotLoadedError
from store.machine.state import Channel, Client, Refusal, Result

REPLY_MAX_CHANNELS: Final = 500
"""Maximum number of channels in one `read.channels` reply: about 200 KB if every name has 255 bytes."""

PURGE_BUDGET_NS: Final = 1_000_000_000
"""Time after which a purge request stops removing messages and replies with its progress, in nanoseconds."""


def handlers(port: BrokerPort) -> Handlers:
    return {
        ReadChannels: partial(_read, port),
        ReadBacklog: partial(_read_backlog, port),
        ProbeSubscribers: partial(_probe, port),
        DeleteChannelRequest: partial(_delete, port),
        PurgeChannel: partial(_purge, port),
    }


# ---- reading


def _read(port: BrokerPort, request: ReadChannels, done: Respond[ChannelPage]) -> None:
    name = request.channel
    wanted = _candidates(port, name, after=request.after)
    first_kept = _first_kept(port, request)

    infos: list[ChannelInfo] = []

    def steps(start: int) -> Iterator[None]:
        pattern = Sublist((name,))
        for number, channel in enumerate(wanted[start:], start):
            yield
            if not _is_selected(port, channel, name, pattern):
                continue
            if len(infos) == REPLY_MAX_CHANNELS:
                done(ChannelPage(channels=infos, is_cut=True))
                return
            try:
                infos.append(_describe(port, channel, first_kept(channel)))
            except NotLoadedError as missing:
                after_load(port.shell, missing.load, partial(port.shell.schedule_in_slices, steps(number)))
                return
            except CorruptionError as error:
                done(Refusal(f"channel {format_value(channel.name)} cannot be searched: {error}"))
                return
        done(ChannelPage(channels=infos, is_cut=False))

    port.shell.schedule_in_slices(steps(0))


def _read_backlog(port: BrokerPort, request: ReadBacklog, done: Respond[Backlog]) -> None:
    count_backlog(port, port.admin.channel(request.channel), request.to, done)


def _probe(port: BrokerPort, request: ProbeSubscribers, done: Respond[ProbedSubscribers]) -> None:
    candidates = _candidates(port, request.channel, after=0)
    subscribers: dict[str, set[bytes]] = {}
    is_alive: dict[bytes, bool] = {}

    def answered(connection: bytes, count: int, is_answered: bool) -> None:
        is_alive[connection] = is_answered
        if len(is_alive) == count:
            reply()

    def reply() -> None:
        unresponsive = {connection for connection, is_answered in is_alive.items() if not is_answered}
        blocked = [name for name, connections in subscribers.items() if not connections <= unresponsive]
        done(ProbedSubscribers(unresponsive=[one.hex() for one in unresponsive], blocked=blocked[:REPLY_MAX_CHANNELS]))

    def steps() -> Iterator[None]:
        pattern = Sublist((request.channel,))
        probed: dict[bytes, Client] = {}
        for channel in candidates:
            yield
            if _is_selected(port, channel, request.channel, pattern):
                clients = {client.digest: client for client in port.admin.subscribers(channel)}
                subscribers[channel.name] = set(clients)
                # A client without pings may only be slow, and would never learn that it was closed.
                probed |= {connection: client for connection, client in clients.items() if sends_pings(client)}

        if not probed:
            reply()
        for connection, client in probed.items():
            port.admin.probe(client, partial(answered, connection, len(probed)))
            yield

    port.shell.schedule_in_slices(steps())


def _is_selected(port: BrokerPort, channel: Channel, name: str, pattern: Sublist) -> bool:
    """Return whether the channel still exists, and matches `name`, which `pattern` holds."""
    is_match = channel.name == name or pattern.entry_of(channel.name) is not None
    return is_match and channel.channel_id in port.state.channels_by_id


def _candidates(port: BrokerPort, name: str, *, after: int) -> list[Channel]:
    """Return the channel `name`. For a wildcard pattern, return all channels with IDs above `after`, unfiltered."""
    channels = port.state.channels
    if name not in channels and not is_pattern(name):
        raise InvalidValueError("channel", name, PATTERN_ALLOWED)
    if name in channels or is_literal(name):
        return [port.admin.channel(name)]
    if port.options.partitioning:
        raise InvalidValueError("channel", name, "names without wildcards, since the channels are partitioned")
    includes_internal = name.startswith(INTERNAL_CHANNEL_PREFIX)  # only such a pattern matches internal channels
    return [
        channel
        for channel in channels.values()
        if channel.channel_id > after and (includes_internal or not channel.name.startswith(INTERNAL_CHANNEL_PREFIX))
    ]


def _describe(port: BrokerPort, channel: Channel, first_kept: int) -> ChannelInfo:
    subscriptions, uncopied = port.state.subscriptions, port.bridge.uncopied(channel)
    return ChannelInfo(
        name=channel.name,
        id=channel.channel_id,
        messages=channel.count,
        bytes=channel.total_bytes,
        first=channel.first_seq,
        last=channel.last_seq,
        subscriptions=len(channel.subscription_ids) + channel.offline_groups,
        online=sum(subscriptions[number].is_online for number in channel.subscription_ids),
        clients=len({client.client_id for client in port.admin.subscribers(channel)}),
        group=(port.options.partitioning and port.options.cluster_group) or None,
        first_kept=first_kept,
        stream=uncopied.destination,
        first_uncopied=uncopied.first_seq,
        receives_dead_letters=port.receives_dead_letters(channel.name),
    )


def _first_kept(port: BrokerPort, request: ReadChannels) -> Callable[[Channel], int]:
    """Return a function that computes the first sequence that the requested purge would keep in a channel."""
    given = [name for name in ("keep", "before", "to") if name in request.model_fields_set]
    if len(given) > 1:
        raise InvalidValueError(given[1], getattr(request, given[1]), f"either {given[0]} or {given[1]}, not both")

    def first_kept(channel: Channel) -> int:
        last = channel.deliverable_seq - (request.keep or 0)
        if request.to is not None:
            last = min(last, request.to)
        if request.before:
            last = min(last, port.store.reads.first_message_at_or_after(channel, request.before) - 1)
        return max(last + 1, channel.first_seq)

    return first_kept


# ---- changing


def _delete(port: BrokerPort, request: DeleteChannelRequest, done: Respond[Deleted]) -> None:
    channel = port.admin.channel_to_change(request.channel, request.id)
    if channel is None:
        done(Deleted(messages=0, subscriptions=0))
        return
    count = len(channel.subscription_ids) + channel.offline_groups
    closed: list[Client] = []
    unresponsive = set(request.unresponsive or ())

    def reply() -> Deleted:
        without_pings = sum(not sends_pings(client) for client in closed)
        return Deleted(messages=channel.count, subscriptions=count, closed=len(closed), without_pings=without_pings)

    port.admin.delete_channel(
        channel,
        request.last,
        replying(done, reply),
        request.requester,
        closed=closed if request.close_clients or unresponsive else None,
        may_close=lambda client: request.close_clients or client.digest.hex() in unresponsive,
    )


def _purge(port: BrokerPort, request: PurgeChannel, done: Respond[Purged]) -> None:
    channel, first = port.admin.channel_to_change(request.channel, request.id), request.first
    if channel is None:
        done(Purged(messages=0, first=first, is_deleted=True))
        return
    if first > channel.last_seq + 1:
        raise InvalidValueError("first", first, f"0 to {channel.last_seq + 1} (the last sequence plus one)")
    before = channel.first_seq
    if first <= before:
        done(Purged(messages=0, first=before))
        return

    def within_budget() -> Iterator[int]:
        end_ns = port.shell.monotonic_ns() + PURGE_BUDGET_NS
        for end in first_seq_steps(channel, first):
            yield end
            if port.shell.monotonic_ns() >= end_ns:
                return

    reply = replying(done, lambda: Purged(messages=channel.first_seq - before, first=channel.first_seq))
    removal = RangeRemoval(channel.channel_id, "purge", first - 1, request.requester)

    def applied(result: Result) -> None:
        if isinstance(result, Refusal) or channel.first_seq >= first:
            port.admin.end_removal(removal)
        reply(result)

    port.admin.purge(channel, within_budget(), applied, port.admin.note_once(channel, removal, removal.last))
