"""States, rates and advice for modelled clients that handle deliveries in order, with a leader in virtual time."""

import gc
from collections import deque
from dataclasses import replace

import pytest

from server.broker.delivery.redelivery.redelivery import Redelivery
from server.config.models.model import StoreLimits
from server.config.units import SECOND_NS
from server.monitoring.status.activities import reported
from server.monitoring.status.activity import Activity
from server.monitoring.status.facts import Facts, NodeFacts, NodeReport
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.reports import NodeReports
from server.monitoring.status.survey import Survey
from server.monitoring.status.view import StatusView
from tests.support.leader.harness import leading
from tests.support.leader.monitored_leader import losses, source_of
from tests.unit.server.monitoring.overview_harness import LEADER

TICK_S = 0.5
SURVEY_S = 2
NODE = NodeFacts(id="a", version="")


class Worker:
    """A subscriber whose library buffers every delivery, including copies, for a handler that takes `job_s`."""

    def __init__(self, client, job_s, **options):
        self.client, self.job_s = client, job_s
        self.record = client.subscribe("foo", client.client_id, durable="d", **options)
        self.buffer, self.done = deque(), set()
        self.spent_s = self.copies = 0
        self.fails = lambda _message: False
        self.skips_repeats = False

    def tick(self):
        received = self.client.leader.received(self.client.client_id)
        self.copies += sum(message.redelivered for message in received)
        self.buffer += received
        self.spent_s = self.spent_s + TICK_S if self.buffer else 0
        acks = []
        while self.buffer:
            cost_s = 0 if self.skips_repeats and self.buffer[0].sequence in self.done else self.job_s
            if cost_s > self.spent_s + 1e-6:
                break
            self.spent_s -= cost_s
            if not self.fails(message := self.buffer.popleft()):
                acks.append(message.sequence)
                self.done.add(message.sequence)
        if acks:
            self.client.ack(self.record, *acks)


class Service:
    """The workers of one consumer, which is a queue group if there are several."""

    def __init__(self, leader, backlog, jobs_s, **options):
        self.leader, self.jobs_s, self.workers = leader, jobs_s, []
        self.publisher = leader.client("publisher")
        self.publisher.publish("foo", backlog)
        self.survey = Survey(replace(source_of(leader), clock=leader.wall_ns), leader.monotonic_ns)
        self.restart(**options)

    def restart(self, **options):
        for worker in self.workers:
            worker.client.close()
            self.leader.take(worker.client.client_id)
        group = "g" if len(self.jobs_s) > 1 else ""
        self.workers = [
            Worker(self.leader.client(f"w{number}"), job_s, group=group, **options)
            for number, job_s in enumerate(self.jobs_s)
        ]

    def change_leader(self):
        leader = self.leader
        leader.crash()
        leader.restart()
        self.survey = Survey(replace(source_of(leader), clock=leader.wall_ns), leader.monotonic_ns)

    def advice(self, seconds):
        """Return the first sentence of each advice that is given in that time."""
        states = (self.run(SURVEY_S)[0] for _ in range(seconds // SURVEY_S))
        return {self.problem().advice.split(".")[0] for state in states if state in ("stuck", "late_acks")}

    def run(self, seconds, published_per_s=0):
        """Return the state after each survey."""
        states = []
        for _ in range(seconds // SURVEY_S):
            if published_per_s:
                self.publisher.publish("foo", published_per_s * SURVEY_S)
            for _ in range(int(SURVEY_S / TICK_S)):
                for worker in self.workers:
                    worker.tick()
                self.leader.loop.move(TICK_S)
            losses(self.survey)
            states.append(self.activity().state)
        return states

    def activity(self, activities=None):
        state, record = self.leader.store.state, self.workers[0].record
        return (activities or self.survey.activities()).of(
            state.groups.get(record.group_id, record), state.channels["foo"]
        )

    def problem(self):
        (problem,), _ = find_problems(Facts(own=NODE, leader=self.survey.latest))
        return problem


@pytest.fixture
def leader():
    with leading(hb_interval_ns=10**18) as leader:
        yield leader


@pytest.mark.spec("O986")
@pytest.mark.parametrize(
    ("jobs_s", "max_in_flight", "ack_wait_s", "skips_repeats"),
    [
        ([0.5], 27, 4, False),
        pytest.param([0.1], 68, 2, False, marks=pytest.mark.slow),
        pytest.param([0.1], 1024, 30, False, marks=pytest.mark.full),
        pytest.param([0.1], 1024, 30, True, marks=pytest.mark.slow),
        pytest.param([0.5, 0.5, 0.5], 40, 6, False, marks=pytest.mark.full),
        pytest.param([0.25, 1], 40, 6, False, marks=pytest.mark.slow),
        pytest.param([8], 1, 5, False, marks=pytest.mark.slow),
    ],
)
def test_late_consumer_is_never_stuck_and_the_advice_cures_it(leader, jobs_s, max_in_flight, ack_wait_s, skips_repeats):
    backlog = int(min(100 * ack_wait_s, 600) * sum(1 / job_s for job_s in jobs_s))
    service = Service(leader, backlog, jobs_s, max_in_flight=max_in_flight, ack_wait_s=ack_wait_s)
    service.workers[0].skips_repeats = skips_repeats
    states = service.run(min(25 * ack_wait_s, 300))
    first = states.index("late_acks")
    assert (set(states[:first]), set(states[first:])) == ({"busy"}, {"late_acks"})
    assert first * SURVEY_S <= ack_wait_s + 12 + 6 * max(jobs_s)
    (late,) = service.survey.late_consumers.values()
    assert late.handled_per_s == pytest.approx(1 / max(jobs_s), rel=0.1)
    assert "MaxInflight" in service.problem().advice
    assert "skip" not in service.problem().advice

    service.restart(max_in_flight=late.suggested_max_in_flight, ack_wait_s=late.suggested_ack_wait_s)
    service.run(SURVEY_S)
    inherited = [worker.copies for worker in service.workers]
    assert set(service.run(late.suggested_ack_wait_s + 4)) == {"busy"}
    assert [worker.copies for worker in service.workers] == inherited
    if max(jobs_s) < ack_wait_s:  # the lower MaxInflight alone prevents a relapse
        assert late.suggested_max_in_flight * max(jobs_s) <= 0.6 * ack_wait_s


@pytest.mark.spec("O986")
def test_consumer_that_works_through_copies_is_not_stuck_even_if_surveys_are_rare(leader):
    service = Service(leader, 9, [1000], ack_wait_s=5)
    (worker,) = service.workers
    worker.client.ack(worker.record, 1)
    assert service.run(2) == ["busy"]
    leader.loop.move(20)
    worker.client.ack(worker.record, 1)
    assert service.run(2) == ["busy"]


@pytest.mark.spec("O850")
@pytest.mark.parametrize(
    ("job_s", "max_in_flight", "ack_wait_s"),
    [
        (0.5, 1, 4),
        pytest.param(0.2, 1, 30, marks=pytest.mark.slow),
        pytest.param(0.02, 1024, 30, marks=pytest.mark.full),
        pytest.param(0.5, 10, 30, marks=pytest.mark.slow),
    ],
)
@pytest.mark.parametrize("hung", [0, 1])
def test_hung_member_is_blamed_instead_of_its_message(leader, job_s, max_in_flight, ack_wait_s, hung):
    service = Service(leader, int(200 / job_s), [job_s] * 2, max_in_flight=max_in_flight, ack_wait_s=ack_wait_s)
    service.workers[hung].job_s = 1000
    assert service.advice(ack_wait_s + 14) == {"Restart that client"}
    assert service.advice(3 * ack_wait_s) == {"Restart that client"}
    assert f'"w{hung}"' in service.problem().text
    service.workers.pop(hung).client.close()
    assert "stuck" not in service.run(ack_wait_s + 14)


@pytest.mark.spec("O850")
def test_message_is_blamed_once_it_has_failed_on_a_second_member(leader):
    service = Service(leader, 200, [0.5] * 3, max_in_flight=1, ack_wait_s=4)
    for worker in service.workers:
        worker.fails = lambda message: message.sequence == 2
    assert service.advice(18) == {"Restart that client"}
    service.workers.pop(1).client.close()
    assert service.advice(24) == {"Fix or restart the consumer"}
    assert "messages skip foo 2 " in service.problem().advice


@pytest.mark.spec("O986")
@pytest.mark.parametrize(
    ("jobs_s", "max_in_flight", "ack_wait_s"),
    [([0.5], 60, 6), *(pytest.param(jobs_s, 1024, 30, marks=pytest.mark.slow) for jobs_s in ([0.1], [0.1, 0.2]))],
)
def test_late_consumer_is_not_stuck_on_a_message_whose_ack_was_lost(leader, jobs_s, max_in_flight, ack_wait_s):
    service = Service(leader, 3 * max_in_flight, jobs_s, max_in_flight=max_in_flight, ack_wait_s=ack_wait_s)
    service.run(2 * ack_wait_s + 4)
    for worker in service.workers:
        worker.buffer.popleft()
    service.change_leader()
    assert "stuck" not in service.run(ack_wait_s + 8)
    assert set(service.run(2 * ack_wait_s)) == {"late_acks"}


@pytest.mark.spec("O986")
@pytest.mark.parametrize("backlog", [14, 200])
def test_poison_message_is_blamed_once_the_worker_has_passed_its_copy(leader, backlog):
    service = Service(leader, backlog, [0.5], max_in_flight=6, ack_wait_s=4)
    service.workers[0].fails = lambda message: message.sequence == 1
    assert service.advice(22) == {"Fix or restart the consumer"}


@pytest.mark.spec("O985")
def test_rates_wait_until_a_new_leader_has_counted_the_pending_messages(leader, monkeypatch):
    service = Service(leader, 100, [0.5, 0.5])
    service.run(2)
    postponed = []
    with monkeypatch.context() as patch:
        patch.setattr(Redelivery, "step", lambda one, *_: postponed.append(one) or leader.monotonic_ns() + SECOND_NS)
        service.change_leader()
        losses(service.survey)
    assert postponed
    service.run(8)
    assert service.activity().acks_per_s == pytest.approx(2, rel=0.1)
    assert service.activity().drain_s


@pytest.mark.spec("O985")
def test_rate_forgets_a_fast_run_that_ended_on_a_poison_message(leader):
    service = Service(leader, 60, [0.01], max_in_flight=10, ack_wait_s=300)
    service.workers[0].fails = lambda message: message.sequence > 50
    losses(service.survey)
    service.run(44)
    assert service.activity().acks_per_s == 0


@pytest.mark.spec("O986")
@pytest.mark.slow
@pytest.mark.parametrize(("before_s", "is_exact"), [(166, True), (220, False)])
def test_new_leader_reports_the_speed_of_a_handler_or_that_it_excludes_repeats(leader, before_s, is_exact):
    service = Service(leader, 6000, [0.1])
    service.run(before_s)
    service.change_leader()
    service.run(40)
    for _ in range(30):
        service.run(SURVEY_S)
        text = service.problem().text
        assert "handles 10 per second," in text or (not is_exact and "apart from repeats" in text)


@pytest.mark.spec("O986")
def test_late_consumer_that_hangs_is_stuck(leader):
    service = Service(leader, 100, [0.5], max_in_flight=14, ack_wait_s=2)
    assert service.run(20)[-1] == "late_acks"
    service.workers[0].job_s = 1000
    assert service.run(18)[-1] == "stuck"


@pytest.mark.spec("O986")
@pytest.mark.parametrize("jobs_s", [[0.1], [0.1, 0.1]])
@pytest.mark.parametrize("every", [2, 1000])
def test_poison_messages_are_not_mistaken_for_late_acks(leader, jobs_s, every):
    service = Service(leader, 1, jobs_s, ack_wait_s=2)
    for worker in service.workers:
        worker.fails = lambda message: message.sequence % every == 1
    assert set(service.run(18, published_per_s=1)) == {"busy", "stuck"}
    assert "messages skip foo 1 " in service.problem().advice


@pytest.mark.spec("O985", "O986")
@pytest.mark.parametrize("limits", [StoreLimits(max_deliveries=3), StoreLimits(redelivery_backoff_ns=(9 * SECOND_NS,))])
def test_failed_messages_are_neither_acks_nor_late(limits):
    with leading(hb_interval_ns=10**18, limits=limits) as leader:
        service = Service(leader, 1, [0.01], ack_wait_s=2)
        service.workers[0].fails = lambda message: message.sequence % 2
        assert "late_acks" not in service.run(30, published_per_s=2)
        assert service.activity().acks_per_s == pytest.approx(1, rel=0.1)


@pytest.mark.spec("O985")
def test_messages_that_limits_remove_are_not_acks():
    with leading(hb_interval_ns=10**18, limits=StoreLimits(max_msgs=30)) as leader:
        service = Service(leader, 30, [1000], max_in_flight=5, ack_wait_s=1)
        service.run(8, published_per_s=5)
        assert (service.activity().acks_per_s, service.activity().is_falling_behind) == (0, True)


@pytest.mark.spec("O987")
def test_long_jobs_within_the_ack_wait_are_busy(leader):
    service = Service(leader, 9, [25], max_in_flight=1)
    assert set(service.run(80)) == {"busy"}
    assert service.activity().acks_per_s == pytest.approx(1 / 25, rel=0.3)


@pytest.mark.spec("O985", "O987")
def test_rates_are_unknown_at_first_and_then_give_the_time_to_drain(leader):
    service = Service(leader, 40, [0.5], max_in_flight=1)
    service.run(2, published_per_s=1)
    assert service.activity() == Activity("busy")
    service.run(8, published_per_s=1)
    assert service.activity() == ("busy", pytest.approx(2, rel=0.05), 0, pytest.approx(30, abs=2), False, None)
    service.run(6, published_per_s=5)
    assert (service.activity().drain_s, service.activity().is_falling_behind) == (None, True)
    service.run(100)
    assert (service.activity(), service.survey._stuck.meters.by_id) == (Activity("idle"), {})
    service.workers[0].client.close()
    assert service.activity() == Activity("offline")


@pytest.mark.spec("O987")
def test_follower_takes_states_from_the_report_unless_it_omits_problems(leader):
    service, reports = Service(leader, 100, [0.5], max_in_flight=14, ack_wait_s=2), NodeReports(b"", "reports")
    service.run(2)
    assert service.activity(reported(service.survey.latest)) == Activity("busy")
    service.run(14)
    reports.receive(reports.encode(NodeReport(NODE, service.survey.latest), 10**6), 0)
    received = reports.current(0)["a"].leader
    assert received.backlogs[0].late_acks == service.survey.latest.backlogs[0].late_acks
    assert service.activity(reported(received)) == Activity("late_acks")
    assert service.activity(reported(replace(received, backlogs=[]))) == Activity()


@pytest.mark.parametrize("is_reelected", [False, True])
def test_next_survey_releases_the_dispatchers_of_an_ended_leadership(leader, is_reelected):
    """A discarded survey is in a reference cycle, which the server's frozen garbage collector does not free."""
    Service(leader, 1, [1])
    source = source_of(leader)
    view = StatusView(source, leader.monotonic_ns)
    list(view.survey())
    meters = view._survey[1]._stuck.meters.by_id
    assert meters
    source.served, source.rest = {}, replace(source.rest, raft=LEADER)
    source.process = replace(source.process, is_serving=is_reelected)
    list(view.survey())
    assert not meters


def test_survey_keeps_no_new_objects_for_consumers_that_have_not_changed(leader):
    """The next garbage collection would visit all of them in one pause."""
    client, count = leader.client(), 100
    client.publish("foo", 2)
    for number in range(count):
        client.subscribe("foo", f"inbox{number}", max_in_flight=1)
    survey = Survey(source_of(leader), leader.monotonic_ns)
    leader.loop.move(SURVEY_S)
    losses(survey)
    leader.loop.move(SURVEY_S)
    leader.let_store_write()  # or the objects that the writer thread creates would be counted too
    gc.collect(0)
    gc.disable()
    try:
        losses(survey)
        assert len(gc.get_objects(0)) < count
    finally:
        gc.enable()
