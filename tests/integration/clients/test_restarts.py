"""Tests durables and queue groups across server and client restarts with three unmodified STAN client libraries."""

import itertools
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.clients.builds import ClientProgram
from tests.support.clients.restarts import ends, marks, restart
from tests.support.clients.worker import ClientWorker, Event, data_of, publish_all
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess

GROUP = "workers"


@contextmanager
def processes(program: ClientProgram, url: str, names: str, count: int) -> Iterator[list[ClientWorker]]:
    """Start connected clients named `<names>-0`, `<names>-1` and so on, each in its own process."""
    with ExitStack() as stack:
        workers = [stack.enter_context(ClientWorker(program, f"{names}-{number}")) for number in range(count)]
        for number, worker in enumerate(workers):
            worker.connect(url, f"{names}-{number}")
        yield workers


def publish_new(client: ClientWorker, channel: str) -> str:
    """Publish until a message is acked, and return its payload. A library may lose publishes while it reconnects."""
    for number in itertools.count():
        assert number < 10, "no publish was acked after the restart"
        if client.publish(channel, f"new{number}") == "":
            break
    return f"new{number}"


def of_all(workers: list[ClientWorker], name: str) -> list[Event]:
    """Return the messages that the subscriptions of that name received in all processes."""
    return [event for worker in workers for event in worker.messages(name)]


@pytest.mark.spec("B291", "B360", "B363", "B368", "B284")
@ends(killed=("c", "python"))
def test_durables_receive_only_unacked_messages_after_a_server_restart(
    program: ClientProgram, names: str, end: str
) -> None:
    """An open durable continues by itself, and a closed one can be resumed."""
    with ServerProcess(store="FILE") as server, ClientWorker(program, names) as client:
        client.connect(server.url, names)
        client.subscribe("open", names, "first", durable="open", ack_wait_s=1, manual=True)
        client.subscribe("closed", names, "first", durable="closed", ack_wait_s=1, manual=True)
        publish_all(client, names, "m1", "m2", "m3")
        for name in ("open", "closed"):
            client.wait_messages(name, 3)
            for sequence in (1, 3):
                client.call("acked", "ack", name, sequence)
        client.call("subscription_closed", "close_subscription", "closed")
        publish_all(client, names, "m4")
        # Redeliveries are a second apart, so the acks are in the log by now.
        client.wait_until(lambda: marks(client.messages("open")).count(("m4", True)) >= 2, "two redeliveries")
        seen = {name: len(client.messages(name)) for name in ("open", "closed")}
        restart(server, end, [client])
        client.wait_until(
            lambda: {"m2", "m4"} <= set(data_of(client.messages("open")[seen["open"] :])), "pending messages"
        )
        assert set(marks(client.messages("open")[seen["open"] :])) == {("m2", True), ("m4", True)}
        for sequence in (2, 4):
            client.call("acked", "ack", "open", sequence)
        new = publish_new(client, names)
        client.wait_until(lambda: (new, False) in marks(client.messages("open")), "new message")
        assert len(client.messages("closed")) == seen["closed"]
        client.subscribe("resumed", names, "new", durable="closed", ack_wait_s=30, manual=True)
        client.wait_until(lambda: (new, False) in marks(client.messages("resumed")), "new message of the resumed one")
        resumed = marks(client.messages("resumed"))
        assert resumed[:2] == [("m2", True), ("m4", False)]
        assert not {"m1", "m3"} & {data for data, _ in resumed}
        client.call("closed", "close")


@pytest.mark.spec("B300", "B360", "B361", "B363")
@ends(killed=("node", "stan-client"))
def test_queue_group_continues_after_a_server_restart(program: ClientProgram, names: str, end: str) -> None:
    """Unacked messages are redelivered, and each new message goes to one queue member."""
    with ServerProcess(store="FILE") as server, processes(program, server.url, names, 3) as workers:
        for worker in workers:
            worker.subscribe("member", names, "first", group=GROUP, ack_wait_s=1, manual=True)
        old = [f"m{number}" for number in range(1, 7)]
        publish_all(workers[0], names, *old)
        wait_until(lambda: set(data_of(of_all(workers, "member"))) == set(old), "all messages")
        seen = [len(worker.messages("member")) for worker in workers]

        def after() -> list[Event]:
            return [
                event
                for worker, count in zip(workers, seen, strict=True)
                for event in worker.messages("member")[count:]
            ]

        restart(server, end, workers)
        wait_until(lambda: set(data_of(after())) == set(old), "all messages again")
        assert all(event["redelivered"] for event in after())
        for worker in workers:
            for sequence in {event["sequence"] for event in worker.messages("member")}:
                worker.call("acked", "ack", "member", sequence)
        last = publish_new(workers[0], names)
        fresh = [f"n{number}" for number in range(9)]
        publish_all(workers[0], names, *fresh)
        wait_until(lambda: {last, *fresh} <= set(data_of(after())), "new messages")
        first_sent = Counter(data for data, is_redelivery in marks(of_all(workers, "member")) if not is_redelivery)
        assert all(first_sent[data] == 1 for data in (*old, last, *fresh))
        for worker in workers:
            worker.call("closed", "close")


@pytest.mark.spec("B312", "B341", "B345")
def test_other_queue_members_receive_the_unacked_messages_of_a_crashed_one(program: ClientProgram, names: str) -> None:
    """The server detects the crash through missed heartbeats, long before the ack wait expires."""
    options = ("-hbi", "500ms", "-hbt", "20s", "-hbf", "1")  # NATS reports a dead client without a timeout
    with (
        ServerProcess(store="FILE", options=options) as server,
        processes(program, server.url, names, 3) as (crashes, *others),
    ):
        for worker in (crashes, *others):
            worker.subscribe("member", names, "first", group=GROUP, ack_wait_s=600, manual=True)
        publish_all(others[0], names, *(f"m{number}" for number in range(1, 10)))
        held = data_of(crashes.wait_messages("member", 3))
        for worker in others:
            worker.wait_messages("member", 3)
        crashes.call("acked", "ack", "member", crashes.messages("member")[0]["sequence"])
        crashes.end()
        wait_until(lambda: len(of_all(others, "member")) == 8, "what the crashed member held")
        again = [event["data"] for event in of_all(others, "member") if event["redelivered"]]
        assert sorted(map(str, again)) == sorted(map(str, held[1:]))
        for worker in others:
            worker.call("closed", "close")


@pytest.mark.spec("B50", "B51", "B283", "B284")
def test_restarted_client_takes_over_its_id_and_resumes_its_durable(
    program: ClientProgram, names: str, server: ServerProcess
) -> None:
    with ClientWorker(program, f"{names} before") as before:
        before.connect(server.url, names)
        before.subscribe("work", names, "first", durable="d", ack_wait_s=600, manual=True)
        publish_all(before, names, "m1", "m2", "m3")
        before.wait_messages("work", 3)
        before.call("acked", "ack", "work", 2)
        publish_all(before, names, "m4")  # follows the ack on the same connection
    with ClientWorker(program, f"{names} after") as after:
        after.connect(server.url, names)
        after.subscribe("work", names, "new", durable="d", manual=True)
        publish_all(after, names, "m5")
        after.wait_until(lambda: (("m5", False)) in marks(after.messages("work")), "new message")
        assert marks(after.messages("work")) == [("m1", True), ("m3", True), ("m4", True), ("m5", False)]
        after.call("closed", "close")
