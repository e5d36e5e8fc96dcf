"""Covers server/monitoring/status/reports.py."""

import hmac
import json

from server.monitoring.status.facts import Copy, Facts, LeaderFacts, NodeFacts, Report
from server.monitoring.status.problems import find_problems
from server.monitoring.status.reports import CURRENT_NS, SENDERS_MAX, Reports

NODE = NodeFacts(id="a", version="1", shortage="disk space is low in /\udcff")


def signed(body: bytes) -> bytes:
    return hmac.digest(hmac.digest(b"", b"subject", "sha256"), body, "sha256") + body


def test_a_report_counts_until_it_is_old():
    """O352: only a sender's first report is news."""
    reports = Reports(b"secret", "subject")
    message = reports.encode(Report(NODE), 1000)
    assert [reports.receive(message, 0), reports.receive(message, 1)] == [True, False]
    assert reports.current(CURRENT_NS) == {"a": Report(NODE)}
    assert reports.current(CURRENT_NS + 1) == {}


def test_invalid_reports_are_ignored():
    """O352: unknown fields are not invalid, because a later release may send them."""
    reports = Reports(b"", "subject")
    foreign = [Reports(*other).encode(Report(NODE), 1000) for other in ((b"secret", "subject"), (b"", "other"))]
    for message in (b"", *foreign, *map(signed, (b"\xff", b"[]", b'{"node":{"id":1}}', b"[" * 100_000))):
        assert not reports.receive(message, 0)
    for number in range(SENDERS_MAX + 1):
        reports.receive(signed(json.dumps({"node": {"id": str(number), "version": "9", "new": 1}}).encode()), 0)
    assert len(reports.current(0)) == SENDERS_MAX


def test_a_report_never_exceeds_max_payload():
    """O352: NATS would close the connection that Raft uses. The receiver still counts every problem."""
    copies = [Copy(f"{number:0200}", "X", "to", 0, 0, "stopped") for number in range(50)]
    report = Report(NodeFacts(id="a", version="1"), LeaderFacts(copies=copies, copy_count=50, problem_count=50))
    reports = Reports(b"", "subject")
    assert reports.encode(report, 100) is None
    message = reports.encode(report, 1000)
    assert len(message) <= 1000
    reports.receive(message, 0)
    problems, omitted = find_problems(Facts(own=report.node, leader=reports.current(0)["a"].leader))
    assert 0 < len(problems) == 50 - omitted
