"""Counting the messages that a removal would take from each consumer."""

import pytest

from server.config.models.model import StoreLimits
from server.extensions.backlog import LISTED_MAX, NAME_MAX_CHARS
from tests.support.leader.data_requests import ask
from tests.support.leader.harness import leading


def backlog(leader, to):
    found = ask(leader, "read.channels.backlog", channel="foo", to=to)
    return found["consumers"], [tuple(one.values()) for one in found["largest"]]


@pytest.mark.spec("O947")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize(("durable", "state"), [("", "online"), ("d", "online"), ("d", "offline")])
def test_pending_and_unsent_messages_within_the_removal_are_counted(group, durable, state):
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        me.publish("foo", 600)
        subscription = me.subscribe("foo", "inbox", durable=durable, group=group, max_in_flight=300)
        acked = (1, 2, 5, 255, 256, 290)
        me.ack(subscription, *acked)
        leader.loop.move(1)
        if state == "offline":
            me.end("subclose", "foo", "inbox")
        for first in (1, 5, 257, 400):
            ask(leader, "change.channels.purge", channel="foo", id=leader.channel("foo").channel_id, first=first)
            for to in (0, 2, 3, 5, 256, 300, 301, 310, 600, 999):
                count = len(set(range(first, min(to, 600) + 1)) - set(acked))
                expected = [(durable, "" if group else "me", group, state, count)] if count else []
                assert backlog(leader, to) == (len(expected), expected), (first, to)


@pytest.mark.spec("O947")
def test_reply_has_only_the_largest_backlogs_and_truncates_names():
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        me.publish("foo", 2)
        for number in range(LISTED_MAX + 5):
            me.ack(me.subscribe("foo", f"inbox{number}"), 1)
        leader.client("c" * 500).subscribe("foo", "last")
        leader.loop.move(1)
        consumers, largest = backlog(leader, 2)
    assert (consumers, len(largest)) == (LISTED_MAX + 6, LISTED_MAX)
    assert largest[0] == ("", "c" * NAME_MAX_CHARS, "", "online", 2)


@pytest.mark.spec("O947")
@pytest.mark.parametrize("keep_for", [(), ("billing",)])
def test_work_queue_names_the_durable_that_it_keeps_jobs_for(keep_for):
    with leading(allow_data_requests=True, limits=StoreLimits(remove_acked=True, keep_for=keep_for)) as leader:
        leader.client().publish("foo", 5)
        assert backlog(leader, 3) == (1, [("".join(keep_for), "", "", "awaited", 3)])
