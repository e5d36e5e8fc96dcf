"""Handles the data API's requests that describe a cluster group and measure its traffic (O800, O801).

Traffic is measured by reading the last stored and sent sequences twice, which adds no work per message.
"""

import heapq
import json
from collections import Counter
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from server.extensions.port import BrokerPort, Handlers, Respond
from server.protocol.data_requests import NameKind, NamePage, ReadNames
from server.protocol.group_requests import ChannelTraffic, GroupInfo, GroupTraffic, MeasureTraffic, MoveInfo, ReadGroup
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX, OUTBOX_PREFIX
from server.runtime.loop_timing import LoadMeter
from store.machine.state import Channel, Refusal, State

LISTED_MAX: Final = 200
"""Maximum length of each list in a reply. The busiest channels come first, so others have at most 0.5 % of traffic."""

MEASUREMENTS_MAX: Final = 4
"""Maximum number of concurrent measurements. Each keeps a number for every channel and subscription."""


def handlers(port: BrokerPort, meter: LoadMeter) -> Handlers:
    return {
        ReadGroup: lambda _request, done: port.shell.schedule_in_slices(_describe(port, meter, done)),
        ReadNames: lambda request, done: port.shell.schedule_in_slices(_list_names(port, request, done)),
        MeasureTraffic: _Measurements(port, meter).begin,
    }


def _is_served(port: BrokerPort, name: str) -> bool:
    """Return whether this cluster group serves the channel to clients: it is not internal, incoming or given away."""
    is_copy = name in port.state.arriving or not port.serves(name)
    return not is_copy and not name.startswith(INTERNAL_CHANNEL_PREFIX)


def _describe(port: BrokerPort, meter: LoadMeter, done: Respond[GroupInfo]) -> Iterator[None]:
    state, group, configured = port.state, port.options.cluster_group, port.options.limits.channels
    count = 0
    for name in tuple(state.channels):
        count += _is_served(port, name)
        yield
    moves = chain(
        (MoveInfo(channel=name, donor=group, recipient=other) for name, other in state.offered.items()),
        (MoveInfo(channel=name, donor=other, recipient=group) for name, other in state.arriving.items()),
    )
    info = GroupInfo(
        load=meter.share(),
        channels=count,
        configured=list(islice(configured, LISTED_MAX)),
        configured_count=len(configured),
        moves=list(islice(moves, LISTED_MAX)),
        moves_count=len(state.offered) + len(state.arriving),
        unowned=state.unowned()[:LISTED_MAX],
        stale=sorted(state.stale)[:LISTED_MAX],
    )
    done(info)


def _list_names(port: BrokerPort, request: ReadNames, done: Respond[NamePage]) -> Iterator[None]:
    """Reply with a page of channel names, or of `mirror` or `source` settings, of at most half of `max_payload`."""
    numbered: Iterator[tuple[int, str]]
    if request.kind in ("channels", "outboxes"):
        channels = dict(port.state.channels_by_id)
        numbered = ((number, channels[number].name) for number in sorted(channels))
    elif request.kind == "source":  # stan-admin reads everything after the equals sign as the stream's name
        numbered = enumerate(port.options.jetstream.source_without_subjects(), 1)
    else:
        numbered = enumerate(port.options.jetstream.mirror, 1)
    page, room = NamePage(names=[], after=0), port.max_payload // 2
    for number, name in numbered:
        if number > request.after and _is_listed(port, request.kind, name):
            room -= len(json.dumps(name)) + len(", ")
            if room < 0 and page.names:
                page.after = number - 1
                break
            page.names.append(name)
        yield
    done(page)


def _is_listed(port: BrokerPort, kind: NameKind, name: str) -> bool:
    if kind == "outboxes":
        return name.startswith(OUTBOX_PREFIX) and port.backlog(name) > 0
    return kind != "channels" or _is_served(port, name)


def _positions(state: State) -> Iterator[tuple[int, int, int | None]]:
    """Yield the ID, channel ID and last sent sequence of each subscription and queue group.

    The sequence is None for a queue member, whose deliveries count for its queue group.
    """
    for subscription in tuple(state.subscriptions.values()):
        last_sent = None if subscription.queue_group else subscription.last_sent
        yield subscription.subscription_id, subscription.channel_id, last_sent
    for group in tuple(state.groups.values()):
        yield group.group_id, group.channel_id, group.holders.last


class _Measurements:
    """Measures the leader's load and the traffic of its channels, in time slices."""

    def __init__(self, port: BrokerPort, meter: LoadMeter) -> None:
        self._port = port
        self._meter = meter
        self._running = 0

    def begin(self, request: MeasureTraffic, done: Respond[GroupTraffic]) -> None:
        if self._running >= MEASUREMENTS_MAX:
            done(Refusal(f"{MEASUREMENTS_MAX} measurements are already running: try again when one has finished"))
            return
        self._running += 1
        self._port.shell.schedule_in_slices(self._read_before(request.duration_ms / 1000, done))

    def _now_s(self) -> float:
        return self._port.shell.monotonic_ns() / 1e9

    def _read_before(self, duration_s: float, done: Respond[GroupTraffic]) -> Iterator[None]:
        state, shell, began_s = self._port.state, self._port.shell, self._now_s()
        stored: dict[int, int] = {}
        sent: dict[int, int] = {}
        for channel in tuple(state.channels.values()):
            if channel.name not in state.arriving:  # copied messages are not publishes
                stored[channel.channel_id] = channel.last_seq
            yield
        for number, _, position in _positions(state):
            if position is not None:
                sent[number] = position
            yield
        # The load is measured between the two readings, so that it does not include their cost.
        from_s, busy_s = self._now_s(), self._meter.busy_s()

        def finish() -> None:
            now_s = self._now_s()
            load = min((self._meter.busy_s() - busy_s) / max(now_s - from_s, duration_s), 1.0)
            shell.schedule_in_slices(self._read_after(stored, sent, max(now_s - began_s, duration_s), load, done))

        shell.call_later(duration_s, finish)

    def _read_after(
        self, stored: dict[int, int], sent: dict[int, int], elapsed_s: float, load: float, done: Respond[GroupTraffic]
    ) -> Iterator[None]:
        state = self._port.state
        delivered: Counter[int] = Counter()
        for number, channel_id, position in _positions(state):
            if position is not None and position > sent.get(number, position):
                delivered[channel_id] += position - sent[number]
            yield
        total_in = total_out = 0
        busiest: list[tuple[int, int, int, Channel]] = []
        for channel in tuple(state.channels.values()):
            may_be_copy = channel.name in state.arriving or channel.name in state.homes
            count_in = max(channel.last_seq - stored.get(channel.channel_id, channel.last_seq if may_be_copy else 0), 0)
            count_out = delivered[channel.channel_id]
            total_in, total_out = total_in + count_in, total_out + count_out
            if count_in or count_out:
                push = heapq.heappush if len(busiest) < LISTED_MAX else heapq.heappushpop
                push(busiest, (count_in + count_out, channel.channel_id, count_in, channel))
            yield
        channels = [
            ChannelTraffic(
                name=channel.name,
                in_per_s=count_in / elapsed_s,
                out_per_s=(count - count_in) / elapsed_s,
                bytes=channel.total_bytes,
                is_movable=_is_served(self._port, channel.name) and channel.name not in state.offered,
            )
            for count, _, count_in, channel in sorted(busiest, reverse=True)
        ]
        self._running -= 1
        done(GroupTraffic(load=load, in_per_s=total_in / elapsed_s, out_per_s=total_out / elapsed_s, channels=channels))
