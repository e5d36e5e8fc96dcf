from types import SimpleNamespace
from typing import Any

import pytest

from server.broker.channels import Feed
from server.broker.source_refusals import refusal_in, source_refusal
from server.protocol.responses import DURABLES_MOVED, FULL_CHANNEL, PUBLISHERS_MOVED, read_only

STRICT = Feed("the entry", "key", refuses_publishes=True)
LENIENT = Feed("the entry", "key")


@pytest.mark.spec("O735", "O1370")
@pytest.mark.parametrize(
    ("is_switched", "feed", "has_moved_durable", "to_client", "to_server"),
    [
        (False, None, True, None, None),
        (False, LENIENT, True, None, None),
        (False, STRICT, False, read_only("the entry"), None),
        (False, STRICT, True, read_only("the entry"), DURABLES_MOVED),
        (True, None, False, PUBLISHERS_MOVED, PUBLISHERS_MOVED),
        (True, STRICT, True, PUBLISHERS_MOVED, PUBLISHERS_MOVED),
    ],
)
def test_clients_and_the_server_get_the_most_specific_refusal(
    is_switched: bool, feed: Feed | None, has_moved_durable: bool, to_client: str | None, to_server: str | None
) -> None:
    durable = SimpleNamespace(moved=object() if has_moved_durable else None)
    state = SimpleNamespace(channels={"foo": object()}, consumers_of=lambda _channel: [durable])
    feeds = {"foo": feed} if feed else {}
    channels: Any = SimpleNamespace(state=state, feeds=feeds, refuses_publishes=lambda _name: is_switched)

    refusals = [source_refusal(channels, "foo", is_client=is_client) for is_client in (True, False)]
    assert [refusal and refusal.text for refusal in refusals] == [to_client, to_server]


def test_a_refusal_is_found_in_the_error_of_another_cluster_group() -> None:
    found = [refusal_in(f'cluster group "us": {text}') for text in (PUBLISHERS_MOVED, DURABLES_MOVED, FULL_CHANNEL)]
    assert [refusal and refusal.moved for refusal in found] == ["publishers", "durables", None]
