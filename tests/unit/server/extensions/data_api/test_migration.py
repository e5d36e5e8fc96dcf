"""The listing of channels, durables and clients for `stan-admin jetstream progress`."""

from types import SimpleNamespace

import pytest

from server.admin.jetstream.progress import read_listing
from server.extensions import migration_listing
from tests.support.leader.data_requests import ask
from tests.support.leader.harness import leading


@pytest.mark.spec("O1350")
@pytest.mark.parametrize("page_max", [1, 2, 3, 500])
def test_pages_have_each_channel_and_durable_once(monkeypatch, page_max):
    monkeypatch.setattr(migration_listing, "PAGE_MAX", page_max)
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        for name in "abc":
            me.publish(name, 2)
        me.subscribe("c", "in1", durable="first")
        me.ack(me.subscribe("a", "in2", durable="plain"), 1)
        me.subscribe("a", "in3")
        me.subscribe("a", "in4", durable="shared", group="g")
        me.subscribe("a", "in5", durable="shared", group="g")
        leader.loop.move(1)  # the ack is committed

        # The leader's loop runs inside `ask`, so this coroutine never suspends, and needs no loop of its own.
        async def request(request):
            return request.parse_result(ask(leader, request.verb, **request.document()))

        with pytest.raises(StopIteration) as stop:
            read_listing(SimpleNamespace(request=request), SimpleNamespace(name="s", group="")).send(None)

    listing = stop.value.value
    assert [(one.name, one.messages) for one in listing.channels] == [("a", 2), ("b", 2), ("c", 2)]
    assert [(one.durable, one.group, one.backlog) for one in listing.durables] == [
        ("plain", "", 1),
        ("shared", "g", 2),
        ("first", "", 2),
    ]
    assert (listing.client_count, listing.clients) == (1, ["me"])
