"""Steps that make a node diverge by reverting the other nodes' volumes, and that observe the result."""

import asyncio
import json
import shutil
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.conformance.cluster_steps import publish_again, read_all
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch
from tests.support.network.ports import free_port
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import SIGTERM_STATUS
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes


def numbered(*numbers: Iterable[int]) -> list[bytes]:
    return [b"%d" % number for some in numbers for number in some]


def wait_document(node: ClusterNode, name: str, condition: Callable[[dict], bool]) -> None:
    """Wait until the node has started, and its monitoring endpoint `name` meets the condition."""

    def is_met() -> bool:
        try:
            reply = fetch(f"{node.monitoring_url}/streaming/{name}")
        except OSError:
            return False
        return reply.status == 200 and condition(json.loads(reply.text))

    wait_until(is_met, f"the expected {name}", node, timeout_s=60)


def wait_messages(node: ClusterNode, count: int) -> None:
    wait_document(node, "serverz", lambda page: page["total_msgs"] == count)


def wait_problems(node: ClusterNode, *problems: tuple[str, str]) -> None:
    wait_document(node, "statusz", lambda page: [(one["kind"], one["node"]) for one in page["problems"]] == [*problems])


def publish(nodes: ThreeNodes, numbers: range, *, then_stored: int = 0) -> list[bytes]:
    """Publish the numbers and return the channel's payloads. Wait until each node stores `then_stored` messages."""

    async def run() -> list[bytes]:
        async with await RawClient.connect(nodes.url, f"app{numbers[0]}", cluster_id=nodes.cluster_id) as client:
            for data in numbered(numbers):
                await publish_again(client, "orders", data)
            return [message.data for message in await read_all(client, "orders", data)]

    nodes.wait_leader()
    stored = asyncio.run(run())
    for node in nodes.running if then_stored else ():
        wait_messages(node, then_stored)
    return stored


def stop(nodes: ThreeNodes) -> None:
    """Stop the leader last, so that no election follows."""
    for node in sorted(nodes.running, key=lambda node: node.leads_in):
        assert node.stop() == SIGTERM_STATUS


def fork(nodes: ThreeNodes, copies: Path) -> None:
    """Make node "c" diverge: it is stopped with messages 1 to 60, while the others hold 1 to 20 and 101 to 105."""
    publish(nodes, range(1, 21), then_stored=20)
    stop(nodes)
    for name in "ab":
        shutil.copytree(nodes[name].home, copies / name)
    for name in "abc":
        nodes[name].spawn()
    publish(nodes, range(21, 61), then_stored=60)
    stop(nodes)
    for name in "ab":
        nodes[name].wipe()
        shutil.copytree(copies / name, nodes[name].home)
        nodes[name].spawn()
    publish(nodes, range(101, 106), then_stored=25)


def monitored() -> ThreeNodes:
    nodes = ThreeNodes()
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    return nodes
