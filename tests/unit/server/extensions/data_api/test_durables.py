"""Removing and repositioning durables, and what their clients see when they resume."""

import pytest

from raft.node.proposals import Applied
from server.extensions.data_api import durables, service
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.machine.state import FormerMember
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import leading

S = 10**9

SEQUENCES = "a sequence up to 11 (the last sequence plus one)"

KINDS = ({"durable": "d"}, {"durable": "d", "group": "g"})


@pytest.fixture
def leader():
    """Yield a leader that accepts data API requests."""
    with leading(allow_data_requests=True) as leader:
        yield leader


@pytest.fixture(params=KINDS, ids=["plain", "group"])
def kind(request):
    """Run the test with a plain durable and with a durable queue group."""
    return request.param


@pytest.fixture(params=[True, False], ids=["connected", "away"])
def is_connected(request):
    """Run the test with the durable's client connected and closed."""
    return request.param


def left(leader, kind, *, is_connected, count=10):
    """A client with an offline durable that has acked 1 and 2, and was sent 4 of `count`."""
    me = leader.client()
    subscription = me.subscribe("foo", "in", **kind, max_in_flight=2, ack_wait_s=7)
    me.publish("foo", count)
    me.ack(subscription, 1, 2)
    assert leader.seqs("in") == [1, 2, 3, 4]
    if is_connected:
        me.end("subclose", "foo", "in")
    else:
        me.close()
    leader.take()
    return me


def found(leader, **more):
    """Return the request fields that identify the only durable."""
    (one,) = ask(leader, "read.durables", channel="foo", durable="d", **more)
    return {"channel": "foo", "id": one["id"]}


def back(leader, me, kind, inbox="back"):
    """Resume the durable, and return the sequences that it receives."""
    if me.client_id not in leader.store.state.clients:
        me.connect()
    me.subscribe("foo", inbox, **kind, start=pb.First)
    return leader.seqs(inbox)


def picture(leader):
    """Return the replicated state of clients and subscriptions, without the parts that a reset changes."""
    state = leader.store.state
    return (
        sorted(state.clients),
        [(list(one.subscription_ids), one.client_id) for one in state.clients.values()],
        [
            (one.client_id, one.inbox, one.durable_name, one.max_in_flight, one.ack_wait_s, one.is_online)
            for one in state.subscriptions.values()
        ],
        [(one.name, one.durable_name, one.last_member.client_id, one.members) for one in state.groups.values()],
        leader.channel("foo").offline_groups,
    )


def test_lookup_shows_the_backlog_and_filters_by_name_client_and_group(leader, kind, is_connected):
    left(leader, kind, is_connected=is_connected)
    (one,) = ask(leader, "read.durables", channel="foo", durable="d")
    assert (one["durable"], one["group"], one["unacked"], one["unsent"]) == ("d", kind.get("group", ""), 2, 6)
    assert one["client"] == ("" if "group" in kind else "me")
    name = "d:g" if "group" in kind else "d"
    assert ask(leader, "read.durables", channel="foo", durable=name) == [one]
    assert ask(leader, "read.durables", channel="foo", durable="other") == []
    assert ask(leader, "read.durables", channel="foo", durable="d", client="you") == []
    assert ask(leader, "read.durables", channel="foo", durable="d", group="h") == []


@pytest.mark.spec("O584", "B288")
def test_removing_a_durable_takes_one_entry_and_leaves_no_trace(leader, kind, is_connected):
    me = left(leader, kind, is_connected=is_connected)
    request = found(leader)
    entries = len(leader.log.applied)
    assert ask(leader, "change.durables.remove", **request) == {"removed": 1}
    assert len(leader.log.applied) == entries + 1
    state = leader.store.state
    assert (state.subscriptions, state.durables, state.groups) == ({}, {}, {})
    assert list(state.clients) == ["me"] * is_connected
    assert ask(leader, "change.durables.remove", **request) == {"removed": 0}
    assert back(leader, me, kind) == list(range(1, 11))


@pytest.mark.spec("O585")
@pytest.mark.parametrize(("value", "first"), [(0, 1), (1, 1), (7, 7), (11, 11)])
def test_reset_changes_only_the_position_and_resumes_with_unflagged_messages(leader, kind, is_connected, value, first):
    me = left(leader, kind, is_connected=is_connected)
    before, entries = picture(leader), len(leader.log.applied)
    assert ask(leader, "change.durables.reset", **found(leader), to="sequence", value=value) == {"next": first}
    assert len(leader.log.applied) == entries + 1
    assert picture(leader) == before
    assert back(leader, me, kind) == list(range(first, 11))
    me.publish("foo")
    assert leader.seqs("back") == [11]


def test_reset_survives_a_restart(leader, kind, is_connected):
    me = left(leader, kind, is_connected=is_connected)
    ask(leader, "change.durables.reset", **found(leader), to="sequence", value=9)
    leader.stop()
    leader.restart()
    leader.take()
    assert back(leader, me, kind) == [9, 10]


def test_position_of_an_offline_queue_group_can_be_reset_without_a_record_of_its_last_member(leader):
    """Earlier releases did not record the last member of an offline queue group."""
    kind = KINDS[1]
    me = left(leader, kind, is_connected=False)
    (group,) = leader.store.state.groups.values()
    group.last_member = FormerMember()
    ask(leader, "change.durables.reset", **found(leader), to="sequence", value=10)
    assert leader.store.state.clients == {}
    assert back(leader, me, kind) == [10]


def test_change_to_an_online_durable_is_refused_and_names_its_clients(leader, kind):
    me = leader.client()
    me.subscribe("foo", "in", **kind)
    for verb, more in (("remove", {}), ("reset", {"to": "sequence", "value": 1})):
        error = refusal(leader, f"change.durables.{verb}", **found(leader), **more)
        assert ask(leader, "read.durables", channel="foo", durable="d")[0]["refused"] == error
        assert error == f'durable "{"d:g" if "group" in kind else "d"}" is online: used by "me"'
    me.publish("foo")
    assert leader.seqs("in") == [1]


def test_removal_is_refused_while_a_resume_is_uncommitted(leader, kind):
    me = left(leader, kind, is_connected=True)
    request = found(leader)
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "back", **kind))
    assert "is online: used by" in refusal(leader, "change.durables.remove", **request)
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert leader.seqs("back")[:2] == ["3r1", "4r1"]


@pytest.mark.spec("O522")
def test_retried_removal_of_a_durable_succeeds_if_the_first_attempt_raced_with_a_subscription_close(leader, kind):
    """With an SQL store, a request can arrive after the close is applied but before the leader knows that."""
    me = leader.client()
    me.subscribe("foo", "in", **kind)
    leader.log.is_applying_at_once = False
    leader.feed(me.end_bytes("subclose", "foo", "in"))
    (closing,) = leader.log.proposed
    results = leader.log._commit(closing)
    request = found(leader)
    send(leader, "change.durables.remove", **request)
    leader.log.proposed.clear()
    leader.log.is_applying_at_once = True
    closing.done(Applied(results))
    leader.loop.run()
    answers(leader)
    ask(leader, "change.durables.remove", **request)
    assert (leader.store.state.subscriptions, leader.store.state.groups) == ({}, {})


@pytest.mark.parametrize("verb", ["remove", "reset"])
def test_resume_that_follows_an_uncommitted_change_sees_its_result(leader, kind, is_connected, verb):
    me = left(leader, kind, is_connected=is_connected)
    request = found(leader)
    leader.log.is_applying_at_once = False
    send(leader, f"change.durables.{verb}", **request, **({"to": "sequence", "value": 10} if verb == "reset" else {}))
    if not is_connected:
        leader.feed(me.connect_bytes())
        leader.log.apply_next()
        leader.loop.run()
        leader.log.apply_next()
        leader.loop.run()
    leader.feed(me.subscribe_bytes("foo", "back", **kind, start=pb.SequenceStart, fields={"startSequence": 5}))
    leader.log.is_applying_at_once = True
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
    assert "error" not in answers(leader)[0]
    assert leader.answer("r.sub.back", pb.SubscriptionResponse).error == ""
    assert leader.seqs("back") == ([10] if verb == "reset" else [5, 6, 7, 8, 9, 10])
    assert list(leader.store.state.clients) == ["me"]


def test_reset_is_refused_while_the_client_is_connecting(leader):
    me = left(leader, KINDS[0], is_connected=False)
    request = found(leader)
    leader.log.is_applying_at_once = False
    leader.feed(me.connect_bytes())
    error = refusal(leader, "change.durables.reset", **request, to="sequence", value=10)
    assert error == 'client "me" is connecting or closing: try again'
    leader.log.apply_next()
    leader.loop.run()
    leader.feed(me.close_bytes())
    error = refusal(leader, "change.durables.reset", **request, to="sequence", value=10)
    assert error == 'durable "d" is online: used by "me"'
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert ask(leader, "change.durables.reset", **request, to="sequence", value=10) == {"next": 10}


@pytest.mark.parametrize("committed", [0, 1])
@pytest.mark.parametrize("verb", ["remove", "reset"])
def test_change_is_atomic_when_leadership_ends(leader, kind, is_connected, verb, committed):
    me = left(leader, kind, is_connected=is_connected)
    before, request = picture(leader), found(leader)
    leader.log.is_applying_at_once = False
    send(leader, f"change.durables.{verb}", **request, **({"to": "sequence", "value": 10} if verb == "reset" else {}))
    leader.lose(committed=committed)
    leader.loop.run()
    assert answers(leader) == [{"error": responses.OUTCOME_UNKNOWN, "code": "outcome_unknown"}]
    if verb == "reset" or not committed:
        assert picture(leader) == before
    leader.log.is_applying_at_once = True
    leader.regain()
    leader.take()
    received = back(leader, me, kind)
    if not committed:
        assert received[:2] == ["3r1", "4r1"]
    else:
        assert received == ([10] if verb == "reset" else list(range(1, 11)))


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"to": "soon", "value": 1}, 'to cannot be "soon", allowed: sequence'),
        ({"to": "sequence"}, "value cannot be null, allowed: a non-negative integer"),
        ({"to": "sequence", "value": -3}, "value cannot be -3, allowed: a non-negative integer"),
        ({"to": "sequence", "value": 12}, f"value cannot be 12, allowed: {SEQUENCES}"),
        (
            {"to": "sequence", "value": 1, "id": 77},
            "the durable was removed or reset in the meantime: run the command again",
        ),
        ({"to": "sequence", "value": 1, "channel": "bar"}, 'there is no channel "bar"'),
    ],
)
def test_invalid_reset_request_changes_nothing(leader, fields, error):
    me = left(leader, KINDS[0], is_connected=True)
    assert refusal(leader, "change.durables.reset", **found(leader) | fields) == error
    assert back(leader, me, KINDS[0])[:2] == ["3r1", "4r1"]


def test_removal_ignores_subscriptions_that_are_not_durable(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    me.subscribe("foo", "member", group="g")
    for key in leader.store.state.subscriptions:
        assert ask(leader, "change.durables.remove", channel="foo", id=key) == {"removed": 0}
    assert len(leader.store.state.subscriptions) == 2


def offline_since(leader):
    """Return the stored time at which the only durable went offline."""
    state = leader.store.state
    (one,) = [*state.durables.values(), *(group.last_member for group in state.groups.values())]
    return one.offline_since_ns


def test_offline_time_survives_a_restart_and_is_cleared_on_resume(leader, kind, is_connected):
    me = left(leader, kind, is_connected=is_connected)
    closed_ns = ask(leader, "read.durables.all", channel="foo")["now_ns"]
    assert offline_since(leader) == closed_ns
    leader.loop.move(1)
    leader.stop()
    leader.restart()
    leader.take()
    assert offline_since(leader) == closed_ns
    back(leader, me, kind)
    assert offline_since(leader) == 0


@pytest.mark.spec("O652")
def test_preview_of_a_reset_counts_skipped_and_repeated_messages(leader, kind):
    me = leader.client()
    subscription = me.subscribe("foo", "in", **kind)
    me.publish("foo", 5)
    me.ack(subscription, 1, 2, 4)
    me.end("subclose", "foo", "in")
    me.publish("foo", 5)
    leader.take()

    def effect(following):
        (one,) = ask(leader, "read.durables", channel="foo", durable="d", next=following)
        return one["skipped"], one["repeated"]

    assert [effect(one) for one in (1, 3, 4, 5, 6, 11)] == [(0, 5), (0, 3), (1, 2), (1, 1), (2, 0), (7, 0)]
    ask(leader, "change.channels.purge", channel="foo", id=leader.channel("foo").channel_id, first=5)
    assert [effect(one) for one in (1, 11)] == [(0, 1), (6, 0)]


@pytest.mark.spec("O652")
@pytest.mark.parametrize(("verb", "more"), [("remove", {}), ("reset", {"to": "sequence", "value": 11})])
def test_change_to_a_durable_is_refused_if_it_was_used_while_the_operator_was_confirming(leader, kind, verb, more):
    me = left(leader, kind, is_connected=True)
    since_ns = offline_since(leader)
    leader.loop.move(1)
    back(leader, me, kind)
    me.end("subclose", "foo", "back")
    leader.take()
    error = refusal(leader, f"change.durables.{verb}", **found(leader), offline_since_ns=since_ns, **more)
    assert error == 'durable "d" was used in the meantime: run the command again'
    ask(leader, f"change.durables.{verb}", **found(leader), offline_since_ns=offline_since(leader), **more)


@pytest.mark.spec("O653")
def test_all_durables_are_listed_in_pages(leader, monkeypatch):
    """A queue group appears once, and subscriptions that are not durable do not appear."""
    monkeypatch.setattr(durables, "REPLY_MAX_DURABLES", 2)
    me = leader.client()
    me.subscribe("foo", "plain")
    me.subscribe("foo", "member", group="g")
    for number, kind in enumerate((KINDS[1], KINDS[1], KINDS[0], {"durable": "e"})):
        me.subscribe("foo", f"in.{number}", **kind)
    first = ask(leader, "read.durables.all", channel="foo")
    second = ask(leader, "read.durables.all", channel="foo", after=first["durables"][-1]["id"])
    assert (first["is_cut"], second["is_cut"]) == (True, False)
    names = [(one["durable"], one["group"]) for one in first["durables"] + second["durables"]]
    assert names == [("d", "g"), ("d", ""), ("e", "")]


@pytest.mark.spec("O651")
def test_log_times_are_read_as_utc_with_logtime_utc(monkeypatch):
    monkeypatch.setattr(service, "local_to_unix_times", lambda reading_s: [reading_s + 3600])
    with leading(allow_data_requests=True, logtime_utc=True) as leader:
        assert ask(leader, "read.log_time", reading=1_700_000_000) == [1_700_000_000]
