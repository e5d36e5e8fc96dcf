"""Unmodified STAN client libraries receive a message that is never acknowledged, with and without a leader kill."""

from pathlib import Path

import pytest

from tests.support.clients.worker import ClientWorker, data_of, every_library, publish_all
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes

DELIVERIES = 3
CONFIGURATION = f"""
streaming {{
  store_limits {{ max_channels: 0, max_deliveries: {DELIVERIES}, dead_letters: "dead.{{channel}}" }}
}}
"""


def wait_for(client: ClientWorker, name: str, data: str, count: int = 1) -> None:
    client.wait_until(lambda: data_of(client.messages(name)).count(data) >= count, f"{count} times {data} in {name}")


@pytest.mark.spec("B276", "B277", "B279")
def test_unacked_message_becomes_a_dead_letter_once(tmp_path: Path) -> None:
    """The message is dead-lettered at the delivery limit, even if the leader is killed first."""
    (tmp_path / "stan.conf").write_text(CONFIGURATION)
    with (
        ThreeNodes(options=("-sc", str(tmp_path / "stan.conf"))) as nodes,
        every_library(nodes.url, CLUSTER_ID, "app") as clients,
    ):
        for client in clients:
            client.subscribe("in", client.label, "first", durable="d", ack_wait_s=1, manual=True)
            client.subscribe("dead", f"dead.{client.label}", "first")
            publish_all(client, client.label, "bad", "worse", "good")
            client.wait_messages("in", 3)
            client.call("acked", "ack", "in", 3)  # a later ack makes every expiry of both an attempt (B458)
        for client in clients:
            wait_for(client, "dead", "bad")
            wait_for(client, "dead", "worse")
            received = sorted(map(str, data_of(client.messages("in"))))
            assert received == ["bad"] * DELIVERIES + ["good"] + ["worse"] * DELIVERIES, client.label
        for client in clients:
            publish_all(client, client.label, "last")
        for client in clients:
            wait_for(client, "in", "last", DELIVERIES - 1)
        nodes.wait_leader().kill()
        nodes.wait_leader()
        for client in clients:
            wait_for(client, "dead", "last")
            assert data_of(client.messages("in")).count("last") <= 2 * DELIVERIES, client.label
            publish_all(client, f"dead.{client.label}", "end")
            wait_for(client, "dead", "end")
            assert data_of(client.messages("dead")) == ["bad", "worse", "last", "end"], client.label
            client.call("closed", "close")
