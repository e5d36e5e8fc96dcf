"""The list of problems that a node derives from the cluster's status reports."""

from dataclasses import replace

import pytest

from server.admin.views.status import sentence
from server.cluster.catch_up.progress import NO_SPACE, CatchUpProgress
from server.extensions.jetstream.records.status import STARTING
from server.monitoring.node_status import NO_LEADER, SnapshotSpace
from server.monitoring.status.facts import (
    Facts,
    FutureTimestamp,
    LeaderFacts,
    MemberStatus,
    NodeFacts,
    RecentLoss,
    UnfinishedMove,
)
from server.monitoring.status.problems.listing import PROBLEMS_MAX, SAME_KIND_MAX, find_problems
from server.protocol.bridge_status import BridgeStatus

A = NodeFacts(id="a", version="2", is_serving=True, load=0.7, open_fds=80, max_fds=100)
B = NodeFacts(id="b", version="2", load=0.9, open_fds=9, snapshot_space=SnapshotSpace(80, 100))
LEADER = LeaderFacts(
    members=[MemberStatus("a", is_up=True), MemberStatus("b", is_up=True)],
    copies=[BridgeStatus(channel="x", stream="X", direction="to", last_sequence=0, lag=900, lost=3, trouble="")],
    moves=[UnfinishedMove("x", "eu", "us", "copying")],
)


def found(a=A, b=B, leader=LEADER):
    """Return the kinds and places, which must be the same on the leader `a` and on its follower `b`."""
    problems = find_problems(Facts(own=a, leader_id="a", leader=leader, peers={"b": b}))
    assert problems == find_problems(Facts(own=b, leader_id="a", leader=leader, peers={"a": a}))
    assert all(one.text and one.advice for one in problems[0])
    return [(one.kind, one.place) for one in problems[0]]


@pytest.mark.spec("O614")
@pytest.mark.parametrize(("shortage", "is_cause"), [("", True), ("low. Streams", True), ("no quorum", False)])
def test_advice_mentions_streams_only_if_they_cause_the_disk_shortage(shortage, is_cause):
    node = replace(A, shortage=shortage, stream_advice="Streams", snapshot_space=SnapshotSpace(81, 100))
    problem = find_problems(Facts(own=node, leader=LeaderFacts()))[0][0]
    assert ("Streams" in problem.text) == ("channels purge" not in problem.advice) == is_cause


@pytest.mark.spec("O649")
def test_room_for_a_snapshot_matters_only_while_a_node_needs_whole_snapshots():
    b = replace(B, snapshot_space=SnapshotSpace(81, 20), copies_messages=True)
    assert found(b=b) == [("snapshot_space", 'node "b"')]
    assert found(replace(A, copies_messages=True), b) == []


@pytest.mark.spec("O983")
@pytest.mark.parametrize(
    ("copy", "advice"),
    [
        (CatchUpProgress(), "Keep the other nodes running"),
        (CatchUpProgress(is_outrun=True), "Reduce the publish rate"),
        (CatchUpProgress(obstacle=NO_SPACE), "Enlarge its volume"),
    ],
)
def test_advice_for_a_node_that_copies_messages(copy, advice):
    b = replace(B, unready=copy.describe(), copy=copy)
    (problem,), _ = find_problems(Facts(own=A, leader_id="a", leader=LEADER, peers={"b": b}))
    assert problem.advice.startswith(advice)


@pytest.mark.parametrize(
    ("cause", "ending"),
    [
        ("jetstream_full", "after-a-full-disk`"),
        ("jetstream_unavailable", "after-a-power-failure`"),
        ("of_a_later_release", "`stan-admin jetstream status` and the log"),
        ("", "`stan-admin jetstream status` and the log"),
    ],
)
def test_advice_for_a_stopped_mirror_depends_only_on_the_cause(cause, ending):
    trouble = "insufficient resources"
    mirror = BridgeStatus(channel="x", stream="X", direction="to", last_sequence=0, lag=0, trouble=trouble, cause=cause)
    leader = LeaderFacts(copies=[mirror])
    (problem,), _ = find_problems(Facts(own=A, leader=leader))
    assert problem.kind == "copy_stopped"
    assert problem.advice.endswith(ending)


@pytest.mark.spec("O350")
def test_lag_old_losses_and_running_moves_are_not_problems():
    assert found() == []


@pytest.mark.spec("O350")
@pytest.mark.parametrize(
    ("changes", "kind", "place"),
    [
        ({"a": replace(A, shortage="full")}, "publishes_refused", 'node "a"'),
        ({"a": replace(A, is_backlog_full=True)}, "publishes_refused", 'node "a"'),
        ({"a": replace(A, is_nats_unresponsive=True)}, "nats_unresponsive", 'node "a"'),
        ({"b": replace(B, jetstream_fault="out of space")}, "jetstream_stopped", 'node "b"'),
        ({"a": replace(A, are_queue_groups_blocked=True)}, "requests_blocked", 'node "a"'),
        ({"a": replace(A, slow_write_ms=50)}, "disk_slow", 'node "a"'),
        ({"b": replace(B, slow_write_ms=50)}, "disk_slow", 'node "b"'),
        ({"a": replace(A, load=0.71)}, "load", 'node "a"'),
        ({"b": replace(B, open_fds=81, max_fds=100)}, "descriptors_low", 'node "b"'),
        ({"b": replace(B, shortage="full")}, "disk_low", 'node "b"'),
        ({"b": replace(B, unready="no database")}, "not_ready", 'node "b"'),
        ({"b": replace(B, snapshot_space=SnapshotSpace(81, 100))}, "snapshot_space", 'node "b"'),
        ({"b": replace(B, snapshot_space=SnapshotSpace(81, 0), shortage="full")}, "disk_low", 'node "b"'),
        ({"leader": replace(LEADER, missing=["c"])}, "not_member", 'node "c"'),
        ({"b": replace(B, version="3")}, "version", 'node "b"'),
        ({"leader": replace(LEADER, awaited=["b"])}, "version", 'node "b"'),
        ({"leader": replace(LEADER, members=[MemberStatus("c", is_up=True)])}, "version", 'node "c"'),
        ({"leader": replace(LEADER, members=[MemberStatus("c", is_up=False)], awaited=["c"])}, "node_down", 'node "c"'),
        ({"leader": replace(LEADER, unowned=["x"])}, "unowned", 'channel "x"'),
        ({"leader": replace(LEADER, stale=["x"])}, "stale", 'channel "x"'),
        ({"leader": replace(LEADER, future=[FutureTimestamp("x", 60)])}, "future_timestamp", 'channel "x"'),
        ({"leader": replace(LEADER, losses=[RecentLoss("dropped", "x", "me", 1)])}, "dropped", 'channel "x", me'),
        (
            {"leader": replace(LEADER, moves=[UnfinishedMove("x", "eu", "us", "copying", "no")])},
            "move_stalled",
            'channel "x"',
        ),
        (
            {
                "leader": replace(
                    LEADER,
                    copies=[
                        BridgeStatus(
                            channel="x", stream="X", direction="from", last_sequence=0, lag=None, lost=0, trouble="no"
                        )
                    ],
                )
            },
            "copy_stopped",
            'channel "x", source from stream "X"',
        ),
    ],
)
def test_each_problem_is_listed_with_its_kind_and_place(changes, kind, place):
    assert found(**changes) == [(kind, place)]


@pytest.mark.spec("O350")
@pytest.mark.parametrize(
    ("facts", "kind", "words"),
    [
        (Facts(own=B, leader_id="a"), "unchecked", 'the leader "a" has sent no report'),
        (Facts(own=A, leader_id="a"), "unchecked", "not been checked yet"),
        (Facts(own=B, is_standby=True), "unchecked", "a standby cannot check"),
        (Facts(own=B, has_leader=False, unreachable=["a", "c"]), "no_quorum", 'node "b" cannot reach "a", "c"'),
        (Facts(own=replace(B, unready=NO_LEADER), has_leader=False), "no_quorum", NO_LEADER),
        (Facts(own=B, has_leader=False, peers={"a": replace(A, excessive_round_trip_s=1.2)}), "no_quorum", "1.20 s"),
        (Facts(own=B, has_leader=False, awaits_takeover=True), "no_quorum", "has replaced the original"),
        (Facts(own=B, has_leader=False, is_standby=True), "no_quorum", "no active server"),
    ],
)
def test_missing_leader_report_is_itself_a_problem(facts, kind, words):
    (problem,), _ = find_problems(facts)
    assert (problem.kind, words in problem.text) == (kind, True)


@pytest.mark.spec("O641")
@pytest.mark.parametrize(
    ("follows", "unreachable", "place"),
    [("a", ["a"], 'node "b"'), ("a", ["a", "c"], "cluster"), ("", ["a"], "cluster"), ("b", ["a"], "cluster")],
)
def test_node_without_a_leader_blames_only_itself_if_a_reachable_node_has_one(follows, unreachable, place):
    peers = {"c": replace(B, id="c", follows=follows)}
    (problem,), _ = find_problems(Facts(own=B, has_leader=False, peers=peers, unreachable=unreachable))
    assert (problem.kind, problem.place) == ("no_quorum", place)


@pytest.mark.spec("O656")
def test_diverged_node_is_listed_only_as_diverged():
    odd = replace(B, unready="diverged", is_diverged=True)
    leader = replace(LEADER, members=[MemberStatus("a", is_up=True), MemberStatus("b", is_up=False)])
    for facts in (Facts(own=A, leader_id="a", leader=leader, peers={"b": odd}), Facts(own=odd, has_leader=False)):
        assert [(one.kind, one.node) for one in find_problems(facts)[0]] == [("diverged", "b")]


@pytest.mark.spec("O350")
def test_problems_are_capped_per_kind_and_the_omitted_ones_counted():
    losses = [
        RecentLoss(kind, str(number), "me", 1) for kind in ("dead_letters", "lost", "new") for number in range(30)
    ]
    problems, omitted = find_problems(Facts(own=A, leader=LeaderFacts(losses=losses, problem_count=100)))
    assert [one.kind for one in problems] == ["lost"] * SAME_KIND_MAX + ["dead_letters"] * SAME_KIND_MAX
    assert "`Removal:`" in problems[0].advice, "higher limits would not have prevented a purge"
    assert (len(problems) <= PROBLEMS_MAX, omitted) == (True, 100 - len(problems))


@pytest.mark.spec("O1126")
def test_warnings_do_not_push_an_unknown_check_out_of_the_list(monkeypatch):
    monkeypatch.setattr("server.monitoring.status.problems.listing.PROBLEMS_MAX", 2)
    losses = [RecentLoss("dead_letters", str(number), "me", 1) for number in range(3)]
    problems, _ = find_problems(Facts(own=A, leader=LeaderFacts(losses=losses, problem_count=3), is_watch_new=True))
    assert [one.severity for one in problems] == ["warning", "unknown"]


@pytest.mark.parametrize("text", STARTING)
def test_starting_mirror_is_reported_as_unchecked(text):
    (problem,), _ = find_problems(
        Facts(
            own=A,
            leader=LeaderFacts(
                copies=[
                    BridgeStatus(
                        channel="x", stream="X", direction="to", last_sequence=0, lag=None, lost=0, trouble=text
                    )
                ]
            ),
        )
    )
    assert (problem.kind, problem.severity, problem.text) == ("unchecked", "unknown", text)


@pytest.mark.parametrize(("text", "shown"), [("no database", "no database."), ("is it running?", "is it running?")])
def test_one_punctuation_mark_precedes_the_advice(text, shown):
    (problem,), _ = find_problems(Facts(own=replace(A, unready=text), leader=LeaderFacts()))
    assert sentence(problem) == f'node "a": {shown} {problem.advice}'


@pytest.mark.spec("O913")
def test_repair_and_overdue_scrub_name_their_node():
    repaired = replace(B, recent_repair="replaced its store", is_scrub_overdue=True)
    assert found(b=repaired) == [("store_repaired", 'node "b"'), ("scrub_overdue", 'node "b"')]


def test_store_that_cannot_be_scrubbed_is_reported_at_once():
    (problem,), _ = find_problems(Facts(own=replace(A, scrub_error="another layout"), leader=LeaderFacts()))
    assert (problem.kind, problem.text) == ("scrub_overdue", "its store cannot be scrubbed: another layout")


def test_stalled_rebuild_is_never_advised_to_purge():
    stalled = replace(A, set_aside="data/damaged.1", unready="no space", shortage="the disk is full")
    problems, _ = find_problems(Facts(own=stalled, leader=LeaderFacts()))
    assert len(problems) == 2
    assert all("data/damaged.1" in problem.advice and "purge" not in problem.advice for problem in problems)


@pytest.mark.spec("O1129")
@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ("up down", "2 of 3 members healthy, one more failure can stop the service"),
        ("up up down", "3 of 4 members healthy, one more failure can stop the service"),
        ("up up up down", "4 of 5 members healthy, the cluster tolerates 1 more failure"),
        ("up up up up up down", "6 of 7 members healthy, the cluster tolerates 2 more failures"),
        *(
            (f"up up {state} down", "3 of 5 members healthy, one more failure can stop the service")
            for state in ("down", "unready", "shortage", "damage", "unreported")
        ),
    ],
)
def test_dead_member_is_listed_with_the_remaining_fault_tolerance(others, expected):
    members = [MemberStatus("a", is_up=True)]
    peers = {}
    for name, state in zip("bcdefg", others.split(), strict=False):
        members.append(MemberStatus(name, is_up=state != "down"))
        if state in ("up", "down"):  # a dead node's last report is kept for a while
            peers[name] = replace(B, id=name)
        elif state != "unreported":
            peers[name] = replace(B, id=name, **{state: "reason"})

    problems, _ = find_problems(Facts(own=A, leader_id="a", leader=LeaderFacts(members=members), peers=peers))
    assert {one.text for one in problems if one.kind == "node_down"} == {f"the leader cannot reach it. With {expected}"}


@pytest.mark.spec("O647")
@pytest.mark.parametrize("is_up", [True, False])
@pytest.mark.parametrize(("version", "is_too_old"), [("0.6.0", True), ("0.16.9", True), ("0.17.0", False)])
def test_node_below_the_previous_release_is_an_error(version, is_too_old, is_up):
    leader = replace(LEADER, members=[MemberStatus("a", is_up=True), MemberStatus("b", is_up=is_up)])
    problems, _ = find_problems(Facts(own=A, leader_id="a", leader=leader, peers={"b": replace(B, version=version)}))
    errors = [one for one in problems if (one.kind, one.severity) == ("version", "error")]
    assert [one.node for one in errors] == (["b"] if is_too_old else [])
    assert all(one.advice.startswith("Stop all nodes") for one in errors)


@pytest.mark.spec("O1695")
def test_one_warning_names_each_member_with_other_settings_and_what_differs():
    digests = {"users": 1, "permissions": 1, "mirrors": 1}
    own = replace(A, settings_digests=digests)
    peers = {
        "c": replace(B, settings_digests={"mirrors": 2}),
        "b": replace(B, settings_digests=digests | {"users": 2, "permissions": 2}),
        "same": replace(B, settings_digests=digests),
        "external-nats": replace(B, settings_digests={"mirrors": 1}),
        "older": B,
        "newer": replace(B, settings_digests=digests | {"another topic": 2}),
        "removed": replace(B, settings_digests={"users": 2}, is_member=False),
    }
    problems, _ = find_problems(Facts(own=own, peers=peers))
    (warning,) = (one for one in problems if one.kind == "settings_differ")
    assert warning.text == (
        'the settings of "a" differ from those of "b" in NATS users and NATS permissions,'
        ' and of "c" in JetStream mirrors or sources'
    )
    assert "password or token is not detected" in warning.advice
