"""`stan-admin` deletes the channels of crashed subscribers, and replays several channels to a running service."""

import json

import pytest

from tests.support.clients.builds import python_client
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes


@pytest.fixture(scope="module", params=["standalone", "three nodes"])
def server(request):
    options = ("-allow_data_requests",)
    is_single = request.param == "standalone"
    with ServerProcess(options=options) if is_single else ThreeNodes(options=options, is_patient=True) as running:
        yield running


def run(server, command):
    return in_process(*command.split(), "--server", server.url, "--cluster", server.cluster_id)


@pytest.mark.spec("O1570")
def test_delete_closes_a_killed_subscriber_and_a_slow_one_notices(server):
    with ClientWorker(python_client(), "killed") as killed, ClientWorker(python_client(), "slow") as slow:
        for client in (killed, slow):
            client.connect(server.url, client.label, server.cluster_id)
            for channel in ("tmp.a", f"tmp.{client.label}"):
                client.subscribe(channel, channel, durable="d")
        killed.kill()
        for mode in ("--dry-run", "--yes"):
            refused = run(server, f"channels delete tmp.* {mode}")
            assert refused.status == 1
            assert 'nothing was deleted, because channel "tmp.a" (one of at least 2 such' in refused.err
        preview = run(server, "channels delete tmp.killed --dry-run")
        assert (preview.status, "no heartbeat reply from 1 subscribed client" in preview.err) == (0, True)

        with slow.blocked():
            done = run(server, "channels delete tmp.* --yes")
        assert done.out == "deleted: 3 channels, 0 messages; 2 clients closed\n"
        slow.wait(lambda event: event["event"] == "lost", "the lost connection")


@pytest.mark.spec("O1571")
def test_reset_by_pattern_replays_all_channels_of_a_service(server):
    channels = ("shop.a", "shop.b", "shop.c")

    def start(client):
        client.connect(server.url, "service", server.cluster_id)
        for channel in channels:
            client.subscribe(channel, channel, durable="d", group="g" if channel == "shop.b" else "-")

    with ClientWorker(python_client(), "service") as client:
        start(client)
        for channel in (*channels, "shop.unused"):
            publish_all(client, channel, "1", "2")
        for channel in channels:
            client.wait_messages(channel, 2)

        assert "each channel has its own sequences" in run(server, "durables reset shop.* d --to 1 --yes").err
        assert 'has a durable "e"' in run(server, "durables reset shop.* e --to 1h --yes").err
        online = run(server, "durables reset shop.* d --to 1h --yes --json")
        assert online.status == 1
        assert ["--close-clients" in row["error"] for row in json.loads(online.out)] == [True] * 3

        reset = "durables reset shop.* d --to 1h --close-clients"
        assert run(server, f"{reset} --dry-run").out.endswith(
            "This resets 3 durables. It closes 1 client. Dry run: nothing was changed.\n"
        )
        planned = run(server, f"{reset} --dry-run --json").document
        assert [(row["channel"], row["next"]) for row in planned] == [(channel, 1) for channel in channels]
        assert run(server, f"{reset} --yes").out == (
            'reset: durable "d" of client "service" on channel "shop.a" resumes at message 1\n'
            'reset: durable "d" of queue group "g" on channel "shop.b" resumes at message 1\n'
            'reset: durable "d" of client "service" on channel "shop.c" resumes at message 1\n'
            "1 client closed\n"
        )

    with ClientWorker(python_client(), "service") as client:
        start(client)
        for channel in channels:
            assert data_of(client.wait_messages(channel, 2)) == ["1", "2"]
