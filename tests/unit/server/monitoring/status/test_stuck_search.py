"""The search for stuck consumers and the display of retries, with a leader in virtual time."""

import json
from dataclasses import replace

import pytest

from server.config.models.model import StoreLimits
from server.config.units import SECOND_NS
from server.monitoring.console.details import DETAILS
from server.monitoring.metrics.channels import channel_metric_fragments
from server.monitoring.status.facts import Facts, NodeFacts
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.survey import Survey
from server.protocol.subjects import Subjects
from tests.support.leader.harness import CLUSTER_ID, Leader, leading
from tests.support.leader.monitored_leader import losses, read, source_of
from tests.unit.server.monitoring.page_harness import page

either_kind = pytest.mark.parametrize("group", ["", "g"])


class Scene:
    """A leader with messages in the channel "foo", whose consumers are surveyed every second."""

    def __init__(self, leader: Leader, count: int) -> None:
        self.leader = leader
        self.me = leader.client("me")
        self.me.publish("foo", count)
        self.source = replace(source_of(leader), clock=leader.wall_ns)
        self.survey = Survey(self.source, leader.monotonic_ns)

    def watch(self, seconds, each_second=lambda: None):
        """Let time pass, and return the sequences on which a consumer was stuck at any time."""
        found = set()
        for _ in range(seconds):
            each_second()
            self.leader.loop.move(1)
            losses(self.survey)
            found |= {one.oldest for one in self.survey.latest.backlogs if one.kind == "stuck"}
        return found

    def problem(self):
        facts = Facts(own=NodeFacts(id="", version=""), leader=self.survey.latest)
        (problem,), _ = find_problems(facts)
        return problem

    def request(self, action, seq=1, **more):
        request = {"action": action, "client": "me", "channel": "foo", "sequence": seq, **more}
        self.leader.feed(self.leader.message(Subjects(CLUSTER_ID).ping, json.dumps(request).encode(), "reply"))

    def crash(self, group):
        self.me.subscribe("foo", "in", durable="d", group=group)
        self.leader.loop.move(0.2)
        self.me.end("subclose", "foo", "in")


@pytest.fixture
def leader():
    with leading(hb_interval_ns=10**18) as leader:
        yield leader


@pytest.mark.spec("O850")
@either_kind
def test_consumer_with_an_overdue_message_is_stuck_until_it_acks(leader, group):
    scene = Scene(leader, 5)
    record = scene.me.subscribe("foo", "in", group=group, max_in_flight=1)
    assert (scene.watch(39), scene.watch(5)) == (set(), {1})
    assert scene.problem().text == "it has been stuck on message 1 for 43s after 2 deliveries, with a lag of 4"
    (shown,) = page(scene.source, "channelsz", "channel=foo&subs=1&progress=1")["subscriptions"]
    assert 42 <= shown["no_progress_s"] <= 44
    scene.me.ack(record, 1)
    assert scene.watch(5) == set()
    scene.me.close()
    assert scene.watch(3) == set()
    assert leader.leadership.components.delivery.context.ages == scene.survey._stuck._sightings == {}


@pytest.mark.spec("O850")
@either_kind
def test_crash_loop_is_detected_although_the_worker_is_never_seen_online(leader, group):
    scene = Scene(leader, 50)
    scene.crash(group)
    assert scene.watch(100) == set()
    scene.watch(2, lambda: scene.crash(group))
    assert scene.watch(1) == {1}
    problem = scene.problem()
    assert "after 3 deliveries" in problem.text
    assert "messages skip foo 1 " in problem.advice
    assert read(scene.source, DETAILS, f"consumer={problem.consumer_id}")["consumer"]["pending"][0]["deliveries"] == 3


@pytest.mark.spec("O850")
@either_kind
def test_consumer_that_keeps_sending_naks_is_stuck(leader, group):
    scene = Scene(leader, 1)
    scene.me.subscribe("foo", "in", group=group)
    assert scene.watch(12, lambda: scene.request("nak")) == {1}


@pytest.mark.spec("O850")
@either_kind
def test_job_is_stuck_only_once_its_in_progress_requests_stop(leader, group):
    scene = Scene(leader, 3)
    scene.watch(3, lambda: scene.crash(group))
    record = scene.me.subscribe("foo", "in", durable="d", group=group, ack_wait_s=3)
    assert scene.watch(60, lambda: scene.request("in_progress")) == set()
    shown = read(scene.source, DETAILS, f"consumer={record.group_id or record.subscription_id}")["consumer"]["pending"]
    assert [(one["is_in_progress"], one["retry_in_s"]) for one in shown[:2]] == [(True, None), (False, None)]
    assert scene.watch(20) == {1}


@pytest.mark.spec("O850", "O853")
@either_kind
def test_scheduled_retry_is_shown_and_hides_no_later_message(leader, group):
    scene = Scene(leader, 1)
    record = scene.me.subscribe("foo", "in", durable="d", group=group, ack_wait_s=2)
    query = f"consumer={record.group_id or record.subscription_id}"

    def shown():
        (listed,) = page(scene.source, "channelsz", "channel=foo&subs=1&progress=1")["subscriptions"]
        return {listed["retry_in_s"], read(scene.source, DETAILS, query)["consumer"]["pending"][0]["retry_in_s"]}

    scene.request("nak", delay=599.5)
    assert (scene.watch(50), shown()) == (set(), {550})
    scene.me.publish("foo")
    assert scene.watch(20) == {2}
    assert read(scene.source, DETAILS, query)["consumer"]["oldest"] == 2
    scene.me.ack(record, 2)
    scene.me.end("subclose", "foo", "in")
    assert (scene.watch(30), shown()) == (set(), {500})


@pytest.mark.spec("O853")
def test_metric_reports_how_long_the_oldest_message_is_postponed(leader):
    scene = Scene(leader, 1)
    scene.me.subscribe("foo", "in")

    def postponed_s():
        source, options = scene.source, {"server_id": "", "role": "", "has_subscriptions": True, "has_counters": True}
        fragments = channel_metric_fragments(source.known, source.served, now_ns=leader.wall_ns(), **options)
        (sample,) = (text for text, _ in fragments if text.startswith("stan_subscription_oldest_pending_postponed"))
        return int(sample.split()[-1])

    leader.loop.move(1)
    assert postponed_s() == 0
    scene.request("in_progress")
    leader.loop.move(10.5)
    assert postponed_s() == 20
    scene.request("nak", delay=599.5)
    assert postponed_s() == 600


@pytest.mark.spec("O850")
def test_consumer_in_redelivery_backoff_is_not_stuck():
    with leading(hb_interval_ns=10**18, limits=StoreLimits(redelivery_backoff_ns=(40 * SECOND_NS,))) as leader:
        scene = Scene(leader, 1)
        scene.me.subscribe("foo", "in", ack_wait_s=2)
        assert scene.watch(200) == set()
        assert len(leader.received("in")) > 4


@pytest.mark.spec("O850")
@either_kind
def test_slow_but_steady_worker_with_a_backlog_is_not_stuck(leader, group):
    scene = Scene(leader, 20)
    record = scene.me.subscribe("foo", "in", durable="d", group=group)
    for seq in range(1, 12):
        assert scene.watch(20) == set()
        scene.me.ack(record, seq)
    assert scene.watch(20) == set()
    scene.me.end("subclose", "foo", "in")
    assert scene.watch(60) == set()


@pytest.mark.spec("O850")
def test_hung_member_of_a_busy_queue_group_is_listed(leader):
    scene = Scene(leader, 1)
    healthy = scene.me.subscribe("foo", "in", group="g", ack_wait_s=5)
    hung = leader.client("hung")
    record = hung.subscribe("foo", "void", group="g", ack_wait_s=5)

    def work(count=4):
        scene.me.publish("foo", count)
        scene.me.ack(healthy, *(message.sequence for message in leader.received("in")))

    assert scene.watch(14, work) == set()
    scene.watch(2, work)
    for _ in range(30):
        assert scene.watch(1, lambda: work(0))
        problem = scene.problem()
        assert (problem.kind, problem.advice.split(".")[0]) == ("stuck", "Restart that client")
        assert problem.text.startswith('its member "hung" has acknowledged nothing for ')
    hung.ack(record, 3)
    assert scene.watch(1) == set()
