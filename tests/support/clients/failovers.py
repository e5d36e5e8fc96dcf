"""Keeps a client library under load while the leader is killed, and records what it observes."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.checkers.history import History, Outcome, check
from tests.support.clients.builds import ClientProgram
from tests.support.clients.worker import ClientWorker, Event, data_of
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes

ACKS_BETWEEN_KILLS = 200
LOAD_MAX = 1_000_000
LOAD_WINDOW = 32
GROUP = "workers"


def kill_leader(nodes: ThreeNodes) -> None:
    """Kill the leader with SIGKILL, wait for a new leader, and restart the killed node."""
    old = nodes.wait_leader()
    old.kill()
    nodes.wait_leader(other_than=old)
    old.spawn()


def unflagged_twice(events: list[Event]) -> list[object]:
    """Return the sequences that were delivered again without the redelivered flag."""
    seen: set[object] = set()
    wrong = []
    for event in events:
        if event["sequence"] in seen and not event["redelivered"]:
            wrong.append(event["sequence"])
        seen.add(event["sequence"])
    return wrong


@contextmanager
def loaded(program: ClientProgram, nodes: ThreeNodes, name: str) -> Iterator[ClientWorker]:
    """Keep a client publishing and subscribing for the duration of the block.

    On exit, check that every acked message was delivered in order and that duplicates were flagged.
    """
    with ClientWorker(program, name) as client:
        client.connect(nodes.url, name, CLUSTER_ID)
        client.subscribe("plain", name, "first")
        client.subscribe("durable", name, "first", durable="d")
        client.subscribe("member", name, "first", durable="d", group=GROUP)
        client.send("load", name, "d", LOAD_MAX, LOAD_WINDOW)
        client.wait_acked(ACKS_BETWEEN_KILLS)
        yield client
        client.wait_acked(len(client.acked) + ACKS_BETWEEN_KILLS)
        client.send("stop")
        client.wait(lambda event: event["event"] == "load_done", "end of the load", timeout_s=60)
        for subscription in ("plain", "durable", "member"):
            client.wait_until(
                lambda one=subscription: client.acked <= set(data_of(client.messages(one))),  # type: ignore[misc]
                f"every acked message for {subscription}",
            )
            assert unflagged_twice(client.messages(subscription)) == []
        history = history_of(client, name)
        history.invoke("end", name, "end", time.monotonic_ns())
        assert client.publish(name, "end") == ""
        history.returned("end", Outcome.OK, time.monotonic_ns())
        client.subscribe("reader", name, "first")
        client.wait(lambda event: event.get("name") == "reader" and event.get("data") == "end", "last message")
        read = [(int(str(event["sequence"])), str(event["data"])) for event in client.messages("reader")]
        assert [event for event in client.events if event["event"] in ("reconnected", "error", "lost")] == []
        client.call("closed", "close")
    assert check(history, {name: read}) == []


def history_of(client: ClientWorker, channel: str) -> History:
    """Return the load's publishes, each with its own worker name, because a library may reorder them."""
    history = History()
    for event in client.events:
        received_ns = int(str(event["received_ns"]))
        unique_id = str(event.get("data"))
        if event["event"] == "invoke":
            history.invoke(unique_id, channel, unique_id, received_ns)
        elif event["event"] == "ack" and event["error"] == "":
            history.returned(unique_id, Outcome.OK, received_ns)
    return history
