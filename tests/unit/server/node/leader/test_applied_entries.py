"""What is sent, and when, if the delivery of a log entry takes several loop iterations."""

import pytest

from tests.support.leader.harness import leading

INBOXES = [f"in{number}" for number in range(5)]


@pytest.fixture
def busy(monkeypatch):
    """A leader that delivers a message to one subscription per loop iteration, and its client."""
    with leading() as leader:
        me = leader.client()
        for inbox in INBOXES:
            me.subscribe("foo", inbox)
        monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
        monkeypatch.setattr("server.broker.delivery.fan_out.DELIVERIES_MAX", 0)
        yield leader, me


def interrupted(leader, me):
    """Apply two entries, stop in the middle of delivering the first, and return the inboxes served so far."""
    for guid in ("g1", "g2"):
        leader.feed(me.publish_bytes("foo", guid=guid), runs=False)
        while not leader.log.proposed:
            leader.loop.turn()
        leader.loop.turn()
    served = [frame.subject for frame in leader.take()]
    assert 0 < len(served) < len(INBOXES)
    assert leader.leadership.components.scheduler.has_jobs
    return served


@pytest.mark.spec("B212")
def test_pub_acks_of_an_entry_follow_its_last_delivery(busy):
    leader, me = busy
    served = interrupted(leader, me)
    leader.loop.run()
    subjects = served + [frame.subject for frame in leader.take()]
    assert subjects.count("acks") == 2
    first = subjects.index("acks")
    assert set(subjects[:first]) == set(INBOXES)
    assert sorted(subjects) == sorted([*INBOXES, *INBOXES, "acks", "acks"])


@pytest.mark.spec("B211", "B395")
def test_losing_leadership_during_delivery_acks_committed_messages_and_stops_delivering(busy):
    leader, me = busy
    interrupted(leader, me)
    leader.lose()
    assert [(ack.guid, ack.error) for ack in leader.pub_acks()] == [("g1", ""), ("g2", "")]
    leader.loop.run()
    assert leader.take() == []


@pytest.mark.spec("O234")
def test_the_next_leader_continues_a_delivery_that_a_stop_interrupted(busy):
    leader, me = busy
    served = interrupted(leader, me)
    leader.stop()
    frames = leader.take()
    assert [frame.subject for frame in frames].count("acks") == 2
    served += [frame.subject for frame in frames if frame.subject in INBOXES]
    leader.restart()
    leader.loop.run()
    again = [frame.subject for frame in leader.take() if frame.subject in INBOXES]
    assert sorted(served + again) == sorted(INBOXES * 2)


def test_proposals_wait_while_applied_entries_are_still_being_delivered(busy, monkeypatch):
    """Without this backpressure, the messages of further entries would accumulate in memory."""
    monkeypatch.setattr("server.node.leader.proposer.BEHIND_MAX", 1)
    leader, me = busy
    interrupted(leader, me)
    leader.feed(me.publish_bytes("foo", guid="g3"), runs=False)
    assert leader.log.proposed == []
    leader.loop.run()
    assert [ack.guid for ack in leader.pub_acks()] == ["g1", "g2", "g3"]
