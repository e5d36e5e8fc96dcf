"""What a pause does to deliveries, attempts and inactive channels, in simulated time."""

import json

import pytest

from server.broker.pauses import PAUSED_KEY
from server.config.models.model import StoreLimits
from server.protocol.subjects import Subjects
from tests.support.leader.data_requests import answers, ask, send
from tests.support.leader.delivery_attempts import KINDS, NEVER_NS, attempts, given_up, limits, request
from tests.support.leader.harness import CLUSTER_ID, leading

VERB = "change.durables.pause"
S = 10**9


@pytest.fixture
def leader():
    """Yield a leader on which the first failed attempt makes a dead letter."""
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        yield leader


def pause(leader, group="", *, paused=True):
    ask(leader, VERB, channel="foo", service=f"d:{group}" if group else "d", paused=paused)


def resume(leader, group=""):
    pause(leader, group, paused=False)


def start_worker(leader, group, count=1):
    """Return a client, and its durable with an ack wait of 10 s, which holds `count` messages."""
    me = leader.client()
    sub = me.subscribe("foo", "in", group=group, durable="d", ack_wait_s=10)
    me.publish("foo", count)
    assert len(leader.seqs("in")) == count
    leader.loop.move(0.1)
    return me, sub


def fail_over(leader):
    leader.loop.move(0.1)
    leader.crash()
    leader.restart()


def sequences(leader, inbox="in"):
    return [message.sequence for message in leader.received(inbox)]


@pytest.mark.spec("B500")
@KINDS
def test_paused_durable_receives_nothing_and_its_acks_count(leader, group):
    leader.client("audit").subscribe("foo", "before", ack_wait_s=600)  # its read is shared with those that follow
    me, sub = start_worker(leader, group, 3)
    me.subscribe("foo", "after", durable="other", ack_wait_s=600)
    pause(leader, group)
    me.ack(sub, 2)
    me.publish("foo", 2)
    leader.loop.move(100)
    assert sequences(leader) == []
    assert sequences(leader, "before")[-2:] == sequences(leader, "after")[-2:] == [4, 5]

    resume(leader, group)
    assert leader.seqs("in") == ["1r1", "3r1", 4, 5]
    assert given_up(leader) == []


@pytest.mark.spec("B500")
@KINDS
@pytest.mark.parametrize("event", ["failover", "subclose", "unsub", "delete", "reset"])
def test_pause_belongs_to_the_name(leader, group, event):
    me, _ = start_worker(leader, group, 0)
    pause(leader, group)
    if event == "failover":
        fail_over(leader)
    else:
        me.end("unsub" if event == "unsub" else "subclose", "foo", "in")
    if event == "delete":
        ask(leader, "change.channels.delete", channel="foo", id=1)
    if event == "reset":
        (durable,) = ask(leader, "read.durables", channel="foo", durable="d")
        ask(leader, "change.durables.close_and_reset", channel="foo", id=durable["id"], next=1)

    leader.client("new").subscribe("foo", "new", group=group, durable="d")
    me.publish("foo")
    leader.loop.move(5)
    assert sequences(leader) + sequences(leader, "new") == []
    resume(leader, group)
    assert set(sequences(leader) + sequences(leader, "new")) == {1}
    assert leader.channel("foo").extension_state[PAUSED_KEY] == b"[]"


@pytest.mark.spec("B501")
@KINDS
@pytest.mark.parametrize(
    "events",
    [
        "wait resume",
        "resume",
        "nak wait resume",
        "resume nak",
        "failover wait resume",
        "failover nak wait resume",
        "failover resume nak",
        "nak failover resume",
        "resume failover",
        "resume failover nak",
    ],
)
def test_delivery_from_before_the_resume_is_not_an_attempt(leader, group, events):
    actions = {
        "wait": lambda: leader.loop.move(100),
        "resume": lambda: resume(leader, group),
        "nak": lambda: request(leader, "nak"),
        "failover": lambda: fail_over(leader),
    }
    start_worker(leader, group)
    pause(leader, group)
    for event in events.split():
        actions[event]()

    leader.loop.move(9.95)
    assert sequences(leader) == [1]
    assert (attempts(leader, 1), given_up(leader)) == (0, [])

    # That redelivery is an ordinary attempt.
    leader.loop.move(12)
    assert given_up(leader) == [1]


@pytest.mark.spec("B501", "B458")
@KINDS
def test_naks_during_the_pause_do_not_count_against_messages_that_wait_behind_a_slow_one(leader, group):
    start_worker(leader, group, 4)
    pause(leader, group)
    for seq in range(1, 5):
        request(leader, "nak", seq)
    resume(leader, group)

    leader.loop.move(12)  # the handler is still busy with the first message
    assert given_up(leader) == [1]


@pytest.mark.spec("B501")
def test_nak_is_not_an_attempt_if_max_deliveries_is_set_during_the_pause():
    with leading(hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        start_worker(leader, "")
        pause(leader)
        leader.leadership.adopt_limits(limits(1))
        leader.loop.move(1)
        request(leader, "nak")
        resume(leader)
        assert (sequences(leader), given_up(leader)) == ([1], [])


@pytest.mark.spec("B463", "B501")
@KINDS
def test_term_of_a_delivery_from_before_the_resume_makes_a_valid_dead_letter(leader, group):
    start_worker(leader, group)
    pause(leader, group)
    resume(leader, group)
    request(leader, "term")
    assert given_up(leader) == [1]


@pytest.mark.spec("B502")
def test_term_is_refused_during_the_pause(leader):
    start_worker(leader, "")
    pause(leader)
    payload = json.dumps({"action": "term", "client": "me", "channel": "foo", "sequence": 1})
    leader.feed(leader.message(Subjects(CLUSTER_ID).ping, payload.encode(), "reply"))
    (reply,) = leader.take("reply")
    assert "the durable is paused" in json.loads(reply.payload)["error"]
    resume(leader)
    assert given_up(leader) == []


@pytest.mark.spec("B502")
def test_pause_ends_a_trial_that_holds_up_the_other_channels_of_its_client():
    settings = StoreLimits(max_deliveries=1, dead_letters="dead")
    with leading(limits=settings, hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        me, _ = start_worker(leader, "")
        me.subscribe("bar", "other")
        me.end("subclose", "foo", "in")  # this makes the only pending message a suspect
        me.subscribe("foo", "in", durable="d", ack_wait_s=10)
        leader.loop.move(2)
        me.publish("bar")
        assert (sequences(leader), sequences(leader, "other")) == ([1], [])

        pause(leader)
        assert sequences(leader, "other") == [1]

        # Outside a pause, the end of the subscription would be the trial's verdict.
        me.close()
        leader.client().subscribe("foo", "in", durable="d", ack_wait_s=10)
        resume(leader)
        leader.loop.move(2)
        assert sequences(leader) == [1]
        assert "dead" not in leader.store.state.channels


@pytest.mark.spec("B500", "B481")
def test_active_queue_member_receives_the_overdue_messages_first():
    with leading(limits=limits(3, single_active=True), hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        me, _ = start_worker(leader, "g", 2)
        leader.client("standby").subscribe("foo", "standby", group="g", durable="d", ack_wait_s=10)
        pause(leader, "g")
        me.publish("foo", 2)
        leader.loop.move(100)
        resume(leader, "g")
        leader.loop.move(1)
        assert sorted([sequences(leader), sequences(leader, "standby")]) == [[], [1, 2, 3, 4]]


@pytest.mark.spec("B500", "O856")
@KINDS
def test_operator_can_skip_a_message_during_the_pause(leader, group):
    start_worker(leader, group, 2)
    pause(leader, group)
    (durable,) = ask(leader, "read.durables", channel="foo", durable="d")
    ask(leader, "change.messages.skip", channel="foo", consumer=durable["id"], sequence=1)
    leader.loop.move(100)
    assert sequences(leader) == []
    resume(leader, group)
    assert sequences(leader) == [2]


# ---- max_inactivity


@pytest.fixture
def idling():
    """Yield a leader that deletes channels after 10 s of inactivity, and whose durable has just gone offline."""
    settings = StoreLimits(max_inactivity_ns=10 * S)
    with leading(limits=settings, hb_interval_ns=NEVER_NS, allow_data_requests=True) as leader:
        me, _ = start_worker(leader, "")
        me.close()
        yield leader


@pytest.mark.spec("B503")
@pytest.mark.parametrize("has_failover", [False, True])
def test_inactive_channel_stays_until_max_inactivity_after_the_resume(idling, has_failover):
    pause(idling)
    if has_failover:
        fail_over(idling)
    idling.loop.move(99)
    resume(idling)
    idling.loop.move(9)
    assert "foo" in idling.store.state.channels
    idling.loop.move(2)
    assert "foo" not in idling.store.state.channels


@pytest.mark.spec("B503")
def test_pause_that_is_not_committed_yet_keeps_the_channel(idling):
    idling.loop.move(9)
    idling.log.is_applying_at_once = False
    send(idling, VERB, channel="foo", service="d", paused=True)
    idling.loop.move(3)
    idling.log.is_applying_at_once = True
    idling.log.apply_next()
    idling.loop.move(1)
    assert answers(idling) == [{"result": {"is_changed": True}}]
    assert "foo" in idling.store.state.channels
