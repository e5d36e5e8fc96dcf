"""The lines that every node logs for a removal. They are read from the entries, as a follower does."""

from contextlib import contextmanager

import pytest

from server.broker import removal_steps
from server.config.models.model import StoreLimits
from server.extensions.data_api import channels, republishing
from server.protocol.dead_letter import DeadLetter
from tests.support.leader.data_requests import answers, ask, send
from tests.support.leader.harness import leading
from tests.support.leader.steps import apply_all

S = 10**9
ANN = {"from": "ann@desk"}
BY_ANN = 'reason=operator by="ann@desk" via=nats'


@contextmanager
def noting(**limits):
    """Provide a leader, and the list that receives the notes of its entries."""
    with leading(limits=StoreLimits(**limits), allow_data_requests=True, hb_interval_ns=10**15) as leader:
        notes = []
        leader.store.watch_notes(lambda texts, _index, _time_ns: notes.extend(texts))
        yield leader, notes


def work(leader, acked=6, **kind):
    """Publish ten messages to `foo`, and have a durable acknowledge the first ones."""
    me = leader.client()
    durable = me.subscribe("foo", "in", **{"durable": "d", "ack_wait_s": 3600} | kind)
    me.publish("foo", 10)
    me.ack(durable, *range(1, acked + 1))
    leader.loop.move(0.05)
    return me, durable


@pytest.mark.spec("O933")
def test_deletions_name_their_cause():
    with noting(max_inactivity_ns=5 * S) as (leader, notes):
        me = leader.client()
        me.publish("foo", 3)
        me.publish("idle", 2)
        ask(leader, "change.channels.delete", channel="foo", id=1, **ANN)
        leader.loop.move(6)
        assert notes == [
            f'channel="foo" action=delete first=1 last=3 {BY_ANN}',
            'channel="idle" action=delete first=1 last=2 reason=max_inactivity',
        ]


@pytest.mark.spec("O935")
def test_purge_of_many_steps_and_requests_is_logged_once(monkeypatch):
    monkeypatch.setattr(removal_steps, "STEP_MESSAGES", 2)
    monkeypatch.setattr(channels, "PURGE_BUDGET_NS", 0)
    with noting() as (leader, notes):
        leader.client().publish("foo", 10)
        firsts = [ask(leader, "change.channels.purge", channel="foo", id=1, first=8, **ANN)["first"] for _ in range(5)]
        assert firsts == [3, 5, 7, 8, 8]
        ask(leader, "change.channels.purge", channel="foo", id=1, first=9, **ANN)
        assert notes == [f'channel="foo" action=purge first={a} last={b} {BY_ANN}' for a, b in ((1, 7), (8, 8))]


@pytest.mark.spec("O935")
@pytest.mark.parametrize(("is_interrupted", "chunk", "last"), [(False, 1, 3), (True, 10, 2)])
def test_replay_of_dead_letters_is_logged_once(monkeypatch, is_interrupted, chunk, last):
    """A copy removes nothing."""
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", chunk)
    with noting() as (leader, notes):
        me = leader.client()
        for seq in (1, 2, 3):
            reply = "" if is_interrupted and seq == 3 else DeadLetter("foo", seq).encode()
            leader.feed(me.publish_bytes("dead", b"x", message_reply=reply))
        ask(leader, "change.messages.copy", channel="dead", target="copy", **ANN)
        ask(leader, "change.dead_letters.replay", channel="dead", **ANN)
        assert notes == [f'channel="dead" action=replay first=1 last={last} {BY_ANN}']


@pytest.mark.spec("O933")
@pytest.mark.parametrize(("kind", "owner"), [({}, 'client="me"'), ({"group": "g"}, 'group="g"')])
def test_changes_of_a_durable_name_it_and_its_position(kind, owner):
    with noting() as (leader, notes):
        work(leader, **kind)

        def key():
            return ask(leader, "read.durables", channel="foo", durable="d")[0]["id"]

        ask(leader, "change.messages.skip", channel="foo", consumer=key(), sequence=7, **ANN)
        ask(leader, "change.durables.close_and_reset", channel="foo", id=key(), next=3, **ANN)
        ask(leader, "change.durables.reset", channel="foo", id=key(), to="sequence", value=11, **ANN)
        ask(leader, "change.durables.remove", channel="foo", id=key(), **ANN)
        assert notes == [
            f'channel="foo" action=skip durable="d" {owner} first=7 last=7 {BY_ANN}',
            f'channel="foo" action=reset_durable durable="d" {owner} acked=7 next=3 {BY_ANN}',
            f'channel="foo" action=reset_durable durable="d" {owner} acked=2 next=11 {BY_ANN}',
            f'channel="foo" action=remove_durable durable="d" {owner} acked=10 {BY_ANN}',
        ]


@pytest.mark.spec("O934")
def test_refused_operation_is_not_logged():
    """The subscription ends in the same entry, just before the skip."""
    with noting() as (leader, notes):
        me, durable = work(leader)
        leader.log.is_applying_at_once = False
        me.publish("foo")
        leader.feed(me.end_bytes("unsub", "foo", durable.ack_inbox))
        send(leader, "change.messages.skip", channel="foo", consumer=durable.subscription_id, sequence=7, **ANN)
        apply_all(leader)
        assert (answers(leader), notes) == ([{"error": "stan: invalid subscription", "code": "refused"}], [])


@pytest.mark.spec("O933")
def test_names_cannot_break_or_forge_a_line():
    with noting() as (leader, notes):
        leader.client().publish('a"b%s')
        ask(leader, "change.channels.purge", channel='a"b%s', id=1, first=2, **{"from": '" via=local\n\x1b[0m\ud800'})
        by = r'by="\" via=local\n\x1b[0m\ud800" via=nats'
        assert notes == [rf'channel="a\"b%s" action=purge first=1 last=1 reason=operator {by}']


@pytest.mark.spec("O933")
@pytest.mark.parametrize(
    "limits", [{"max_msgs": 3}, {"max_bytes": 200}, {"max_age_ns": S}, {"remove_acked": True}], ids=str
)
def test_routine_removals_are_not_logged(limits):
    """Nor are those of a new leader with the same settings."""
    with noting(**limits) as (leader, notes):
        me, durable = work(leader)
        leader.crash()
        leader.restart()
        leader.loop.move(2)
        me.end("unsub", "foo", durable.ack_inbox)
        assert (leader.channel("foo").first_seq > 1, notes) == (True, [])


def reload(leader, **limits):
    leader.leadership.adopt_limits(StoreLimits(**limits))


def restart(leader, **limits):
    leader.stop()
    leader.options = leader.options.model_copy(update={"limits": StoreLimits(**limits)})
    leader.restart()


QUEUE = {"remove_acked": True}
FULL = {"refuse_when_full": True}


@pytest.mark.spec("O936")
@pytest.mark.parametrize("change", [reload, restart])
@pytest.mark.parametrize(
    ("before", "after", "first_seq", "details"),
    [
        ({}, {"max_msgs": 3}, 8, "last=7 reason=max_msgs"),
        ({}, {"max_bytes": 1}, 10, "bytes={excess} reason=max_bytes"),
        ({"max_age_ns": 100 * S}, {"max_age_ns": S}, 11, "last=10 reason=max_age"),
        ({}, QUEUE, 7, "last=6 reason=remove_acked"),
        (QUEUE | {"min_age_ns": 100 * S}, QUEUE, 7, "last=6 reason=min_age"),
        (QUEUE | {"keep_for": ("d", "gone")}, QUEUE | {"keep_for": ("d",)}, 7, "last=6 reason=keep_for"),
        (FULL, FULL | {"max_msgs": 2}, 7, "last=6 reason=max_msgs"),
        ({}, FULL | {"max_bytes": 1}, 7, "reason=max_bytes"),
        ({}, {"max_msgs": 10, "max_age_ns": 100 * S}, 1, ""),
    ],
)
def test_change_of_settings_logs_what_it_removes_once(monkeypatch, change, before, after, first_seq, details):
    monkeypatch.setattr(removal_steps, "STEP_MESSAGES", 2)
    with noting(**before) as (leader, notes):
        work(leader)
        leader.loop.move(2)
        details = details.format(excess=leader.channel("foo").counted_bytes - 1)
        change(leader, **after)
        leader.loop.move(2)
        assert leader.channel("foo").first_seq == first_seq
        leader.client("you").publish("foo")
        leader.loop.move(2)
        assert notes == [f'channel="foo" action=trim first=1 {details}'] * bool(details)


@pytest.mark.spec("O936")
def test_history_is_logged_when_a_new_leader_stops_waiting_for_a_quorum():
    with noting() as (leader, notes):
        work(leader)
        leader.is_clustered, leader.may_tighten_limits, leader.are_limits_confirmed = True, False, False
        restart(leader, **QUEUE)
        leader.loop.move(5)
        assert (leader.channel("foo").first_seq, notes) == (1, [])
        leader.may_tighten_limits = leader.are_limits_confirmed = True
        leader.loop.move(5)
        assert notes == ['channel="foo" action=trim first=1 last=6 reason=remove_acked']
