"""Reads the problems and the channel `foo` of a leader in virtual time."""

import json
from unittest.mock import Mock

from server.config.models.model import Options
from server.monitoring.endpoints.channelsz import channel_fragments
from server.monitoring.status.facts import Facts, NodeFacts, NodeReport
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.reports import NodeReports
from server.monitoring.status.survey import Survey
from tests.support.leader.monitored_leader import losses, source_of


class Watcher:
    """Reads the problems of a leader as a follower does, from its encoded report."""

    def __init__(self, leader, limits):
        self.leader, self.source = leader, source_of(leader)
        self.source.current, self.source.clock = Options(limits=limits), leader.wall_ns
        self.survey = Survey(self.source, leader.monotonic_ns)

    def problems(self):
        self.leader.loop.move(2)
        losses(self.survey)
        reports, own = NodeReports(b"", "reports"), NodeFacts(id="a", version="1")
        reports.receive(reports.encode(NodeReport(own, self.survey.latest), 2**20), 0)
        problems, omitted = find_problems(Facts(own=own, leader=reports.current(0)["a"].leader, connection=()))
        assert not omitted
        return problems

    def channel(self):
        query = Mock(has_subs=True, has_progress=False)
        return document(channel_fragments(self.source, self.source.known, self.leader.channel("foo"), query))

    def roles(self):
        return [(one.get("is_active"), one["is_stalled"]) for one in self.channel()["subscriptions"]]


def document(fragments):
    return json.loads("".join(text for text, _ in fragments))
