"""Cluster groups share a cluster ID and divide the channels (O474).

Clients see one cluster, and each cluster group has its own leader.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import pytest

from tests.support.clients.builds import c_client
from tests.support.clients.worker import ClientWorker, data_of, every_library, publish_all
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.cluster_groups import CLUSTER_ID, configuration, group_of
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import NO_QUORUM, ThreeNodes, bad_lines

GROUPS = {"eu": ("orders.eu", "bills.*"), "us": ("orders.us", "stock")}


@pytest.mark.spec("O474")
def test_status_shows_leaders_and_lag_per_cluster_group(tmp_path: Path) -> None:
    with ExitStack() as running:
        nats = running.enter_context(NatsProcess())
        nodes = {}
        for name, channels in GROUPS.items():
            folder = tmp_path / name
            cluster = (
                "-clustered",
                "-cluster_bootstrap",
                "-cluster_node_id",
                "a",
                "-cluster_log_path",
                f"{folder}/log",
            )
            options = (*configuration(folder, *channels), *cluster, "-cluster_group", name)
            nodes[name] = running.enter_context(
                ServerProcess(
                    directory=folder, nats_url=nats.url, cluster_id=CLUSTER_ID, monitoring=True, options=options
                )
            )
        client = running.enter_context(ClientWorker(c_client(), "app"))
        client.connect(nats.url, "app", CLUSTER_ID)
        publish_all(client, "stock", *map(str, range(10)))
        urls = ",".join(node.monitoring_url for node in nodes.values())
        found = in_process("status", "--json", "--monitor", urls).document
        assert [(one["cluster_group"], one["node_id"], one["role"], one["lag"], one["messages"]) for one in found] == [
            ("eu", "a", "leader", 0, 0),
            ("us", "a", "leader", 0, 10),
        ]
        assert all(0 <= one["load"] < 1 for one in found)
        text = in_process("status", "--monitor", urls).out
        assert [line.split()[:3] for line in text.splitlines()] == [
            ["GROUP", "NODE", "STATE"], ["eu", "a", "leader"], ["us", "a", "leader"],
        ]  # fmt: skip


@pytest.mark.spec("O474")
def test_cluster_keeps_its_messages_when_restarted_as_a_cluster_group(tmp_path: Path) -> None:
    """A cluster group is one of several Raft clusters that divide the channels among them."""
    options = (*configuration(tmp_path, "old"), "-cluster_group", "old")
    with ThreeNodes(cluster_id="alone") as nodes, ClientWorker(c_client(), "app") as client:
        client.connect(nodes.url, "app", "alone")
        publish_all(client, "old", "one", "two")
        for node in nodes.nodes.values():
            node.stop()
        for node in nodes.nodes.values():
            node.options = (*node.options, *options)
            node.spawn()
        nodes.wait_leader()
        client.subscribe("all", "old", "first")
        assert data_of(client.wait_messages("all", 2)) == ["one", "two"]
        assert in_process("cluster", "peers", "--server", nodes.url, "--cluster", "alone").status == 1
        found = in_process(
            "cluster", "peers", "--server", nodes.url, "--cluster", "alone", "--cluster_group", "old", "--json"
        )
        assert len(found.document["members"]) == 3


# The tests above come first, because the six nodes below use CPU time even while they are idle.


@pytest.fixture(scope="module")
def groups(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, ThreeNodes]]:
    """Run two cluster groups on one NATS server."""
    folder = tmp_path_factory.mktemp("groups")
    with ExitStack() as running:
        nats = running.enter_context(NatsProcess())
        found = {
            name: running.enter_context(group_of(nats, folder, name, channels)) for name, channels in GROUPS.items()
        }
        yield found
        for group in found.values():
            assert bad_lines(group.nodes.values()) == []


@pytest.mark.spec("O474")
@pytest.mark.may_log(NO_QUORUM)
def test_clients_use_channels_of_two_cluster_groups_over_one_connection(
    groups: dict[str, ThreeNodes], names: str
) -> None:
    """Each cluster group is a Raft cluster with its own channels.

    When one of them loses its leader, no message is lost, and the other keeps serving without an election.
    """
    eu, us = groups.values()
    with every_library(eu.url, CLUSTER_ID, names) as clients:

        def publish(channel: str, word: str) -> None:
            for client in clients:
                publish_all(client, channel, f"{word}-{client.label}")

        for channel in ("orders.eu", "stock"):
            for client in clients:
                client.subscribe(channel, channel, "new", durable=names)
            publish(channel, "one")
        leader, term = eu.wait_leader(), us.wait_leader().leads_in
        leader.kill()
        publish("stock", "two")
        eu.wait_leader(other_than=leader)
        leader.spawn()
        publish("orders.eu", "two")
        sent = [f"{word}-{client.label}" for word in ("one", "two") for client in clients]
        for client, channel in product(clients, ("orders.eu", "stock")):
            client.wait(lambda event, name=channel: (event.get("name"), event.get("data")) == (name, sent[-1]), "last")
            assert list(dict.fromkeys(data_of(client.messages(channel)))) == sent
        assert us.wait_leader().leads_in == term


@pytest.mark.spec("O475")
@pytest.mark.may_log(NO_QUORUM)
def test_client_can_connect_while_one_cluster_group_has_no_leader(groups: dict[str, ThreeNodes], names: str) -> None:
    """The other cluster group accepts the client, which can use the channels of both after the election."""
    eu = groups["eu"]
    leader = eu.wait_leader()
    paused = eu.followers()[0]
    paused.pause()  # makes the election take a while
    leader.kill()
    with every_library(eu.url, CLUSTER_ID, names) as clients:
        for client in clients:
            publish_all(client, "stock", "one")
        assert eu.find_leader() is None
        paused.resume()
        eu.wait_leader()
        for client in clients:
            client.subscribe("bills", "bills.1", "new")
            publish_all(client, "bills.1", client.label)
            assert data_of(client.wait_messages("bills", 1)) == [client.label]
    leader.spawn()


@pytest.mark.spec("O466", "O474")
def test_standalone_server_shares_a_cluster_id_with_cluster_groups(
    groups: dict[str, ThreeNodes], tmp_path: Path, names: str
) -> None:
    url = groups["eu"].url
    options = configuration(tmp_path, "single.>")
    with (
        ServerProcess(directory=tmp_path / "data", nats_url=url, cluster_id=CLUSTER_ID, options=options),
        ClientWorker(c_client(), names) as client,
    ):
        client.connect(url, names, CLUSTER_ID)
        for channel in ("orders.eu", "stock", "single.one"):
            client.subscribe(channel, channel, "new")
            publish_all(client, channel, names)
            assert data_of(client.wait_messages(channel, 1)) == [names]


@pytest.mark.spec("O467", "O474")
@pytest.mark.may_log("must exit: its channel")
def test_server_refuses_to_start_with_a_channel_of_another_cluster_group(
    groups: dict[str, ThreeNodes], tmp_path: Path
) -> None:
    url = groups["eu"].url
    options = configuration(tmp_path, "orders.*")
    third = (*options, "-clustered", "-cluster_group", "third", "-cluster_log_path", str(tmp_path / "log"))
    for late in (
        ServerProcess(directory=tmp_path / "node", nats_url=url, cluster_id=CLUSTER_ID, options=third),
        ServerProcess(directory=tmp_path / "single", nats_url=url, cluster_id=CLUSTER_ID, options=options),
    ):
        late.spawn()
        assert late.wait_end() == 1
        assert 'channel "orders.*" causes conflict with channels on server "cluster group ' in late.log
