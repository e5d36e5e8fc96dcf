"""Subscribe, unsubscribe and close requests: checks in order, and every order in which they can overtake each other."""

import pytest

from server.broker.delivery.dispatcher import Dispatcher
from server.broker.ingest.parser import REQUEST_WORK, WORK_BUDGET
from server.config.models.model import StoreLimits
from server.node.leader.proposer import BATCH_MAX_BYTES
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from server.runtime.time_slices import TIME_SLICE_NS
from store.entries.operations import Subscribe
from tests.support.leader.harness import CLUSTER_ID, leading


def sub_error(leader, inbox="in"):
    return leader.answer(f"r.sub.{inbox}", pb.SubscriptionResponse).error


def apply_all(leader):
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
    leader.log.is_applying_at_once = True


@pytest.mark.spec("B80")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("is_resumed", [False, True])
def test_first_messages_are_sent_in_the_same_write_as_the_subscribe_response(leader, group, is_resumed):
    """A client that checks its buffer as soon as `subscribe` returns must find the messages there."""
    me = leader.client()
    me.publish("foo", 3)
    options = {"durable": "d", "group": group, "start": pb.First}
    if is_resumed:
        me.end("subclose", "foo", me.subscribe("foo", "before", **options).ack_inbox)
    leader.nats.writes.clear()
    leader.feed(me.subscribe_bytes("foo", "in", **options))
    (write,) = [one for one in leader.nats.writes if b"PUB r.sub.in " in one]
    assert write.partition(b"PUB r.sub.in ")[2].count(b"PUB in ") == 3


@pytest.mark.spec("B440")
def test_slow_first_delivery_to_one_subscription_does_not_delay_the_responses_to_other_subscribes(leader, monkeypatch):
    """Once the time budget of the loop iteration is used up, the others get their messages in later writes."""
    me, serve = leader.client(), Dispatcher.serve
    me.publish("foo")

    def serve_slowly(dispatcher):
        leader.loop.now_ns += TIME_SLICE_NS
        serve(dispatcher)

    monkeypatch.setattr(Dispatcher, "serve", serve_slowly)
    leader.nats.writes.clear()
    leader.feed(b"".join(me.subscribe_bytes("foo", f"in.{number}") for number in range(3)))
    assert [(one.count(b"PUB r.sub."), one.count(b"PUB in.")) for one in leader.nats.writes] == [(3, 1), (0, 1), (0, 1)]


# ---- checks


@pytest.mark.spec("B87", "B88")
def test_extreme_values_in_a_subscribe_request_are_accepted(leader):
    """The test uses the largest maxInFlight, ack wait, start sequence and start time delta."""
    me = leader.client()
    me.publish("foo", 2)
    me.subscribe(
        "foo",
        "in",
        max_in_flight=2**31 - 1,
        ack_wait_s=2**31 - 1,
        fields={"startPosition": pb.SequenceStart, "startSequence": 2**64 - 1},
    )
    me.subscribe("foo", "past", start=pb.TimeDeltaStart, fields={"startTimeDelta": 2**63 - 1})
    me.subscribe("foo", "future", start=pb.TimeDeltaStart, fields={"startTimeDelta": -(2**63)})
    me.publish("foo")
    assert [leader.seqs(inbox) for inbox in ("in", "past", "future")] == [[3], [1, 2, 3], [3]]


# ---- limits


@pytest.mark.spec("B330")
def test_simultaneous_subscribes_cannot_exceed_max_subs():
    with leading(limits=StoreLimits(max_subs=2)) as leader:
        me = leader.client()
        leader.feed(b"".join(me.subscribe_bytes("foo", f"in{number}") for number in range(4)))
        errors = [sub_error(leader, f"in{number}") for number in range(4)]
        assert errors == ["", "", responses.TOO_MANY_SUBSCRIPTIONS, responses.TOO_MANY_SUBSCRIPTIONS]
        assert len(leader.store.state.subscriptions) == 2


@pytest.mark.spec("B330")
def test_a_resuming_durable_counts_once_towards_max_subs():
    with leading(limits=StoreLimits(max_subs=2)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", durable="d")
        me.end("subclose", "foo", "in")
        leader.feed(me.subscribe_bytes("foo", "in", durable="d") + me.subscribe_bytes("foo", "plain"))
        assert (sub_error(leader), sub_error(leader, "plain")) == ("", "")
        leader.feed(me.subscribe_bytes("foo", "third"))
        assert sub_error(leader, "third") == responses.TOO_MANY_SUBSCRIPTIONS


# ---- durables


@pytest.mark.spec("B288")
def test_durable_that_is_unsubscribed_and_subscribed_in_one_read_starts_at_the_requested_position(leader):
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo", 3)
    leader.take()
    leader.feed(
        me.end_bytes("unsub", "foo", "in") + me.subscribe_bytes("foo", "in2", durable="d", start=pb.LastReceived)
    )
    assert leader.answer("r.unsub.in", pb.SubscriptionResponse).error == ""
    assert sub_error(leader, "in2") == ""
    assert leader.seqs("in2") == [3]


@pytest.mark.spec("B292")
def test_with_replace_durable_a_second_subscribe_takes_over_an_online_durable():
    """A later close request for the replaced subscription is refused as invalid."""
    with leading(replace_durable=True) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", durable="d")
        me.publish("foo", 2)
        old_inbox = sub.ack_inbox
        me.subscribe("foo", "in2", durable="d")
        me.publish("foo")
        assert (leader.seqs("in"), leader.seqs("in2")) == ([1, 2], ["1r1", "2r1", 3])
        leader.feed(me.end_bytes("subclose", "foo", old_inbox))
        answer = leader.answer(f"r.subclose.{old_inbox}", pb.SubscriptionResponse)
        assert answer.error == responses.INVALID_SUBSCRIPTION
        assert leader.delivery().subscriptions == 1


# ---- unsubscribe and close


@pytest.mark.spec("B101")
@pytest.mark.parametrize("verb", ["unsub", "subclose"])
def test_unsubscribe_and_close_report_the_first_failing_check(leader, verb):
    """The checks are decoding, channel, subscription and client, in that order."""
    me, you = leader.client(), leader.client("you")
    me.subscribe("foo", "in")
    leader.feed(leader.message(f"_STAN.{verb}.{CLUSTER_ID}", b"\xff", "r"))
    assert leader.answer("r", pb.SubscriptionResponse).error == responses.INVALID_UNSUBSCRIBE
    assert me.end(verb, "bar", "in").error == responses.UNKNOWN_CHANNEL
    assert me.end(verb, "foo", "other").error == responses.INVALID_SUBSCRIPTION
    assert me.end(verb, "foo", "").error == responses.INVALID_SUBSCRIPTION
    assert you.end(verb, "foo", "in").error == responses.UNKNOWN_CLIENT_ID
    assert me.end(verb, "foo", "in").error == ""
    assert me.end(verb, "foo", "in").error == responses.INVALID_SUBSCRIPTION


@pytest.mark.spec("B100", "B127")
def test_close_ends_a_subscription_that_is_not_applied_yet(leader):
    """A client whose subscribe request timed out closes the subscription by its inbox."""
    me = leader.client()
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "in", ack_wait_s=1))
    leader.feed(me.end_bytes("subclose", "foo", "in"))
    apply_all(leader)
    me.publish("foo")
    leader.loop.move(3)
    assert leader.take("in") == []
    assert leader.store.state.subscriptions == {}
    assert leader.delivery().subscriptions == 0
    assert leader.parser.ack_subjects == {}


@pytest.mark.spec("B81")
def test_a_subscribe_that_waited_past_the_client_timeout_is_refused_without_effect(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    leader.feed(me.subscribe_bytes("foo", "in", durable="d"))
    leader.loop.move(2.1)
    leader.feed(me.subscribe_bytes("foo", "in2", durable="e"))
    apply_all(leader)
    assert sub_error(leader) == responses.WAITED_TOO_LONG
    assert sub_error(leader, "in2") == ""
    assert [one.durable_name for one in leader.store.state.subscriptions.values()] == ["e"]
    me.subscribe("foo", "in3", durable="d")


@pytest.mark.spec("B81", "B283")
def test_a_retried_durable_subscribe_succeeds_while_the_first_one_is_not_committed_yet(leader):
    """The client closes the first subscription by its inbox, and then subscribes again."""
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    leader.feed(me.subscribe_bytes("foo", "in", durable="d", start=pb.NewOnly))
    leader.loop.move(1.5)
    leader.feed(me.subscribe_bytes("foo", "other"))
    leader.feed(me.end_bytes("subclose", "foo", "in") + me.subscribe_bytes("foo", "in2", durable="d"))
    leader.loop.move(1)
    apply_all(leader)
    assert sub_error(leader, "in2") == ""
    me.publish("foo")
    assert (leader.seqs("in"), leader.seqs("in2")) == ([], [2])


@pytest.mark.spec("B18", "B100")
def test_close_without_a_reply_subject_is_executed(leader):
    """stan.go sends such a request after a subscribe timeout."""
    me = leader.client()
    me.subscribe("foo", "in")
    request = pb.UnsubscribeRequest(clientID="me", subject="foo", inbox="in")
    leader.take()
    leader.feed(leader.message(f"_STAN.subclose.{CLUSTER_ID}", request, ""))
    assert leader.take() == []
    assert leader.store.state.subscriptions == {}


def test_subscribes_and_closes_of_one_loop_iteration_share_an_entry(leader):
    me = leader.client()
    me.publish("foo")
    leader.log.applied.clear()
    data = b""
    for number in range(50):
        data += me.subscribe_bytes("foo", f"in{number}", durable="d" if number % 2 else "")
        data += me.end_bytes("unsub" if number % 3 else "subclose", "foo", f"in{number}")
    leader.feed(data)
    per_turn = WORK_BUDGET // REQUEST_WORK
    assert [len(entry) for entry in leader.log.applied] == [per_turn, 100 - per_turn]
    assert {sub_error(leader, f"in{number}") for number in range(50)} == {""}
    assert leader.delivery().subscriptions == 0
    assert leader.parser.ack_subjects == {}
    assert all(not one.is_online for one in leader.store.state.subscriptions.values())


@pytest.mark.spec("B220", "B221", "B127")
@pytest.mark.parametrize(("delta_ns", "last_sent"), [(-1, 2), (500_000_000, 1), (1_500_000_000, 0)])
@pytest.mark.parametrize("batch_max_bytes", [1, BATCH_MAX_BYTES])
def test_start_time_also_considers_publishes_that_are_not_applied_yet(
    delta_ns, last_sent, batch_max_bytes, monkeypatch
):
    monkeypatch.setattr("server.node.leader.proposer.BATCH_MAX_BYTES", batch_max_bytes)
    with leading() as leader:
        me = leader.client()
        leader.log.is_applying_at_once = False
        me.publish("other")  # in flight, so that the rest waits in the open batch
        me.publish("foo")
        leader.loop.move(1)
        wish = {"startTimeDelta": delta_ns}
        leader.feed(me.publish_bytes("foo") + me.subscribe_bytes("foo", "in", start=pb.TimeDeltaStart, fields=wish))
        operations = []
        while leader.log.proposed:
            operations += leader.log.proposed[0].operations
            leader.log.apply_next()
        assert [one.last_sent for one in operations if isinstance(one, Subscribe)] == [last_sent]


@pytest.mark.spec("B127", "B330")
@pytest.mark.parametrize(
    ("first", "verb", "accepted"),
    [
        ({}, "subclose", True),
        ({}, "unsub", True),
        ({"durable": "d"}, "unsub", True),
        ({"durable": "d"}, "subclose", False),
        ({"group": "g"}, "subclose", True),
        ({"group": "g", "durable": "d"}, "unsub", True),
        ({"group": "g", "durable": "d"}, "subclose", False),
    ],
)
def test_an_unsubscribe_frees_its_place_under_max_subs_for_the_next_request_in_the_read(first, verb, accepted):
    with leading(limits=StoreLimits(max_subs=2)) as leader:
        me = leader.client()
        me.subscribe("foo", "stays")
        me.subscribe("foo", "ends", **first)
        leader.feed(me.end_bytes(verb, "foo", "ends") + me.subscribe_bytes("foo", "new"))
        answer = leader.answer("r.sub.new", pb.SubscriptionResponse)
        assert answer.error == ("" if accepted else responses.TOO_MANY_SUBSCRIPTIONS)


@pytest.mark.spec("B81", "B102")
def test_a_delayed_resume_is_still_proposed_if_an_unsubscribe_depends_on_it():
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "first", durable="d")
        me.end("subclose", "foo", "first")
        leader.log.is_applying_at_once = False
        me.publish("foo")
        leader.feed(me.subscribe_bytes("foo", "second", durable="d") + me.end_bytes("unsub", "foo", "second"))
        leader.loop.move(2.1)
        leader.log.is_applying_at_once = True
        leader.log.apply_next()
        leader.loop.run()
        assert leader.answer("r.sub.second", pb.SubscriptionResponse).error == ""
        assert leader.answer("r.unsub.second", pb.SubscriptionResponse).error == ""
        assert leader.store.state.subscriptions == {}
