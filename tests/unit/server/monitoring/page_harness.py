"""Queries the streaming endpoints for a state that was built by applying entries."""

import json
from array import array
from datetime import timedelta, timezone

from server.broker import pauses
from server.config.models.model import Options
from server.monitoring.console.statistics import RateHistory
from server.monitoring.endpoints.streaming import StreamingEndpoints
from server.monitoring.status.view import StatusView
from store.entries.operations import (
    CloseClient,
    CreateChannel,
    Expire,
    GroupProgress,
    InitCluster,
    Limits,
    Progress,
    SetExtensionState,
)
from store.machine.state import Channel, State
from tests.support.monitoring.source import MonitoringSource
from tests.unit.store.builders import Machine, connect, messages, subscribe

ZONE = timezone(timedelta(hours=2))
DESCRIPTORS = (41, 1024)
OVERHEAD = Limits(0, 0, 40)

ORDERS, INVOICES, AUDIT, EXPIRED = range(1, 5)
"""Channels of `busy`."""


def pages(source: MonitoringSource, descriptors: tuple[int, int] = DESCRIPTORS) -> StreamingEndpoints:
    """Return the endpoints, with the clock near noon in a time zone other than UTC."""
    return StreamingEndpoints(
        source,
        lambda: descriptors,
        ZONE,
        status=StatusView(source, int),
        history=RateHistory(source, int),
    )


def source_of(state: State | None, **options: object) -> MonitoringSource:
    """Return a monitoring source for a node with this state and its options."""
    return MonitoringSource(state, Options(cluster_id="orders", **options))


def text_of(source: MonitoringSource, path: str, query: str = "") -> str:
    """Return the body of a successful response."""
    answer = pages(source).respond(f"/streaming/{path}", query)
    assert answer is not None
    assert answer.status == 200
    return "".join(answer.body)


def page(source: MonitoringSource, path: str, query: str = "") -> dict:
    """Return the response as a JSON document, failing on duplicate keys."""
    return json.loads(text_of(source, path, query), object_pairs_hook=unique)


def refused(source: MonitoringSource, path: str, query: str = "") -> tuple[int, str, str]:
    """Return the status, content type and body of an error response."""
    answer = pages(source).respond(f"/streaming/{path}", query)
    assert answer is not None
    return answer.status, answer.content_type, "".join(answer.body)


def unique(pairs: list[tuple[str, object]]) -> dict:
    """Build a JSON object, failing on duplicate keys."""
    found = dict(pairs)
    assert len(found) == len(pairs)
    return found


def group_progress(group_id: int, last_sent: int, slots: str = "", *, acked: tuple[int, ...] = (), first: int = 1):
    """Build a queue group's progress. `slots` has one digit per sequence from `first` on, and 0 means acked."""
    return GroupProgress(group_id, last_sent, 0, acked, (), first, array("H", map(int, slots)).tobytes())


def busy() -> Machine:
    """Create four channels, two connected clients, and every kind of subscription.

    `orders` has 10 messages, a plain subscription (ID 1, with 7 sent and 4 of them pending), an offline durable (2), an
    online durable (3), the queue group `workers` with two members (4, 5), and the durable queue group `d:paid` with one
    member (6).

    `invoices` has 5 messages, of which 2 have expired, and the durable queue group `d:late` without members (7).
    `audit` never had a message. All 3 messages of `expired` have been removed.
    """
    machine = Machine(
        InitCluster("orders", "token"),
        CreateChannel(ORDERS, "orders", OVERHEAD),
        CreateChannel(INVOICES, "invoices", OVERHEAD),
        CreateChannel(AUDIT, "audit", OVERHEAD),
        CreateChannel(EXPIRED, "expired", OVERHEAD),
        connect("shop"),
        connect("billing"),
        connect("gone"),
    )
    machine.publish(ORDERS, messages(1, 10))
    machine.publish(INVOICES, messages(1, 5))
    machine.publish(EXPIRED, messages(1, 3))
    results = machine.apply(
        Expire(INVOICES, 3),
        Expire(EXPIRED, 4),
        subscribe(1, client_id="shop", inbox="in.1"),
        subscribe(2, client_id="gone", durable="d", inbox="in.2"),
        subscribe(3, client_id="billing", durable="d", inbox="in.3", last_sent=10),
        subscribe(4, client_id="shop", queue_group="workers", inbox="in.4"),
        subscribe(5, client_id="billing", queue_group="workers", inbox="in.5"),
        subscribe(6, client_id="shop", queue_group="paid", durable="d", inbox="in.6"),
        subscribe(7, client_id="gone", channel_id=INVOICES, queue_group="late", durable="d", inbox="in.7"),
        Progress(1, 7, 1, ((3, 3), (6, 6))),
        Progress(2, 2, 0, ()),
        group_progress(4, 6, "121011"),
        group_progress(6, 10, "1111111111"),
        group_progress(7, 5, "11011"),
        CloseClient("gone"),
    )
    assert results == [None] * len(results)
    return machine


def with_a_pause(machine: Machine) -> Machine:
    """Pause the queue group `d:late` of `busy`."""
    machine.apply(SetExtensionState(INVOICES, pauses.PAUSED_KEY, pauses.encode(["d:late"])))
    return machine


def odd() -> Machine:
    """Create a state whose names and client ID contain every character that JSON or HTML must escape."""
    names = ('<b>&"\\', "caf\u00e9 \u2028\u2029", "\x00\n\t\x7f", "\U0001f600")
    machine = Machine(
        *(CreateChannel(number, name, OVERHEAD) for number, name in enumerate(names, 1)), connect("<'me'>&")
    )
    machine.apply(
        *(
            subscribe(number, channel_id=number, client_id="<'me'>&", durable=name, queue_group=name[::-1], inbox=name)
            for number, name in enumerate(names, 1)
        )
    )
    return machine


def crowded(count: int) -> State:
    """Create `count` channels, each with two messages of 100 bytes in total and 40 bytes of overhead each."""
    state = State()
    for number in range(1, count + 1):
        name = f"c{number}"
        channel = Channel(number, name, Limits(0, 0, 40), first_seq=4, last_seq=5, total_bytes=100)
        state.channels[name] = state.channels_by_id[number] = channel
    return state
