"""Plans the leadership transfers and channel moves of `stan-admin groups balance` (O801). Pure.

A *load* is the fraction of the time in which a leader is busy, from 0 to 1. The *gain* of a move is the amount by which
it lowers the higher load of its two cluster groups. A channel is assumed to cause the same load in every cluster group.
That is only an estimate, so a move must promise a clear gain.
"""

from collections import Counter, deque
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from server.config.units import quote
from server.protocol.group_requests import GroupTraffic

BUSY_MIN: Final = 0.3
"""The load below which a cluster group gives no channel away."""

GAP_MIN: Final = 0.15
"""The difference in load below which two cluster groups count as even."""

GAIN_MIN: Final = 0.005

GAIN_SHARE_MIN: Final = 0.25
"""The smallest gain that justifies a move, as a fraction of the channel's load: a busy channel must gain more."""

NEARLY_BEST: Final = 0.8
"""Moves that reach this fraction of the best gain count as equal, and the channel with the fewest bytes is chosen."""

DOMINANT_SHARE: Final = 0.7
"""If one channel causes more than this fraction of a leader's load, the operator is told which one."""

MESSAGE_COST_MAX_S: Final = 0.002
"""The most leader time, in seconds, that is attributed to one message when a channel's load is estimated."""


@dataclass(frozen=True, slots=True)
class Placement:
    """The leader of a cluster group, and the machines of the leader and of the nodes that could replace it."""

    group: str
    leader: str
    machines: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Transfer:
    """A leadership transfer from the node `leader` to the node `successor`."""

    group: str
    leader: str
    successor: str
    machine: str
    """The successor's machine."""


@dataclass(frozen=True, slots=True)
class ChannelLoad:
    """The estimated part of its leader's load that a channel causes, and the size of its stored messages."""

    name: str
    group: str
    load: float
    bytes: int = 0
    is_movable: bool = True


@dataclass(frozen=True, slots=True)
class PlannedMove:
    """The move of a channel from its cluster group to `recipient`."""

    channel: ChannelLoad
    recipient: str

    def gain(self, loads: Mapping[str, float]) -> float:
        return min(self.channel.load, loads[self.channel.group] - loads[self.recipient] - self.channel.load)

    def applied_to(self, loads: Mapping[str, float]) -> dict[str, float]:
        donor, load = self.channel.group, self.channel.load
        return {**loads, donor: max(loads[donor] - load, 0.0), self.recipient: loads[self.recipient] + load}


@dataclass(frozen=True, slots=True)
class MovePlan:
    """Moves in the order in which to make them, the expected loads afterwards, and why no further move is proposed."""

    moves: Sequence[PlannedMove]
    loads: Mapping[str, float]
    notes: Sequence[str]


def plan_transfers(placements: Sequence[Placement]) -> list[Transfer]:
    """Return transfers that spread the leaders over the machines as evenly as the nodes allow.

    If there is a choice, cluster groups that come earlier in `placements` change their leader.
    """
    leaders = {placement.group: placement.leader for placement in placements}
    while chain := _find_chain(placements, leaders):
        for group, successor in chain:
            del leaders[group]  # so that the dictionary is in the order of the transfers
            leaders[group] = successor
    before = {placement.group: placement for placement in placements}
    return [
        Transfer(group, before[group].leader, node, before[group].machines[node])
        for group, node in leaders.items()
        if node != before[group].leader
    ]


def _find_chain(placements: Sequence[Placement], leaders: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return transfers, as (cluster group, new leader), that spread the leaders more evenly, or an empty list.

    The net effect is that machine A loses a leader, and a machine C with at least two fewer gains one. If no cluster
    group can make that transfer directly, one moves its leader from A to B, another from B to C, and so on.
    """
    counts = Counter(placement.machines[leaders[placement.group]] for placement in placements)
    for start, count in counts.most_common():
        chains: dict[str, list[tuple[str, str]]] = {start: []}
        queue = deque([start])
        while queue:
            here = queue.popleft()
            reached = []
            for placement in placements:
                for node, machine in (
                    placement.machines.items() if placement.machines[leaders[placement.group]] == here else ()
                ):
                    if machine not in chains:
                        chains[machine] = [(placement.group, node), *chains[here]]
                        reached.append(machine)
            best = min(reached, key=counts.__getitem__, default=start)
            if counts[best] < count - 1:
                return chains[best]
            queue += reached
    return []


def channel_loads(group: str, traffic: GroupTraffic) -> list[ChannelLoad]:
    """Divide a leader's load among its channels, in proportion to the messages that they receive and deliver."""
    total = traffic.in_per_s + traffic.out_per_s
    cost_s = min(traffic.load / total, MESSAGE_COST_MAX_S) if total else 0.0
    return [
        ChannelLoad(
            channel.name, group, (channel.in_per_s + channel.out_per_s) * cost_s, channel.bytes, channel.is_movable
        )
        for channel in traffic.channels
    ]


def plan_moves(
    loads: Mapping[str, float], channels: Sequence[ChannelLoad], count_max: int, refused: Container[PlannedMove] = ()
) -> MovePlan:
    """Return at most `count_max` moves that even out the `loads` of the cluster groups. No channel moves twice.

    Every move lowers the higher load of its two cluster groups, so the plan can be abandoned after any of them. The
    plan has none of the `refused` moves.
    """
    moves: list[PlannedMove] = []
    remaining = list(channels)
    while (move := _best_move(loads, remaining, refused)) is not None:
        if len(moves) == count_max:
            return MovePlan(moves, loads, [f"More moves would help, but --max-moves is {count_max}."])
        moves.append(move)
        remaining.remove(move.channel)
        loads = move.applied_to(loads)
    notes = [_explain(group, loads[group], remaining) for group in _overloaded(loads)]
    if len(loads) < 2:
        notes = ["Channel moves need at least two cluster groups whose load is known."]
    elif not moves and not notes:
        is_idle = max(loads.values()) < BUSY_MIN
        notes = [f"No leader has a load of {BUSY_MIN:.0%} or more." if is_idle else "The load is about even."]
    return MovePlan(moves, loads, notes)


def _overloaded(loads: Mapping[str, float]) -> Iterator[str]:
    """Yield the cluster groups that should give channels away, starting with the busiest."""
    for group in sorted(loads, key=loads.__getitem__, reverse=True):
        if loads[group] >= max(BUSY_MIN, min(loads.values()) + GAP_MIN):
            yield group


def _best_move(
    loads: Mapping[str, float], channels: Sequence[ChannelLoad], refused: Container[PlannedMove]
) -> PlannedMove | None:
    for donor in _overloaded(loads):
        recipients = [group for group in sorted(loads, key=loads.__getitem__) if loads[donor] >= loads[group] + GAP_MIN]
        moves: list[PlannedMove] = []
        for channel in (channel for channel in channels if channel.group == donor and channel.is_movable):
            moves += [move for recipient in recipients if (move := PlannedMove(channel, recipient)) not in refused][:1]
        moves = [move for move in moves if move.gain(loads) >= max(GAIN_MIN, GAIN_SHARE_MIN * move.channel.load)]
        if moves:
            enough = NEARLY_BEST * max(move.gain(loads) for move in moves)
            good = (move for move in moves if move.gain(loads) >= enough)
            return min(good, key=lambda move: (move.channel.bytes, -move.gain(loads), move.channel.name))
    return None


def _explain(group: str, load: float, channels: Sequence[ChannelLoad]) -> str:
    """Return the reason why a cluster group stays busier than another."""
    busiest = max(
        (channel for channel in channels if channel.group == group), key=lambda channel: channel.load, default=None
    )
    if busiest is None or busiest.load <= DOMINANT_SHARE * load:
        return f"Cluster group {quote(group)} stays at {load:.0%}: no channel that can move would lower that enough."
    reason = "A single channel does not scale out" if busiest.is_movable else "It is internal, or is already moving"
    return (
        f"Channel {quote(busiest.name)} alone causes a load of {busiest.load:.0%} in cluster group {quote(group)}."
        f" {reason}."
    )
