"""Looks up the state and the rates of consumers, for `channelsz` and the console (O985, O987). Pure."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from server.monitoring import consumers
from store.machine.state import Channel

from .activity import Activity, classify
from .facts import LeaderFacts


@dataclass(frozen=True, slots=True)
class Activities:
    """What one node knows about consumers. Both functions take a consumer's ID, and return arguments of `classify`."""

    problem: Callable[[int], str | None] = lambda _key: None
    rates: Callable[[int], Activity] = lambda _key: Activity()

    def of(self, record: consumers.Record, channel: Channel) -> Activity:
        key = consumers.id_of(record)
        has_backlog = bool(consumers.unsettled(record) or consumers.lag(record, channel))
        is_online = consumers.is_online(record)
        return classify(self.rates(key), self.problem(key), is_online=is_online, has_backlog=has_backlog)


UNCHECKED: Final = Activities()


def reported(leader: LeaderFacts) -> Activities:
    """Return a follower's knowledge. If the leader's report omits problems, any unlisted consumer could have one."""
    listed = sum(map(len, (leader.unowned, leader.stale, leader.future, leader.losses, leader.backlogs)))
    listed += sum(bool(copy.trouble) for copy in leader.copies) + sum(bool(move.error) for move in leader.moves)
    kinds = {one.consumer_id: one.kind for one in leader.backlogs if one.kind in ("stuck", "late_acks")}
    default = "" if listed >= leader.problem_count else None
    return Activities(lambda key: kinds.get(key, default))
