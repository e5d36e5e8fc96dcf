"""Redelivery to a queue group whose paced client has just caught up."""

import pytest

from server.broker.delivery.clients.pacing import LIMIT_MIN_BYTES
from server.broker.delivery.clients.probes import PROBE, Probes
from tests.support.leader.harness import leading


@pytest.mark.spec("B465")
def test_due_message_is_redelivered_if_the_queue_group_runs_before_it_is_notified(monkeypatch):
    """The end of a congestion reaches the dispatchers in a later loop iteration."""
    handle = Probes.handle
    monkeypatch.setattr(Probes, "handle", lambda *_, **__: None)  # the client is slow to answer
    with leading(pacing="always") as leader:
        me = leader.client()
        me.subscribe("foo", "in", group="g", ack_wait_s=1)
        me.publish("foo", data=bytes(LIMIT_MIN_BYTES))
        leader.loop.move(1.1)
        assert leader.seqs("in") == [1]

        (group,) = leader.leadership.components.delivery.dispatchers.values()
        (contact,) = (member.contact for member in group.subscribers.values())
        group.context.scheduler.wake(group)
        handle(group.context.probes, PROBE + b"%d-%d" % (contact.number, contact.probe.serial), is_no_responders=False)
        leader.loop.run()
        assert leader.seqs("in") == ["1r1"]
