"""The status reports that nodes send to one another."""

import hmac
import json
from dataclasses import replace

import pytest

from server.monitoring.status.backup_time import ClusterBackup
from server.monitoring.status.facts import Facts, LeaderFacts, NodeFacts, NodeReport
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.reports import CURRENT_NS, SENDERS_MAX, NodeReports
from server.protocol.bridge_status import BridgeStatus

NODE = NodeFacts(id="a", version="1", shortage="disk space is low in /\udcff")


def signed(body: bytes) -> bytes:
    return hmac.digest(hmac.digest(b"", b"subject", "sha256"), body, "sha256") + body


@pytest.mark.spec("O352")
def test_report_is_current_until_it_expires():
    reports = NodeReports(b"secret", "subject")
    message = reports.encode(NodeReport(NODE), 1000)
    assert [reports.receive(message, 0), reports.receive(message, 1)] == [True, False]
    assert reports.current(CURRENT_NS) == {"a": NodeReport(NODE)}
    assert reports.current(CURRENT_NS + 1) == {}


def test_newest_backup_is_omitted_rather_than_the_whole_report():
    reports = NodeReports(b"", "subject")
    shorter = reports.encode(NodeReport(NODE), 1000)
    longer = NodeReport(replace(NODE, newest_backup=ClusterBackup("5ca1ab1e", "b", 9)))
    assert reports.encode(longer, len(shorter)) == shorter
    reports.receive(reports.encode(longer, 1000), 0)
    assert reports.current(0) == {"a": longer}


@pytest.mark.spec("O352")
def test_invalid_reports_are_ignored_but_unknown_fields_are_accepted():
    reports = NodeReports(b"", "subject")
    foreign = [NodeReports(*other).encode(NodeReport(NODE), 1000) for other in ((b"secret", "subject"), (b"", "other"))]
    for message in (b"", *foreign, *map(signed, (b"\xff", b"[]", b'{"node":{"id":1}}', b"[" * 100_000))):
        assert not reports.receive(message, 0)
    for number in range(SENDERS_MAX + 1):
        reports.receive(signed(json.dumps({"node": {"id": str(number), "version": "9", "new": 1}}).encode()), 0)
    assert len(reports.current(0)) == SENDERS_MAX


@pytest.mark.spec("O352")
def test_a_report_never_exceeds_max_payload():
    """An oversized status report would make NATS close the connection, which Raft also uses."""
    copies = [
        BridgeStatus(
            channel=f"{number:0200}", stream="X", direction="to", last_sequence=0, lag=0, lost=0, trouble="stopped"
        )
        for number in range(50)
    ]
    report = NodeReport(NodeFacts(id="a", version="1"), LeaderFacts(copies=copies, copy_count=50, problem_count=50))
    reports = NodeReports(b"", "subject")
    assert reports.encode(report, 100) is None
    message = reports.encode(report, 1000)
    assert len(message) <= 1000
    reports.receive(message, 0)
    problems, omitted = find_problems(Facts(own=report.node, leader=reports.current(0)["a"].leader))
    assert 0 < len(problems) == 50 - omitted


@pytest.mark.spec("O1171")
@pytest.mark.parametrize("fault", ["", "JetStream out of space, will be DISABLED"])
def test_jetstream_fault_is_sent_only_if_there_is_one(fault):
    reports = NodeReports(b"", "subject")
    message = reports.encode(NodeReport(NodeFacts(id="a", version="1", jetstream_fault=fault)), 1000)
    assert (b"jetstream_fault" in message) == bool(fault)
    reports.receive(message, 0)
    assert reports.current(0)["a"].node.jetstream_fault == fault


@pytest.mark.spec("O1299")
def test_warning_of_a_mirror_reaches_the_other_nodes():
    mirror = BridgeStatus(channel="x", stream="X", direction="to", last_sequence=0, lag=0, trouble="", warning="small")
    report = NodeReport(NodeFacts(id="a", version="1"), LeaderFacts(copies=[mirror], problem_count=1))
    reports = NodeReports(b"", "subject")
    reports.receive(reports.encode(report, 1000), 0)
    (problem,), omitted = find_problems(Facts(own=report.node, leader=reports.current(0)["a"].leader))
    assert (problem.kind, problem.severity, problem.text, omitted) == ("mirror_warning", "warning", "small", 0)


def test_cause_of_a_stopped_mirror_reaches_the_other_nodes():
    mirror = BridgeStatus(channel="x", stream="X", direction="to", last_sequence=0, lag=0, trouble="a", cause="setting")
    reports = NodeReports(b"", "subject")
    reports.receive(reports.encode(NodeReport(NODE, LeaderFacts(copies=[mirror])), 2000), 0)
    assert reports.current(0)["a"].leader.copies == [mirror]


@pytest.mark.spec("O1353")
@pytest.mark.parametrize(
    ("fields", "phases"),
    [
        ({"direction": "to", "phase": "closed"}, ["phase closed; messages left to copy: 2"]),
        ({"direction": "from", "phase": "source", "appending": 5}, ["phase appending; messages left to copy: 5"]),
        ({"direction": "from", "phase": "source"}, []),
    ],
)
def test_unfinished_move_of_publishers_reaches_the_other_nodes(fields, phases):
    copy = BridgeStatus(channel="x", stream="X", last_sequence=0, lag=2, trouble="", **fields)
    report = NodeReport(NodeFacts(id="a", version="1"), LeaderFacts(copies=[copy]))
    reports = NodeReports(b"", "subject")
    reports.receive(reports.encode(report, 1000), 0)
    leader = reports.current(0)["a"].leader
    problems, _ = find_problems(Facts(own=report.node, leader=leader))
    assert leader.copies[0].phase == copy.phase
    assert [problem.text.partition(", in ")[2] for problem in problems] == phases


UNSET_IN_0_16_0 = {
    **dict.fromkeys(("consumer", "limit", "hung_client", "holder", "absence", "reason"), ""),
    **dict.fromkeys(("consumer_id", "no_progress_s", "deliveries", "retry_ns"), 0),
    **dict.fromkeys(("late_acks", "unresponsive")),
    "removal": [],
}


@pytest.mark.spec("O352")
@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"kind": "stuck", "deliveries": 3}, "stuck on message 7 for 0s after 3 deliveries"),
        ({"kind": "stuck", "blocked_by": "max_payload", "needed_bytes": 9}, "a max_payload of 9 bytes"),
        ({"kind": "unresponsive", "unresponsive": {"client": "c", "seconds": 5}}, 'its client "c"'),
        ({"kind": "near_limit", "limit": "max_age"}, "lose messages to max_age"),
        ({"kind": "dead_letters_waiting", "reason": "orders"}, "move-publishers orders --back"),
        ({"kind": "held_back", "holder": "moved", "reason": "no_mirror"}, "has no working mirror"),
        ({"kind": "settings_inherited", "limit": "max_msgs"}, "the leader's max_msgs"),
        ({"kind": "consumer_idle", "reason": "it idles", "removal": ["d", "--client=c"]}, "but it idles"),
        ({"kind": "stream_warning", "reason": "small"}, "small"),
    ],
)
def test_findings_keep_the_keys_of_release_0_16_0_and_an_unknown_kind_is_omitted(fields, words):
    sent = {"channel": "x", "count": 2, "oldest": 7} | fields
    leader = {"backlogs": [UNSET_IN_0_16_0 | sent, {"kind": "later", "channel": "y", "limit": 5}], "problem_count": 2}
    reports = NodeReports(b"", "subject")
    assert reports.receive(signed(json.dumps({"node": {"id": "a", "version": "1"}, "leader": leader}).encode()), 0)

    report = reports.current(0)["a"]
    (problem,), omitted = find_problems(Facts(own=report.node, leader=report.leader))
    assert words in f"{problem.text} {problem.advice}"
    assert omitted == 1
    assert sent.items() <= json.loads(reports.encode(report, 2000)[32:])["leader"]["backlogs"][0].items()


def test_mirrors_keep_the_keys_of_release_0_5_0():
    sent = {"channel": "x", "stream": "X", "direction": "to", "lag": None, "lost": 3, "error": "no /\udcff"}
    reports = NodeReports(b"", "subject")
    for copy in (7, {}, sent):
        body = json.dumps({"node": {"id": "a", "version": "0.5.0"}, "leader": {"copies": [copy]}})
        assert reports.receive(signed(body.encode()), 0) == (copy is sent)
    report = reports.current(0)["a"]
    assert report.leader.copies[0].trouble == sent["error"]
    assert json.dumps([sent], separators=(",", ":")).encode() in reports.encode(report, 1000)
