"""Killed workers are told apart from hung ones and from poison messages, with a leader in virtual time."""

from dataclasses import replace

import pytest

from server.monitoring.status.activities import reported
from server.monitoring.status.facts import Facts, NodeFacts, NodeReport
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.reports import NodeReports
from server.monitoring.status.survey import Survey
from store.entries.operations import Expire
from tests.support.leader.harness import Leader, leading
from tests.support.leader.monitored_leader import losses, source_of

NODE = NodeFacts(id="a", version="")

either_kind = pytest.mark.parametrize("group", ["", "g"])


class Scene:
    """One consumer of the channel "foo". NATS reports no responders for a killed worker if `has_no_responders`."""

    def __init__(self, leader: Leader, *, has_no_responders: bool) -> None:
        self.leader, self.has_no_responders = leader, has_no_responders
        self.app = leader.client("app")
        self.survey = Survey(replace(source_of(leader), clock=leader.wall_ns), leader.monotonic_ns)

    def start(self, name, **options):
        self.leader.absent -= {name, f"hb.{name}"}
        self.leader.silent -= {f"hb.{name}"}
        client = self.leader.client(name)
        return client, client.subscribe("foo", name, durable="d", **options)

    def kill(self, name):
        (self.leader.absent if self.has_no_responders else self.leader.silent).update((name, f"hb.{name}"))

    def problems(self):
        return find_problems(Facts(own=NODE, leader=self.survey.latest))[0]

    def watch(self, seconds, each_second=lambda: None):
        """Let time pass, and return the kinds of all problems that were listed."""
        kinds = set()
        for _ in range(seconds):
            each_second()
            self.leader.loop.move(1)
            losses(self.survey)
            kinds |= {problem.kind for problem in self.problems()}
        return kinds

    def shown(self):
        """Return the consumer's state and unresponsive client, on which the leader and a follower must agree."""
        state, reports = self.leader.store.state, NodeReports(b"", "reports")
        (record,) = state.groups.values() or state.subscriptions.values()
        assert reports.receive(reports.encode(NodeReport(NODE, self.survey.latest), 10_000), 0)
        views = self.survey.activities(), reported(reports.current(0)["a"].leader)
        activities = [view.of(record, self.leader.channel("foo")) for view in views]
        (shown,) = {(one.state, one.unresponsive_client) for one in activities}
        return shown


@pytest.fixture(params=[True, False], ids=["no responders", "timeouts"])
def scene(request):
    with leading(hb_interval_ns=10**18) as leader:
        yield Scene(leader, has_no_responders=request.param)


@pytest.mark.spec("O901", "O902")
@either_kind
@pytest.mark.parametrize(("ack_wait_s", "lifetime_s"), [(1, 0), (1, 3), (30, 0), (30, 5)])
def test_killed_worker_is_unresponsive_and_its_message_is_never_blamed(scene, group, ack_wait_s, lifetime_s):
    client, _ = scene.start("w", group=group, ack_wait_s=ack_wait_s)
    scene.app.publish("foo")
    assert scene.watch(lifetime_s) == set()
    scene.kill("w")
    assert scene.watch(60) == {"unresponsive"}
    (problem,) = scene.problems()
    assert problem.text.startswith('its client "w" has not answered heartbeats for at least ')
    assert "skip" not in problem.advice
    assert scene.shown() == ("stuck", "w")
    client.close()  # as the server does when the client is replaced
    scene.start("w", group=group, ack_wait_s=ack_wait_s)
    assert (scene.watch(9), scene.shown()) == (set(), ("busy", None))
    assert (scene.watch(40), scene.shown()) == ({"stuck"}, ("stuck", None))


@pytest.mark.spec("O902")
@either_kind
def test_killed_worker_is_not_stuck_once_it_is_offline(scene, group):
    client, _ = scene.start("w", group=group, ack_wait_s=1)
    scene.app.publish("foo")
    scene.kill("w")
    assert scene.watch(20) == {"unresponsive"}
    client.close()
    assert (scene.watch(60), scene.shown()) == (set(), ("offline", None))


@pytest.mark.spec("O901")
def test_killed_worker_is_listed_although_its_messages_were_removed(scene):
    """They do not count as lost until it is offline."""
    _, record = scene.start("w")
    scene.app.publish("foo")
    scene.kill("w")
    scene.leader.leadership.components.batches.add(Expire(record.channel_id, 2))
    scene.leader.feed(b"")
    assert (scene.watch(45), scene.shown()) == ({"unresponsive"}, ("busy", "w"))


@pytest.mark.spec("O901", "O902")
@either_kind
def test_hung_worker_is_unresponsive_only_while_it_is_disconnected(scene, group):
    scene.start("w", group=group, ack_wait_s=2)
    scene.app.publish("foo")
    assert scene.watch(20) == {"stuck"}
    scene.kill("w")
    scene.watch(10)
    assert scene.shown() == ("stuck", "w")
    scene.leader.absent.clear()
    scene.leader.silent.clear()
    assert (scene.watch(1), scene.shown()) == ({"stuck"}, ("stuck", None))


@pytest.mark.spec("O902")
@either_kind
@pytest.mark.parametrize("period_s", [2, 20])
def test_message_that_kills_each_restarted_worker_is_blamed(scene, group, period_s):
    scene.app.publish("foo")
    kinds = []
    for _ in range(12):
        client, _ = scene.start("w", group=group, ack_wait_s=5)
        scene.kill("w")
        kinds.append(scene.watch(period_s))
        client.close()
    assert kinds[-4:] == [{"stuck"}] * 4
    assert "messages skip foo 1 " in scene.problems()[0].advice


@pytest.mark.spec("O902")
def test_members_that_are_killed_together_do_not_make_a_message_suspect(scene):
    for name in "abc":
        scene.start(name, group="g", ack_wait_s=2)
    scene.app.publish("foo")
    for name in "abc":
        scene.kill(name)
    assert scene.watch(60) == {"unresponsive"}


@pytest.mark.spec("O901")
def test_killed_member_of_a_working_queue_group_is_named(scene):
    scene.start("dead", group="g", max_in_flight=1)
    live, record = scene.start("live", group="g", max_in_flight=1)
    scene.app.publish("foo", 200)
    scene.kill("dead")

    def work():
        live.ack(record, *(message.sequence for message in scene.leader.received("live")))

    assert scene.watch(9, work) == set()
    scene.watch(3, work)
    assert scene.shown() == ("busy", "dead" if scene.has_no_responders else None)
    assert scene.watch(60, work) == {"unresponsive"}
    # A member that is known to be absent is sent nothing more, so it does no harm once its messages have moved.
    assert scene.shown() == (("busy", None) if scene.has_no_responders else ("stuck", "dead"))


@pytest.mark.spec("O901")
def test_slow_worker_that_answers_no_heartbeats_is_not_listed_within_its_ack_wait(scene):
    """It has only one thread, or it does not listen for heartbeats."""
    client, record = scene.start("w", max_in_flight=1)
    (scene.leader.absent if scene.has_no_responders else scene.leader.silent).add("hb.w")
    scene.app.publish("foo", 5)
    for seq, job_s in enumerate((2, 25, 25, 25), 1):
        assert scene.watch(job_s) == set()
        client.ack(record, seq)
