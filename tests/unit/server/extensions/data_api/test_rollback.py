"""The rollback of a moved durable on a server that no longer has any mirror or source."""

import pytest

from store.entries.operations import MarkDurable, MoveMark
from tests.support.leader.data_requests import ask, refusal
from tests.support.leader.harness import leading

BACK = "change.jetstream.back"


@pytest.mark.spec("O749")
@pytest.mark.parametrize("is_purged", [False, True])
def test_rollback_needs_force_only_if_the_channel_has_removed_messages(is_purged: bool) -> None:
    with leading(allow_data_requests=True) as leader:
        client = leader.client()
        client.publish("foo", 3)
        client.subscribe("foo", "in", durable="d")
        client.close()
        durable = leader.store.state.subscriptions[1]
        mark = MoveMark("foo", "d", stream_seq=1, offset=0, stream_time_ns=0, accepted_to=0, keeps_jobs=False)
        leader.leadership.components.batches.add(MarkDurable(1, durable.offline_since_ns, mark, 0))
        leader.loop.move(1)
        assert durable.moved == mark

        if is_purged:
            ask(leader, "change.channels.purge", channel="foo", id=1, first=3)
            assert "no JetStream mirror or source is configured" in refusal(leader, BACK, channel="foo", id=1)
        result = ask(leader, BACK, channel="foo", id=1, force=is_purged)
        assert (result["next"], result.get("may_lose")) == ((3, 2) if is_purged else (1, None))
        assert durable.moved is None
