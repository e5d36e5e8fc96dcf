"""Counts the messages that the leader has recently refused to store, for the list of problems (O350). Pure."""

from collections import OrderedDict
from typing import Final, NamedTuple

from server.broker.delivery.given_up import RecentCount

REFUSALS_MAX: Final = 100
"""The number of distinct refusals whose counts are kept. Clients choose the channel names, so there must be a limit."""


class RefusedWrite(NamedTuple):
    """A cause of refusals. `kind` is the kind of problem as which it is listed."""

    kind: str
    channel: str
    reason: str


class RecentRefusals(OrderedDict[RefusedWrite, RecentCount]):
    """The counts by cause, the most recent last."""

    def count(self, refusal: RefusedWrite, now_ns: int) -> None:
        self.setdefault(refusal, RecentCount()).add(1, now_ns)
        self.move_to_end(refusal)
        if len(self) > REFUSALS_MAX:
            self.popitem(last=False)
