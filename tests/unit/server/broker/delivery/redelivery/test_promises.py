"""A job in progress ends when its holder leaves, whenever the leader crashes. The tests use simulated time."""

import pytest

from server.config.models.model import StoreLimits
from tests.support.leader.delivery_attempts import KINDS, NEVER_NS, request
from tests.support.leader.harness import leading


@pytest.fixture
def leader():
    with leading(hb_interval_ns=NEVER_NS) as leader:
        yield leader


def start_job(leader, group):
    """Return a client whose durable, with inbox "old", has a message in progress."""
    me = leader.client()
    me.subscribe("foo", "old", group=group, durable="d", ack_wait_s=2)
    me.publish("foo")
    request(leader, "in_progress")
    return me


def crash_and_restart(leader):
    leader.crash()
    leader.nats.is_writable = True
    leader.restart()


def assert_redelivered_after(leader, seconds, inbox):
    """Check the time of the first redelivery. The restart has already taken a quarter of a second (B146)."""
    leader.loop.move(seconds - 0.3)
    assert leader.seqs(inbox) == []
    leader.loop.move(0.3)
    assert leader.seqs(inbox) == ["1r1"]


@pytest.mark.spec("B464", "B363")
@KINDS
def test_closing_a_durable_cancels_its_in_progress_extension_even_if_the_leader_crashes_after_the_resume(leader, group):
    """After a crash, a message reported as in progress would get `hb_timeout` on top of its ack wait."""
    me = start_job(leader, group)
    me.end("subclose", "foo", "old")
    leader.nats.is_writable = False
    me.subscribe("foo", "new", group=group, durable="d", ack_wait_s=2)
    crash_and_restart(leader)
    assert_redelivered_after(leader, 2, "new")


@pytest.mark.spec("B464", "B363")
def test_closing_a_queue_member_cancels_its_in_progress_extension_even_if_the_leader_then_crashes(leader):
    me = start_job(leader, "g")
    leader.client("you").subscribe("foo", "new", group="g", durable="d", ack_wait_s=2)
    leader.nats.is_writable = False
    me.end("subclose", "foo", "old")
    crash_and_restart(leader)
    assert_redelivered_after(leader, 2, "new")


@pytest.mark.spec("B464")
@KINDS
def test_in_progress_request_of_a_resumed_durable_extends_the_ack_wait_after_a_crash(leader, group):
    """The request precedes the redelivery. The new leader adds `hb_timeout` (10 s) to the ack wait."""
    me = start_job(leader, group)
    me.end("subclose", "foo", "old")
    leader.nats.is_writable = False
    me.subscribe("foo", "new", group=group, durable="d", ack_wait_s=2)
    request(leader, "in_progress")
    crash_and_restart(leader)
    assert_redelivered_after(leader, 10 + 2, "new")


@pytest.mark.spec("B275", "B464")
@KINDS
def test_message_in_progress_when_its_durable_closes_is_redelivered_without_a_backoff(group):
    with leading(limits=StoreLimits(redelivery_backoff_ns=(600 * 10**9,)), hb_interval_ns=NEVER_NS) as leader:
        me = start_job(leader, group)
        me.end("subclose", "foo", "old")
        me.subscribe("foo", "new", group=group, durable="d", ack_wait_s=2)
        leader.loop.move(2.1)
        assert leader.seqs("new") == ["1r1", "1r2"]
