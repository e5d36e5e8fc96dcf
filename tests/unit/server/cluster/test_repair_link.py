"""Fetching messages from other members (O911)."""

from types import SimpleNamespace

import pytest

from server.cluster import repair_link
from server.cluster.repair_link import RepairLink, is_block_of
from server.cluster.subjects import RaftSubjects
from store.entries import block, message
from tests.unit.store.builders import SETUP, fill, log_entry, messages, opened


class Bus:
    subjects = RaftSubjects("test")
    connection = SimpleNamespace(max_payload=100)

    def __init__(self):
        self.handlers = {}
        self.listen = self.handlers.__setitem__

    def publish(self, subject, payload):
        assert len(payload) <= self.connection.max_payload
        self.handlers[subject](payload, b"")

    def join(self, name, store, *, secret=b"s", genesis=b"g", members="ab", is_diverged=False):
        raft = SimpleNamespace(
            member=SimpleNamespace(node_id=name),
            configuration=SimpleNamespace(genesis=genesis),
            statistics=lambda: SimpleNamespace(members=members, is_diverged=is_diverged),
        )
        return RepairLink(self, raft, secret, store, str)


@pytest.mark.spec("O911")
@pytest.mark.asyncio
@pytest.mark.parametrize("other", [{}, {"secret": b"x"}, {"genesis": b"x"}, {"members": "b"}, {"is_diverged": True}])
async def test_only_members_with_one_history_and_secret_exchange_messages(other, monkeypatch):
    """The block arrives in chunks that fit in max_payload."""
    monkeypatch.setattr(repair_link, "TIMEOUT_S", 0)  # the bus delivers at once
    with opened(None) as (store, _):
        store.apply([log_entry(1, SETUP)])
        fill(store, 20)
        bus = Bus()
        link = bus.join("a", None)
        bus.join("b", store, **other)
        assert await link.fetch(1, 3, 15) == (b"" if other else block.encode(messages(3, 8)))
        assert await link.fetch(1, 21, 22) == await link.fetch(2, 1, 1) == b""
        assert bool(await link.request_scrub("b")) == bool(other)
        store.remove_before(store.state.channels["foo"], 7)
        assert await link.fetch(1, 3, 15) == (b"" if other else 7)


def test_only_the_requested_messages_or_placeholders_are_accepted():
    good, lost = messages(3, 2), [message.lost(1)]
    candidates = [good, lost, good[::-1], good[1:], messages(3, 3), lost * 3, lost + good[1:]]
    assert [one for one in candidates if is_block_of(block.encode(one), 3, 4)] == [good, lost]
    assert not is_block_of(block.encode(good)[:-1] + b"\0", 3, 4)
