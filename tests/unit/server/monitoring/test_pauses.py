"""What monitoring shows of paused durables, with a leader in virtual time."""

import pytest

from server.admin.views.listings import note_pauses, state
from server.config.models.model import StoreLimits
from server.config.units import SECOND_NS
from server.monitoring.console.details import DETAILS
from server.monitoring.metrics.channels import channel_metric_fragments
from server.monitoring.status.activities import UNCHECKED
from tests.support.leader.data_requests import ask
from tests.support.leader.harness import leading
from tests.support.leader.monitored_leader import read
from tests.unit.server.monitoring.watcher_harness import Watcher

pytestmark = pytest.mark.spec("O988")

NEVER_NS = 10**18
RESUME = "stan-admin durables resume foo d"


def set_pause(leader, service="d", *, paused=True):
    ask(leader, "change.durables.pause", channel="foo", service=service, paused=paused)


def kinds_within(watcher, seconds):
    return {problem.kind for _ in range(seconds // 2) for problem in watcher.problems()}


@pytest.fixture
def leader():
    with leading(hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        yield leader


@pytest.mark.parametrize(("group", "service", "command"), [("", "d", RESUME), ("g", "d:g", f"{RESUME} --group=g")])
def test_stuck_durable_is_only_paused_and_starts_afresh(leader, group, service, command):
    me, watcher = leader.client(), Watcher(leader, StoreLimits())
    record = me.subscribe("foo", "in", durable="d", group=group, ack_wait_s=20)
    consumer = leader.store.state.groups.get(record.group_id, record)
    me.publish("foo")
    assert kinds_within(watcher, 90) == {"stuck"}

    set_pause(leader, service)
    (problem,) = watcher.problems()
    assert (problem.kind, problem.consumer_id, problem.commands) == ("paused", consumer.consumer_id, [command])
    assert read(watcher.source, DETAILS, f"consumer={consumer.consumer_id}")["resume"].startswith(command)
    for activities in (watcher.survey.activities(), UNCHECKED):  # a follower needs no report
        assert activities.of(consumer, leader.channel("foo")).state == "paused"
    assert kinds_within(watcher, 60) == {"paused"}

    set_pause(leader, service, paused=False)
    assert kinds_within(watcher, 28) == set()
    assert kinds_within(watcher, 6) == {"stuck"}


def test_paused_time_does_not_make_a_queue_member_look_hung(leader):
    me, watcher = leader.client(), Watcher(leader, StoreLimits())
    records = [me.subscribe("foo", inbox, durable="d", group="g", max_in_flight=3) for inbox in ("fast", "slow")]
    me.publish("foo", 50)
    assert kinds_within(watcher, 4) == set()
    set_pause(leader, "d:g")
    assert kinds_within(watcher, 60) == {"paused"}

    set_pause(leader, "d:g", paused=False)
    for _ in range(5):
        me.ack(records[0], *(message.sequence for message in leader.received("fast")))
        assert watcher.problems() == []


def test_pause_is_listed_once_however_many_durables_have_its_name(leader):
    watcher, clients = Watcher(leader, StoreLimits()), [leader.client(name) for name in ("a", "b")]
    for client in clients:
        client.subscribe("foo", client.client_id, durable="d")
    set_pause(leader)
    (problem,) = watcher.problems()
    assert (problem.place, problem.consumer_id, problem.commands) == ('channel "foo", durable "d"', 0, [RESUME])
    assert "No durable" not in problem.text

    for client in clients:
        client.end("unsub", "foo", client.client_id)
    (problem,) = watcher.problems()
    assert ("No durable has this name" in problem.text, problem.commands) == (True, [RESUME])


@pytest.mark.spec("O851", "O895")
@pytest.mark.parametrize("is_online", [True, False])
@pytest.mark.parametrize(
    ("limits", "kind"),
    [
        (StoreLimits(max_msgs=10), "near_limit"),
        (StoreLimits(max_age_ns=10 * SECOND_NS), "near_limit"),
        (StoreLimits(max_msgs=10, remove_acked=True, refuse_when_full=True), "held_back"),
    ],
)
def test_limit_that_a_paused_backlog_approaches_is_listed_with_the_resume(limits, kind, is_online):
    with leading(limits=limits, hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        me, watcher = leader.client(), Watcher(leader, limits)
        me.subscribe("foo", "in", durable="d")
        set_pause(leader)
        if not is_online:
            me.end("subclose", "foo", "in")
        me.publish("foo", 7)
        assert kinds_within(watcher, 6) == {"paused"}

        me.publish("foo")
        (problem,) = (one for one in watcher.problems() if one.kind != "paused")
        assert (problem.kind, problem.commands) == (kind, [RESUME])
        assert "paused" in problem.text


@pytest.mark.parametrize(("group", "service"), [("", "d"), ("g", "d:g")])
def test_gauge_replaces_the_metrics_of_the_oldest_pending_message(leader, group, service):
    def names():
        dispatchers = leader.leadership.components.delivery.dispatchers
        fragments = channel_metric_fragments(
            leader.store.state, dispatchers, server_id="", role="", has_subscriptions=True, has_counters=True
        )
        text = "".join(part for part, _ in fragments)
        return [name for name in ("paused", "oldest_pending") if f"\nstan_subscription_{name}" in text]

    me = leader.client()
    me.subscribe("foo", "in", durable="d", group=group)
    me.publish("foo")
    set_pause(leader, service)
    assert names() == ["paused"]
    set_pause(leader, service, paused=False)
    assert names() == ["oldest_pending"]


def test_listing_names_a_few_resumes_and_each_only_once(capsys):
    member = {"queue_name": "d:g", "state": "paused", "is_offline": False, "is_stalled": True}
    assert (state(member), state(member | {"is_offline": True})) == ("paused", "paused, offline")

    rows = [member | {"channel": f"c{number // 2}"} for number in range(14)]
    note_pauses(rows, None, as_json=True)
    note_pauses(rows, "local://", as_json=False)
    *commands, rest = capsys.readouterr().err.splitlines()
    assert commands == [
        f"stan-admin: to resume: stan-admin durables resume c{number} d --group=g --server=local://"
        for number in range(5)
    ]
    assert "2 more" in rest
