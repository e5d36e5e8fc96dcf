"""Unmodified STAN client libraries receive a message that is never acknowledged, with and without a leader kill."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.client_builds import ClientProgram
from tests.support.client_worker import ClientWorker, data_of
from tests.support.three_nodes import CLUSTER_ID, ThreeNodes

DELIVERIES = 3
CONFIGURATION = f"""
streaming {{
  store_limits {{ max_channels: 0, max_deliveries: {DELIVERIES}, dead_letters: "dead.{{channel}}" }}
}}
"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ThreeNodes]:
    """A cluster with a delivery limit, shared by all libraries."""
    path: Path = tmp_path_factory.mktemp("dead") / "stan.conf"
    path.write_text(CONFIGURATION)
    with ThreeNodes(options=("-sc", str(path))) as running:
        yield running


def test_message_that_is_never_acked(program: ClientProgram, nodes: ThreeNodes, names: str) -> None:
    """B276, B277, B279: an unacked message is delivered up to the limit, then copied once to the dead-letter channel.

    This holds whether or not the leader is killed.
    """
    with ClientWorker(program, names) as client:
        client.connect(nodes.url, names, CLUSTER_ID)
        client.subscribe("in", names, "first", durable="d", ack_wait_s=1, manual=True)
        client.subscribe("dead", f"dead.{names}", "first")
        for data in ("bad", "good", "worse"):
            assert client.publish(names, data) == ""
        client.wait_messages("in", 3)
        client.call("acked", "ack", "in", 2)
        client.wait_until(lambda: {"bad", "worse"} <= set(data_of(client.messages("dead"))), "dead letters")
        assert (
            sorted(map(str, data_of(client.messages("in")))) == ["bad"] * DELIVERIES + ["good"] + ["worse"] * DELIVERIES
        )

        assert client.publish(names, "last") == ""
        client.wait_until(lambda: data_of(client.messages("in")).count("last") >= DELIVERIES - 1, "redelivery")
        leader = nodes.wait_leader()
        leader.kill()
        nodes.wait_leader(other_than=leader)
        leader.spawn()
        client.wait_until(lambda: "last" in data_of(client.messages("dead")), "dead letter of another leader")
        assert data_of(client.messages("in")).count("last") <= 2 * DELIVERIES
        assert client.publish(f"dead.{names}", "end") == ""
        client.wait_until(lambda: "end" in data_of(client.messages("dead")), "end")
        assert data_of(client.messages("dead")) == ["bad", "worse", "last", "end"]
        client.call("closed", "close")
