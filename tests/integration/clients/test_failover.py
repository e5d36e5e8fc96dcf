"""Three unmodified STAN client libraries (Python, Node.js and C) survive the loss of the leader.

The environment variable STREAMING_TEST_LEADER_KILLS sets how often the leader is killed under load (default 2).
"""

import os
from collections.abc import Iterator

import pytest

from tests.support.clients.builds import ClientProgram
from tests.support.clients.failovers import ACKS_BETWEEN_KILLS, GROUP, kill_leader, loaded
from tests.support.clients.worker import ClientWorker, data_of
from tests.support.servers.three_nodes import CLUSTER_ID, NO_QUORUM, ThreeNodes, bad_lines

KILLS = int(os.environ.get("STREAMING_TEST_LEADER_KILLS", "2"))


@pytest.fixture(scope="module")
def nodes() -> Iterator[ThreeNodes]:
    """Run one cluster for all libraries, and check its logs at the end."""
    with ThreeNodes(options=("-mc", "0")) as running:
        yield running
        assert len(running.running) == 3
        assert bad_lines(running.nodes.values()) == []


@pytest.mark.spec("B390", "B394", "B403")
@pytest.mark.may_log(NO_QUORUM)
def test_client_under_load_continues_after_leader_kills(program: ClientProgram, nodes: ThreeNodes, names: str) -> None:
    """Every acknowledged publish is delivered, and duplicates are flagged as redelivered."""
    with loaded(program, nodes, names) as client:
        for _ in range(KILLS):
            kill_leader(nodes)
            client.wait_acked(len(client.acked) + ACKS_BETWEEN_KILLS)


@pytest.mark.spec("B390", "B392", "B394")
@pytest.mark.may_log(NO_QUORUM)
def test_new_leader_redelivers_only_the_unacked_messages_of_a_durable(
    program: ClientProgram, nodes: ThreeNodes, names: str
) -> None:
    with ClientWorker(program, f"{names}-0") as one, ClientWorker(program, f"{names}-1") as other:
        for number, worker in enumerate((one, other)):
            worker.connect(nodes.url, f"{names}-{number}", CLUSTER_ID)
            worker.subscribe("member", names, "first", group=GROUP, durable="g", ack_wait_s=1, manual=True)
        one.subscribe("durable", names, "first", durable="d", ack_wait_s=1, manual=True)
        for number in range(1, 7):
            assert one.publish(names, f"m{number}") == ""
        one.wait_messages("durable", 6)
        one.wait_messages("member", 3)
        other.wait_messages("member", 3)
        for sequence in (1, 2, 3):
            one.call("acked", "ack", "durable", sequence)
        # Redeliveries are a second apart, so the acks are in the log by now.
        one.wait_until(lambda: flagged(one, "durable") >= {"m4", "m5", "m6"}, "redelivery")
        seen = len(one.messages("durable"))
        kill_leader(nodes)
        one.wait_until(lambda: {"m4", "m5", "m6"} <= set(data_of(one.messages("durable")[seen:])), "what is unacked")
        assert not {"m1", "m2", "m3"} & set(data_of(one.messages("durable")[seen:]))
        assert all(event["redelivered"] for event in one.messages("durable")[seen:])
        for sequence in (4, 5, 6):
            one.call("acked", "ack", "durable", sequence)
        for worker in (one, other):
            for sequence in sorted({int(str(event["sequence"])) for event in worker.messages("member")}):
                worker.call("acked", "ack", "member", sequence)
        assert one.publish(names, "last") == ""
        one.wait_until(lambda: "last" in data_of(one.messages("durable")), "new message")
        one.wait_until(lambda: "last" in data_of(one.messages("member") + other.messages("member")), "the queue group")
        for worker in (one, other):
            worker.call("closed", "close")


def flagged(worker: ClientWorker, name: str) -> set[object]:
    """Return the payloads that were flagged as redelivered."""
    return {event["data"] for event in worker.messages(name) if event["redelivered"]}
