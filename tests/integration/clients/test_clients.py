"""Runs three unmodified STAN client libraries (Python, Node.js and C) against a real server."""

import time

import pytest

from tests.support.checkers.history import Outcome, check
from tests.support.clients.builds import ClientProgram
from tests.support.clients.failovers import history_of
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.servers.server_process import ServerProcess

ACKS_BEFORE_KILL = 200
ACKS_AFTER_KILL = 200
LOAD_MAX = 200_000
LOAD_WINDOW = 64


@pytest.mark.spec("B98", "B230")
def test_what_is_published_is_received_in_order(client: ClientWorker, names: str) -> None:
    """A subscriber receives each published message once, with sequence numbers that start at 1."""
    client.subscribe("all", names, "first")
    payloads = [f"payload-{number}" for number in range(20)]
    publish_all(client, names, *payloads)
    received = client.wait_messages("all", len(payloads))
    assert data_of(received) == payloads
    assert [event["sequence"] for event in received] == list(range(1, 21))
    assert not any(event["redelivered"] for event in received)


@pytest.mark.spec("B239", "R15")
def test_unsubscribed_subscription_receives_no_more_messages(client: ClientWorker, names: str) -> None:
    """Another subscription of the same client continues to receive messages."""
    client.subscribe("ends", names, "first")
    client.subscribe("stays", names, "first")
    publish_all(client, names, "before")
    client.wait_messages("ends", 1)
    client.call("unsubscribed", "unsubscribe", "ends")
    publish_all(client, names, "after")
    assert data_of(client.wait_messages("stays", 2)) == ["before", "after"]
    assert data_of(client.messages("ends")) == ["before"]


@pytest.mark.spec("B220")
def test_each_start_position_begins_with_the_right_message(client: ClientWorker, names: str) -> None:
    expected = {
        "ago:0": ["later"],
        "new": ["later"],
        "last": ["m3", "later"],
        "first": ["m1", "m2", "m3", "later"],
        "sequence:2": ["m2", "m3", "later"],
        "sequence:9": ["later"],
        "ago:3600": ["m1", "m2", "m3", "later"],
    }
    publish_all(client, names, "m1", "m2", "m3")
    for start in expected:
        client.subscribe(start, names, start)
    publish_all(client, names, "later")
    assert {start: data_of(client.wait_messages(start, len(data))) for start, data in expected.items()} == expected


@pytest.mark.spec("B260")
def test_redeliveries_stop_at_the_ack_and_a_start_time_excludes_older_messages(
    client: ClientWorker, names: str
) -> None:
    """The two checks share a test because the redeliveries age the first message by several seconds.

    A subscription that starts two seconds ago then receives only the second message.
    """
    client.subscribe("manual", names, "first", ack_wait_s=1, manual=True)
    publish_all(client, names, "old")
    received = client.wait_messages("manual", 4)
    assert data_of(received[:4]) == ["old"] * 4
    assert [event["redelivered"] for event in received[:4]] == [False, True, True, True]
    client.call("acked", "ack", "manual", 1)
    publish_all(client, names, "young")
    young = client.wait_messages("manual", len(received) + 2)
    # One ack wait passes between two deliveries of message 2, so message 1 would have arrived if it were unacked.
    assert data_of(young[-2:]) == ["young", "young"]
    assert [event["redelivered"] for event in young[-2:]] == [False, True]
    client.subscribe("recent", names, "ago:2")
    assert data_of(client.wait_messages("recent", 1)) == ["young"]


@pytest.mark.spec("B283", "B284")
def test_resumed_durable_continues_at_its_first_unacked_message(client: ClientWorker, names: str) -> None:
    """Unacked messages are redelivered first, then those published while the durable was offline."""
    client.subscribe("first", names, "first", durable="work", manual=True)
    publish_all(client, names, "m1", "m2", "m3")
    client.wait_messages("first", 3)
    client.call("acked", "ack", "first", 1)
    client.call("acked", "ack", "first", 2)
    client.call("subscription_closed", "close_subscription", "first")
    publish_all(client, names, "m4", "m5")
    client.subscribe("second", names, "new", durable="work", manual=True)
    received = client.wait_messages("second", 3)
    assert [(event["data"], event["redelivered"]) for event in received] == [
        ("m3", True),
        ("m4", False),
        ("m5", False),
    ]
    client.call("unsubscribed", "unsubscribe", "second")
    client.subscribe("third", names, "first", durable="work")
    assert data_of(client.wait_messages("third", 5)) == ["m1", "m2", "m3", "m4", "m5"]


@pytest.mark.spec("B211", "B360", "R1")
def test_no_acked_message_is_lost_when_the_server_is_killed_under_load(program: ClientProgram, names: str) -> None:
    """After the restart, the client continues to publish and receive without subscribing again."""
    with ServerProcess(store="FILE") as server, ClientWorker(program, names) as client:
        client.connect(server.url, names)
        client.subscribe("survivor", names, "first")
        client.send("load", names, "d", LOAD_MAX, LOAD_WINDOW)
        client.wait_acked(ACKS_BEFORE_KILL)
        server.restart()
        client.wait_acked(len(client.acked) + ACKS_AFTER_KILL)
        client.send("stop")
        client.wait(lambda event: event["event"] == "load_done", "end of the load")
        client.wait_until(
            lambda: client.acked <= set(data_of(client.messages("survivor"))), "every acked message, delivered"
        )
        history = history_of(client, names)
        history.invoke("end", names, "end", time.monotonic_ns())
        assert client.publish(names, "end") == ""
        history.returned("end", Outcome.OK, time.monotonic_ns())
        read = read_channel(program, server, names)
        client.call("closed", "close")
    assert check(history, {names: read}) == []


def read_channel(program: ClientProgram, server: ServerProcess, channel: str) -> list[tuple[int, str]]:
    """Read the channel with a new subscriber of the same library, up to the message "end"."""
    with ClientWorker(program, f"reader of {channel}") as reader:
        reader.connect(server.url, f"reader-{channel}")
        reader.subscribe("reader", channel, "first")
        reader.wait(lambda event: event["event"] == "message" and event["data"] == "end", "last message")
        read = [(int(str(event["sequence"])), str(event["data"])) for event in reader.messages("reader")]
        reader.call("closed", "close")
    return read
