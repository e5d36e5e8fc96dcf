"""Which subjects the server listens to, and when it opens them (B11, B12, B14, B17, B19, B134)."""

import asyncio
import json
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from tests.conformance.steps import Clients, new_name, settle
from tests.support.leader.harness import CLUSTER_ID, leading
from tests.support.network.raw_nats import NoRespondersError
from tests.support.servers.server_process import ServerProcess

CLIENT_SUBJECTS = (
    "_STAN.discover.{0}",
    "_STAN.discover.{0}.pings",
    "_STAN.pub.{0}.>",
    "_STAN.sub.{0}",
    "_STAN.unsub.{0}",
    "_STAN.subclose.{0}",
    "_STAN.close.{0}",
)


@pytest.fixture(scope="module")
def server() -> Iterator[ServerProcess]:
    """A server with an unusual cluster ID, whose NATS server reports its subscriptions."""
    with ServerProcess(store="MEMORY", cluster_id="Other_1", monitoring=True) as process:
        yield process


def listened_to(server: ServerProcess) -> list[dict[str, Any]]:
    """Return the NATS subscriptions of the server's connection."""
    with urllib.request.urlopen(f"{server.monitoring_url}/connz?subs=detail", timeout=10) as answer:
        connections = json.load(answer)["connections"]
    lists = [connection.get("subscriptions_list_detail", []) for connection in connections]
    (found,) = [one for one in lists if any(item["subject"] == "_STAN.pub.Other_1.>" for item in one)]
    return list(found)


@pytest.mark.spec("B11", "B12", "B14", "B17", "O766")
@pytest.mark.asyncio
async def test_server_subscribes_to_its_cluster_subjects_and_one_ack_wildcard(
    server: ServerProcess, clients: Clients
) -> None:
    client = await clients.connect(cluster_id="Other_1")
    subscriptions = [await client.subscribe(new_name("channel")) for _ in range(20)]
    (prefix,) = {subscription.ack_inbox.rpartition(".")[0] for subscription in subscriptions}
    found = await asyncio.to_thread(listened_to, server)
    subjects = [item["subject"] for item in found]
    expected = {subject.format("Other_1") for subject in CLIENT_SUBJECTS}
    assert {subject for subject in subjects if subject.startswith("_STAN.")} == expected
    inboxes = [subject for subject in subjects if not subject.startswith("_STAN.")]
    assert f"{prefix}.*" in inboxes
    assert all(subject.startswith("_INBOX.") for subject in inboxes)
    assert len(set(subjects)) == len(subjects) < 20
    assert not any(item.get("qgroup") for item in found)


@pytest.mark.spec("B11", "B19")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "subject",
    [
        "_STAN.discover.test-cluster", "_STAN.discover.other_1", "_STAN.pub.test-cluster.c", "_STAN.sub",
        "_STAN.discover.Other_1.more", "_STAN.raft.Other_1.node.vote", "_STAN.snap.Other_1.node",
        "_STAN.ft.Other_1", "_STAN.part.Other_1", "_STAN.ack.Other_1",
    ],
)  # fmt: skip
async def test_subjects_of_other_clusters_and_between_servers_are_not_served(clients: Clients, subject: str) -> None:
    nats = await clients.nats()
    with pytest.raises(NoRespondersError):
        await nats.request(subject, b"")


@pytest.mark.spec("B15")
@pytest.mark.asyncio
@pytest.mark.parametrize("reply", ["_STAN.acks.token", "_INBOX.a.b.c", "reply", "some.where.else"])
async def test_puback_goes_to_the_reply_subject(clients: Clients, channel: str, reply: str) -> None:
    client = await clients.connect(cluster_id="Other_1")
    answers: list[bytes] = []
    client.nats.subscribe(reply, lambda message: answers.append(message.data))
    message = client.publish_message(channel, b"x", guid="g")
    client.nats.publish(f"_STAN.pub.Other_1.{channel}", message.SerializeToString(), reply=reply)
    await settle(client)
    assert answers == [b"\x0a\x01g"]


@pytest.mark.spec("B134")
def test_new_leader_subscribes_to_client_subjects_after_its_first_commit_with_acks_first_and_connects_last() -> None:
    with leading() as leader:
        me = leader.client()
        me.subscribe("foo", "in")
        leader.crash()
        open_before: list[list[str]] = []

        def note() -> None:
            open_before.append([one for one in leader.nats.subjects.values() if one.startswith("_STAN.")])

        def commit() -> None:
            note()
            leader.log.apply_next()

        leader.log.is_applying_at_once = False
        leader.loop.call_later(1, commit)
        leader.loop.call_later(1.1, note)  # the second server has 250 ms to answer (B146)
        leader.restart()
        assert open_before == [[], []]
        opened = list(leader.nats.subjects.values())
        requests = [subject for subject in CLIENT_SUBJECTS if ".pub." not in subject]
        first = min(opened.index(subject.format(CLUSTER_ID)) for subject in requests)
        assert opened.index(f"_INBOX.{leader.store.state.ack_inbox_token}.*") < first
        assert opened[-1] == f"_STAN.discover.{CLUSTER_ID}"
