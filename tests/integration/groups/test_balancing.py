"""`stan-admin groups` lists cluster groups and balances them."""

import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from server.admin.access import data_requests
from server.admin.groups import balancing, listing
from server.protocol.group_requests import ChannelTraffic, GroupTraffic
from tests.support.clients.builds import c_client
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import Done, in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.cluster_groups import CLUSTER_ID, configuration
from tests.support.servers.three_nodes import PATIENT, ThreeNodes

CHANNELS = ("eu.x", "eu.y", "eu.z")


@pytest.mark.full
@pytest.mark.spec("O800", "O801", "O802")
def test_groups_balance_moves_leadership_and_channels_off_an_overloaded_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`stan-admin groups balance` reports each step, and `groups ls` shows the result.

    The test replaces the measured load with fixed values, because real load is not repeatable.
    """
    monkeypatch.setattr(data_requests, "ROUNDS_MAX", 60)
    monkeypatch.setattr(data_requests, "ROUND_S", 0.3)
    monkeypatch.setattr(listing, "MACHINES_TIMEOUT_S", 60)
    measure = balancing.measure

    async def overloaded(*arguments: Any) -> dict[str, GroupTraffic]:
        assert set(await measure(*arguments)) == {"eu", "us"}
        busy = [ChannelTraffic(name=name, in_per_s=1000, out_per_s=0, bytes=1, is_movable=True) for name in CHANNELS]
        return {
            "eu": GroupTraffic(load=0.9, in_per_s=9000, out_per_s=0, channels=busy),
            "us": GroupTraffic(load=0, in_per_s=0, out_per_s=0, channels=[]),
        }

    monkeypatch.setattr(balancing, "measure", overloaded)
    with ExitStack() as running:
        nats = running.enter_context(NatsProcess())

        def start(name: str, *node_ids: str, more: tuple[str, ...] = ()) -> ThreeNodes:
            options = (*configuration(tmp_path, f"{name}.>", more=PATIENT), "-cluster_group", name, *more)
            options += ("-allow_data_requests", "-cluster_allow_add_remove_node")
            return running.enter_context(ThreeNodes(node_ids, nats=nats, cluster_id=CLUSTER_ID, options=options))

        def admin(*words: str) -> Done:
            return in_process("groups", *words, "--groups", "eu,us", "--server", nats.url, "--cluster", CLUSTER_ID)

        eu, us = start("eu", "a", "b"), start("us", "c", more=("-max_channels", "1", "-max_subs", "7"))
        client = running.enter_context(ClientWorker(c_client(), "app"))
        client.connect(nats.url, "app", CLUSTER_ID)
        for channel in CHANNELS:
            publish_all(client, channel, "one")
        leader = eu.wait_leader().node_id
        (follower,) = set(eu.nodes) - {leader}

        found = admin("ls", "--json").document
        assert [(one["group"], one["leader"], one["channels"], one["configured"]) for one in found] == [
            ("eu", leader, 3, ["eu.>"]),
            ("us", "c", 0, ["us.>"]),
        ]
        assert found[0]["machine"]
        assert {node["machine"] for one in found for node in one["nodes"]} == {found[0]["machine"]}

        balance = ("balance", "--seconds", "1", "--machine", f"left={leader},c", "--machine", f"right=eu/{follower}")
        dry = admin(*balance, "--dry-run")
        assert [line.split()[-2:] for line in dry.out.splitlines()[1:3]] == [["90%", "60%"], ["0%", "30%"]], dry
        assert "1 leadership transfer and 3 channel moves. Dry run" in dry.out
        unconfirmed = admin(*balance)
        assert "pass --yes" in unconfirmed.err
        assert all('group "us" has max_subs 7 for channel "eu.x"' in one.err for one in (dry, unconfirmed))

        done = admin(*balance, "--yes", "--json")
        assert done.status == 1
        assert [(one["to"], one["state"]) for one in json.loads(done.out)["steps"]] == [
            (follower, "done"), ("us", "done"), ("us", "refused"), ("us", "refused"),
        ], done  # fmt: skip
        found = admin("ls", "--json").document
        assert [(one["leader"], one["channels"]) for one in found] == [(follower, 2), ("c", 1)]
        client.subscribe("moved", "eu.x", "first")
        assert data_of(client.wait_messages("moved", 1)) == ["one"]

        again = admin(*balance, "--yes", "--json").document
        assert again["steps"] == []
        assert 'Skipped moving channel "eu.y" to "us", which would be refused: too many channels.' in again["notes"]

        us.nodes["c"].kill()
        monkeypatch.setattr(data_requests, "ROUNDS_MAX", 1)
        silent = admin("ls")
        assert silent.status == 1
        assert silent.out.splitlines()[-1].split()[:3] == ["us", "no", "response"]
        assert 'cluster group "us": no leader responds' in silent.err
