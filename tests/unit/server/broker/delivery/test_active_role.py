"""The role of the active queue member, during reloads and outages."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from server.config.models.model import StoreLimits
from tests.support.leader.harness import leading


@contextmanager
def two_members(limits, **options):
    """Yield a leader, and the clients and subscriptions of the members "a" and "b"."""
    with leading(limits=limits, hb_interval_ns=10**15) as leader:
        clients = [leader.client(name) for name in "ab"]
        yield leader, clients, [one.subscribe("foo", one.client_id, group="g", **options) for one in clients]


def reload(leader, *, single_active):
    leader.leadership.adopt_limits(leader.options.limits.model_copy(update={"single_active": single_active}))


@pytest.mark.spec("B481")
def test_an_unreachable_next_active_member_gets_the_pending_messages_first_when_it_returns():
    with leading(limits=StoreLimits(single_active=True), hb_interval_ns=10**15) as leader:
        first, publisher = leader.client("a"), leader.client("publisher")
        first.subscribe("foo", "a", group="g", max_in_flight=600)
        leader.client("b").subscribe("foo", "b", group="g", max_in_flight=1000)
        publisher.publish("foo", 600)
        leader.loop.move(1)
        leader.absent |= {"b", "hb.b"}
        first.close()
        leader.loop.move(3)
        publisher.publish("foo", 2)
        leader.take("b")
        leader.absent.clear()
        leader.loop.move(3)
        assert [int(str(one).partition("r")[0]) for one in leader.seqs("b")] == list(range(1, 603))


@pytest.mark.spec("B482")
def test_messages_are_redelivered_if_a_reload_disables_single_active_during_a_failover():
    """With `single_active`, one queue member gets all messages. Here both members have stopped responding."""
    with two_members(StoreLimits(single_active=True, max_deliveries=5), ack_wait_s=2) as (leader, clients, _):
        (dispatcher,) = leader.leadership.components.delivery.dispatchers.values()
        leader.silent |= {"hb.a", "hb.b"}
        clients[0].publish("foo")
        leader.loop.move(12)
        assert (dispatcher.role.active, leader.seqs("a")) == (None, [1])
        reload(leader, single_active=False)
        leader.silent.clear()
        leader.loop.move(3)
        assert "1r1" in leader.seqs("a") + leader.seqs("b")


@pytest.mark.spec("B483")
def test_standby_queue_member_gets_nothing_right_after_a_reload_enables_single_active_again():
    """With `single_active`, one queue member gets all messages and the others are standbys.

    The server remembers the active member while the option is off, so no message reaches a standby while a new one is
    being chosen.
    """
    with two_members(StoreLimits(single_active=True), max_in_flight=1) as (leader, (a, b), members):
        reload(leader, single_active=False)
        leader.loop.move(1)
        a.publish("foo", 6)
        assert (leader.seqs("a"), leader.seqs("b")) == ([1], [2])
        (dispatcher,) = leader.leadership.components.delivery.dispatchers.values()
        leader.parser.feed(a.ack_bytes(members[0], 1) + b.ack_bytes(members[1], 2), leader.wall_ns())
        list(dispatcher.adopt_limits(replace(dispatcher.limits, single_active=True)))
        dispatcher.serve()  # in the same loop iteration
        leader.leadership.finish_iteration()
        leader.loop.move(1)
        assert (leader.seqs("a"), leader.seqs("b")) == ([3], [])


@pytest.mark.spec("B480")
def test_first_queue_member_stays_active_through_a_crash_although_the_write_buffer_was_full():
    """The choice of the active member must be stored even while nothing can be sent to NATS.

    The first member ignores heartbeats, so a leader that chose again would prefer the second.
    """
    with leading(limits=StoreLimits(single_active=True), hb_interval_ns=10**15) as leader:
        leader.nats.is_writable = False
        for name in "ab":
            leader.client(name).subscribe("foo", name, group="g")
        leader.silent.add("hb.a")
        leader.crash()
        leader.nats.is_writable = True
        leader.restart()
        leader.client("publisher").publish("foo")
        assert leader.seqs("a") == [1]


@pytest.mark.spec("B482")
def test_unresponsive_active_queue_member_is_replaced_after_its_ack_wait_despite_a_longer_backoff():
    limits = StoreLimits(single_active=True, redelivery_backoff_ns=(60 * 10**9,))
    with two_members(limits, ack_wait_s=1) as (leader, clients, _):
        clients[0].publish("foo")
        leader.loop.move(2.5)
        clients[0].publish("foo")
        assert (leader.seqs("a"), leader.seqs("b")) == ([1, 2], ["1r1"])
