"""The list of nodes in the console and in `/streaming/statusz`."""

from dataclasses import replace

import pytest

from raft.engine import Role
from raft.node.statistics import PeerStatistics
from server.monitoring.status.facts import NodeFacts, NodeReport
from server.monitoring.status.reports import NodeReports
from server.monitoring.status.view import members
from tests.unit.server.monitoring.overview_harness import LEADER, Node

VALID = ("http://10.0.0.1:8222", "https://stan-0.example:443", "http://[fd00::1]:8222")
INVALID = ("", "javascript:void(0)", "//a:1", "http://user@a:1", "http://a:1/path", "http://a:1\n", "http://\u202e:1")


@pytest.mark.spec("O356")
def test_lag_is_unknown_until_a_follower_has_responded_to_this_leader():
    raft = replace(LEADER, peers=(PeerStatistics("a", False, 0, 21, 0), PeerStatistics("c", False, 5, 6, 0)))
    assert [member.lag for member in members(raft, "b")] == [None, 1, 15]


@pytest.mark.spec("O1129")
def test_member_that_the_leader_has_never_heard_from_is_down():
    node = Node()
    raft = replace(LEADER, members=(*LEADER.members, "retired"))
    node.source.rest = replace(node.source.rest, raft=raft)
    problems = [one for one in node.event()["problems"] if one["node"] == "retired"]
    assert [(one["kind"], one["severity"]) for one in problems] == [("node_down", "error")]

    as_follower = replace(raft, role=Role.FOLLOWER, leader_id="a", peers=())
    assert members(as_follower, "b")[-1].is_up is None


@pytest.mark.spec("O356")
@pytest.mark.parametrize("url", [*VALID, *INVALID])
def test_a_reported_monitoring_url_may_only_have_a_host_and_a_port(url):
    reports = NodeReports(b"", "subject")
    reports.receive(reports.encode(NodeReport(NodeFacts(id="a", version="1", monitoring_url=url)), 1000), 0)
    node = Node()
    node.status.reports = reports
    assert [one["monitoring_url"] for one in node.event()["nodes"]] == [url if url in VALID else "", "", ""]


@pytest.mark.spec("O1129")
def test_dead_member_is_listed_with_its_last_contact_even_from_before_the_election(monkeypatch):
    def text():
        return next(one["text"] for one in node.event()["problems"] if one["kind"] == "node_down")

    node = Node()
    source = node.source
    as_leader = source.rest, source.process
    assert "no contact since the leader's process started at " in text()

    source.rest = replace(source.rest, raft=replace(LEADER, peers=()), reachable={"a", "c"})
    source.process = replace(source.process, is_serving=False)
    monkeypatch.setattr(type(source), "now_ns", lambda _: 60_500_000_000)
    assert node.status.report().leader is None

    source.rest, source.process = as_leader
    monkeypatch.setattr(type(source), "now_ns", lambda _: 900_000_000_000)
    assert "Their last contact was at about 1970-01-01T00:01:00Z. " in text()

    reports = NodeReports(b"", "subject")
    sent = node.status.report()
    reports.receive(reports.encode(sent, 10_000), 0)
    assert reports.current(0)["b"].leader.outages == sent.leader.outages

    # With a small max_payload, the time is omitted rather than the whole report.
    shorter = reports.encode(replace(sent, leader=replace(sent.leader, outages={})), 10_000)
    assert reports.encode(sent, len(shorter)) is not None
