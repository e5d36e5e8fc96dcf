"""Each of two cluster groups is restored from a backup that is older than a move between them."""

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from server.protocol import responses
from tests.support.clients.builds import c_client
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import ServerProcess

CLUSTER_ID = "test-cluster"


def node_of(nats: NatsProcess, home: Path, channels: str) -> ServerProcess:
    file = home.with_suffix(".conf")
    file.write_text(f"streaming {{ partitioning: true, store_limits {{ channels {{ {channels} }} }} }}")
    options = ("-c", str(file), "-allow_data_requests", "-clustered", "-cluster_group", home.name)
    options += ("-cluster_node_id", "n", "-cluster_log_path", f"{home}/log", "-cluster_bootstrap")
    return ServerProcess(directory=home / "store", nats_url=nats.url, monitoring=True, options=options)


def restore(node: ServerProcess) -> None:
    home = node.directory.parent
    node.kill()
    shutil.rmtree(home)
    target = ("--dir", str(node.directory), "--clustered", "--node-id", "n", "--log-path", f"{home}/log")
    assert in_process("restore", f"{home}.backup", *target).status == 0
    node.start()


@pytest.mark.spec("O781-O784")
def test_cluster_groups_can_be_restored_from_backups_that_predate_a_channel_move(tmp_path: Path) -> None:
    """A channel moves from cluster group A to B after both were backed up.

    Restoring A leaves the channel working in B. After B is restored too, neither owns the channel, so publishes are
    refused until an operator runs `channels assign`.
    """
    with ExitStack() as running:
        nats = running.enter_context(NatsProcess())
        donor = running.enter_context(node_of(nats, tmp_path / "donor", '">": {}'))
        recipient = running.enter_context(node_of(nats, tmp_path / "recipient", ""))
        address = ("--server", nats.url)
        status = ("status", "--monitor", f"{donor.monitoring_url},{recipient.monitoring_url}")
        assign = ("channels", "assign", "orders", "--to", "donor", *address)

        def connect(name: str) -> ClientWorker:
            client = running.enter_context(ClientWorker(c_client(), name))
            client.connect(nats.url, name, CLUSTER_ID)
            return client

        publish_all(connect("first"), "orders", "one")
        for node in (donor, recipient):
            done = stan_admin("backup", "--dir", str(node.directory), f"{node.directory.parent}.backup")
            assert done.status == 0, done
        assert in_process("channels", "move", "orders", "--to", "recipient", *address).status == 0
        donor.wait_for_log('Channel "orders" has been deleted')
        donor.wait_for_log('Removal: channel="orders" action=delete first=1 last=1 reason=moved')

        restore(donor)
        client = connect("second")
        publish_all(client, "rest", "one")
        publish_all(client, "orders", "two")
        client.subscribe("moved", "orders", "first")
        assert data_of(client.wait_messages("moved", 2)) == ["one", "two"]
        assert in_process(*status).status == 0
        assert 'already belongs to group "recipient"' in in_process(*assign, "--yes").err

        restore(recipient)
        client = connect("third")
        assert responses.no_owner("orders") in client.publish("orders", "refused")
        found = in_process(*status)
        assert (found.status, 'channel "orders": no cluster group owns it' in found.out) == (1, True)
        assert "restarts it at sequence 1" in " ".join(in_process(*assign, "--dry-run").out.split())
        assert in_process(*assign, "--yes", "--json").document["epoch"] == 1000
        recipient.wait_for_log('Channel "orders" belongs to group "donor"')
        publish_all(client, "orders", "again")
        assert in_process(*status).status == 0
