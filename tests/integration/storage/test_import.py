"""After a migration from the original, connected clients see a restart, and returning clients keep their position."""

from pathlib import Path

import pytest

from store.lmdb.reading.check import check_file
from tests.conformance.steps import settle
from tests.support.clients.builds import ClientProgram
from tests.support.clients.raw_client import ClientIdentity, RawClient, RawSubscription
from tests.support.clients.worker import ClientWorker
from tests.support.commands.migration_commands import import_folder
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.original.former_server import leave_as_original
from tests.support.original.store import OriginalStore
from tests.support.servers.server_process import ServerProcess

ACK_WAIT_S = 4
"""A pending message is redelivered this long after it was sent, even across a restart."""


@pytest.mark.spec("B12", "B16", "B284", "O530")
@pytest.mark.asyncio
async def test_connected_client_of_the_original_continues_after_an_import(tmp_path: Path) -> None:
    """The client keeps using the subjects that the original server gave it."""
    identity = ClientIdentity("me")
    store = OriginalStore(tmp_path / "old", subject_id="Xy12")
    store.client("me", identity.heartbeat_inbox, identity.conn_id)
    channel = store.channel("foo").slice(1, seqs=range(1, 11))
    with NatsProcess() as nats_server:
        nats = await RawNats.connect(nats_server.url)
        client = RawClient(nats, identity, "test-cluster")
        for field, word in (
            ("pubPrefix", "pub"), ("subRequests", "sub"), ("unsubRequests", "unsub"), ("closeRequests", "close"),
            ("subCloseRequests", "subclose"),
        ):  # fmt: skip
            setattr(client.subjects, field, f"_STAN.{word}.Xy12")
        client.subjects.pingRequests = "_STAN.discover.test-cluster.pings"
        subscription = RawSubscription(nats, "foo", "_INBOX.in", auto_ack=True)
        subscription.accepted("_INBOX.ack._INBOX.in")
        await nats.flush()
        channel.subscription(1, "me", "_INBOX.in").sent(1, *range(1, 9)).acked(1, 1, 2, 4, 5, 6, 7)
        assert "start the server with: -cid test-cluster" in import_folder(tmp_path / "old", tmp_path / "new")
        with ServerProcess(directory=tmp_path / "new", nats_url=nats_server.url) as server:
            await subscription.wait_count(4)
            assert [(one.sequence, one.redelivered) for one in subscription.received] == [
                (3, True), (8, True), (9, False), (10, False),
            ]  # fmt: skip
            assert (await client.ping()).error == ""
            assert (await client.publish("foo", b"new")).error == ""
            assert (await subscription.next()).sequence == 3
            await subscription.wait_count(5)
            server.stop()
            server.start()
            assert (await client.publish("foo", b"newer")).error == ""
            await subscription.wait_count(6)
            await settle(client)
            assert subscription.sequences == [3, 8, 9, 10, 11, 12]
            assert (await client.close()).error == ""
        await nats.close()


@pytest.mark.spec("B284", "B390", "O530")
def test_client_libraries_continue_after_an_import(program: ClientProgram, tmp_path: Path) -> None:
    """Durables imported from the original server receive their unacked messages, then new ones."""
    with (
        NatsProcess() as nats_server,
        ServerProcess(directory=tmp_path / "first", nats_url=nats_server.url) as server,
        ClientWorker(program, "app") as worker,
    ):
        worker.connect(server.url, "app")
        for number in range(1, 5):
            assert worker.publish("foo", f"m{number}") == ""
        worker.subscribe("open", "foo", "first", durable="open", manual=True, ack_wait_s=ACK_WAIT_S)
        worker.subscribe("rest", "foo", "first", durable="rest", manual=True)
        worker.wait_until(lambda: len(worker.messages("open") + worker.messages("rest")) == 8, "all messages")
        for name, seqs in (("open", (1, 3)), ("rest", (1, 2, 4))):
            for seq in seqs:
                worker.send("ack", name, seq)
        worker.call("subscription_closed", "close_subscription", "rest")
        server.stop()
        before = len(worker.messages("open"))
        leave_as_original(tmp_path / "first", OriginalStore(tmp_path / "old"))
        import_folder(tmp_path / "old", tmp_path / "new")
        server.directory = tmp_path / "new"
        server.start()
        worker.wait_until(lambda: len(worker.messages("open")) >= before + 2, "what was pending")
        assert {one["data"] for one in worker.messages("open")[before:]} == {"m2", "m4"}
        assert worker.publish("foo", "new") == ""
        worker.subscribe("again", "foo", durable="rest")
        worker.wait_until(lambda: len(worker.messages("again")) == 2, "what was pending, and the new one")
        assert [one["data"] for one in worker.messages("again")] == ["m3", "new"]
        worker.wait_until(lambda: "new" in {one["data"] for one in worker.messages("open")}, "the new one")


@pytest.mark.spec("O416", "O426")
def test_empty_node_that_joins_an_imported_node_receives_all_data(tmp_path: Path) -> None:
    OriginalStore(tmp_path / "old", subject_id="Xy12").channel("foo").slice(1, seqs=range(5, 50))
    log_path = str(tmp_path / "log-a")
    import_folder(tmp_path / "old", tmp_path / "a", "--clustered", "--node-id", "a", "--log-path", log_path)
    with NatsProcess() as nats_server:
        first, second = (
            ServerProcess(
                directory=tmp_path / name,
                nats_url=nats_server.url,
                options=("-clustered", "-cluster_node_id", name, "-cluster_log_path", str(tmp_path / f"log-{name}")),
            )
            for name in "ab"
        )
        try:
            first.start()
            second.spawn()
            second.wait_for_log("configuration members=a, b")
            assert "limits differ" not in first.log
            assert "differ from the previous leader" not in first.log
        finally:
            second.stop()
            first.stop()
    state = check_file(tmp_path / "b" / "store" / "data.mdb").state
    assert (state.channels["foo"].first_seq, state.channels["foo"].last_seq) == (5, 49)
    assert state.former_subjects is not None
    assert state.former_subjects.publish_prefix == "_STAN.pub.Xy12"
