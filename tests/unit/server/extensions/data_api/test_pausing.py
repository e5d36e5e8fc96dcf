"""The requests that pause and resume a service: their results, refusals and log lines."""

import logging
from functools import partial

import pytest

from server.broker.pauses import PAUSED_KEY, paused_services
from server.node.role.removal_log import log_removals
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import leading

pytestmark = pytest.mark.spec("O1720")

SET, PLAN = "change.durables.pause", "read.durables.pause"


@pytest.fixture
def leader():
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        me.subscribe("foo", "plain", durable="a")
        me.subscribe("foo", "member", durable="b", group="g")
        me.subscribe("foo", "not-durable", group="c")
        yield leader


def test_previews_and_repeated_requests_change_nothing(leader):
    assert ask(leader, PLAN, channel="foo", service="a", paused=True) == {"is_changed": True}
    assert ask(leader, SET, channel="foo", service="a", paused=False) == {"is_changed": False}
    assert PAUSED_KEY not in leader.channel("foo").extension_state

    results = [ask(leader, SET, channel="foo", service="a", paused=paused) for paused in (True, True, False, False)]
    assert [result["is_changed"] for result in results] == [True, False, True, False]


def test_changes_that_are_in_flight_together_all_take_effect(leader):
    leader.log.is_applying_at_once = False
    for service, paused in (("a", True), ("b:g", True), ("a", False)):
        send(leader, SET, channel="foo", service=service, paused=paused)
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.move(1)
    assert answers(leader) == [{"result": {"is_changed": True}}] * 3
    assert paused_services(leader.channel("foo")) == ("b:g",)


@pytest.mark.parametrize("verb", [SET, PLAN])
@pytest.mark.parametrize("paused", [True, False])
@pytest.mark.parametrize(
    ("service", "hint"), [("x", ""), ("c", ""), ("b", ': did you mean "b:g"?'), ("a:g", ': did you mean "a"?')]
)
def test_name_without_a_durable_is_refused(leader, verb, paused, service, hint):
    send(leader, verb, channel="foo", service=service, paused=paused)
    assert answers(leader) == [{"error": f'channel "foo" has no durable "{service}"{hint}', "code": "no_durable"}]


def test_name_can_be_resumed_after_its_durable_is_removed(leader):
    me = leader.client("other")
    me.subscribe("foo", "gone", durable="d")
    ask(leader, SET, channel="foo", service="d", paused=True)
    me.end("unsub", "foo", "gone")
    assert ask(leader, SET, channel="foo", service="d", paused=False) == {"is_changed": True}


@pytest.mark.parametrize("verb", [SET, PLAN])
def test_names_that_do_not_fit_are_refused(leader, verb):
    other = leader.client("other")
    for letter in "wxyz":
        name = letter * 252
        other.subscribe("foo", letter, durable=name)
        ask(leader, SET, channel="foo", service=name, paused=True)
    assert "would take 1025 bytes, allowed: 1024" in refusal(leader, verb, channel="foo", service="a", paused=True)


@pytest.mark.spec("O1721")
def test_changes_are_logged_apart_from_removals(leader, caplog):
    caplog.set_level(logging.INFO)
    leader.store.watch_notes(partial(log_removals, leader.store))
    for paused in (True, True, False):
        ask(leader, SET, channel="foo", service="b:g", paused=paused, **{"from": "ann"})
    lines = [line.partition(" time=")[0] for line in caplog.messages if "action=" in line]
    assert lines == [
        f'Pause: channel="foo" action={action} durable="b:g" reason=operator by="ann" via=nats'
        for action in ("pause", "resume")
    ]
