"""Limits the delivery attempts of the harness's leader, and reads its counts and dead letters."""

import json

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol.dead_letter import DeadLetter
from server.protocol.subjects import Subjects
from tests.support.leader.harness import CLUSTER_ID

NEVER_NS = 10**18

KINDS = pytest.mark.parametrize("group", ["", "g"])


def limits(max_deliveries=3, dead_letters="dead.{channel}", **others):
    """Return store limits that set `max_deliveries` and the dead-letter channel for channel foo."""
    policy = ChannelLimits(max_deliveries=max_deliveries, dead_letters=dead_letters)
    return StoreLimits(channels={"foo": policy}, **others)


def letters(leader, name="dead.foo"):
    """Return the origin and the data of each message in a dead-letter channel."""
    if name not in leader.store.state.channels:
        return []
    client = leader.client(f"reader-{leader.loop.now_ns}")
    client.subscribe(name, "reader", max_in_flight=100_000)
    found = [(DeadLetter.decode(one.reply), one.data) for one in leader.received("reader")]
    client.close()
    return found


def request(leader, action, sequence=1, **fields):
    """Send a request of client "me" about a message of channel foo, and check that it succeeds."""
    payload = json.dumps({"action": action, "client": "me", "channel": "foo", "sequence": sequence, **fields})
    leader.feed(leader.message(Subjects(CLUSTER_ID).ping, payload.encode(), "reply"))
    assert [json.loads(frame.payload) for frame in leader.take("reply")] == [{"ok": True}]


def given_up(leader):
    return [letter.sequence for letter, _ in letters(leader)]


def attempts(leader, seq):
    state = leader.store.state
    (record,) = state.groups.values() or state.subscriptions.values()
    return record.tallies.at(seq) // 4
